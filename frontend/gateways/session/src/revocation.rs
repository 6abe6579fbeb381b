//! Disconnects the clients whose user has lost a right that they go on using.

use tercet_messaging::channels::Kind;
use tercet_users::Account;

use crate::clients::Client;
use crate::discovery;
use crate::gateway::Gateway;

/// Whether a client may keep its subscription to the channel or pattern `name` after the users have changed, or
/// after it has moved to another frontend.
pub fn may_stay_subscribed(
    gateway: &Gateway,
    client: &Client,
    account: &Account,
    kind: Kind,
    name: &[u8],
) -> bool {
    account.user().allows_channel(name, kind == Kind::Pattern)
        || discovery::allows_subscription(gateway, client, kind, name)
}

/// Disconnects the clients of deleted users, and those subscribed to a channel they have lost.
pub(super) fn disconnect_revoked(gateway: &Gateway) {
    for client in gateway.clients.all() {
        let name = client.labels.lock().user.clone();
        let may_stay = gateway.users.get(&name).is_some_and(|account| {
            Kind::ALL.into_iter().all(|kind| {
                let names = client.inbox.subscriptions.names(kind);
                names.iter().all(|name| may_stay_subscribed(gateway, &client, &account, kind, name))
            })
        });
        if !may_stay {
            client.kill();
        }
    }
}
