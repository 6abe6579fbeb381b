//! The managed services that Tercet knows, so that a refusal or an advice can name the way out on each.

use std::time::Duration;

use super::super::StoreError;
use super::client::Client;
use super::connect::first_text;
use super::conninfo::Endpoint;

/// A service that runs PostgreSQL for its customers, and keeps the superuser to itself.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// A role that exists on all its servers. A host's name would not tell them apart, since it may be an address.
    role: &'static str,
    /// Says how to reach the server without pooling by transaction.
    pub(super) way_past_pooler: &'static str,
    /// Where the server's settings are changed, since `ALTER SYSTEM` is refused.
    pub(super) settings_place: &'static str,
}

/// RDS for PostgreSQL and Aurora.
const RDS: Service = Service {
    role: "rds_superuser",
    way_past_pooler: "use the endpoint of the instance or of the cluster's writer, and not that of RDS Proxy",
    settings_place: "the parameter group",
};
const CLOUD_SQL: Service = Service {
    role: "cloudsqlsuperuser",
    way_past_pooler: "use port 5432 of the instance's own address, since port 6432 and the Auth Proxy lead to the pooler",
    settings_place: "the instance's database flags",
};
const AZURE: Service = Service {
    role: "azure_pg_admin",
    way_past_pooler: "use port 5432 instead of 6432",
    settings_place: "the server parameters",
};
const NEON: Service = Service {
    role: "neon_superuser",
    way_past_pooler: "remove `-pooler` from the host's name",
    settings_place: "the settings of the compute",
};
const SUPABASE: Service = Service {
    role: "supabase_admin",
    way_past_pooler: "use port 5432 instead of 6543",
    settings_place: "the project's database settings",
};
/// Supabase comes last, because its roles are also created on other services' servers.
const ALL: [&Service; 5] = [&RDS, &CLOUD_SQL, &AZURE, &NEON, &SUPABASE];

impl Service {
    /// Asks the server whose it is. That works through any pooler, and changes nothing.
    pub(super) async fn of(client: &Client, timeout: Duration) -> Result<Option<&'static Self>, StoreError> {
        let roles = ALL.map(|service| format!("pg_catalog.to_regrole('{}')", service.role)).join(", ");
        let found = first_text(client, &format!("SELECT coalesce({roles})"), timeout).await?;
        Ok(ALL.into_iter().find(|service| Some(service.role) == found.as_deref()))
    }

    /// Returns the service whose pooler is at this address, if that pooler never pools by session. Watching its
    /// backends would show that only by chance.
    pub(super) fn pooling_at(server: &Endpoint) -> Option<&'static Self> {
        let host = server.host.to_ascii_lowercase();
        let (endpoint, domain) = host.split_once('.')?;
        let is_under = |name: &str| host.ends_with(name);
        if is_under(".neon.tech") {
            endpoint.ends_with("-pooler").then_some(&NEON)
        } else if is_under(".rds.amazonaws.com") || is_under(".amazonaws.com.cn") {
            domain.split('.').any(|label| label.starts_with("proxy-")).then_some(&RDS)
        } else if is_under(".supabase.com") || is_under(".supabase.co") {
            (server.port == 6543).then_some(&SUPABASE)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::conninfo::Conninfo;
    use super::*;

    #[test]
    fn only_addresses_that_always_pool_by_transaction_are_known_as_such() {
        for (address, service) in [
            ("ep-a-1-pooler.c-2.eu-central-1.aws.neon.tech", Some(&NEON)),
            ("ep-pooler-1.eu-central-1.aws.neon.tech", None),
            ("shop.proxy-c1.eu-west-1.rds.amazonaws.com", Some(&RDS)),
            ("shop.endpoint.proxy-c1.eu-west-1.RDS.amazonaws.com", Some(&RDS)),
            ("proxy-logs.cluster-c1.eu-west-1.rds.amazonaws.com", None),
            ("aws-0-eu-west-1.pooler.supabase.com:6543", Some(&SUPABASE)),
            ("aws-0-eu-west-1.pooler.supabase.com:5432", None),
            ("db.abc.supabase.co:6543", Some(&SUPABASE)),
            ("shop.postgres.database.azure.com:6432", None),
            ("db-pooler.proxy-1.example.org:6543", None),
        ] {
            let conninfo = Conninfo::parse(&format!("postgres://shop@{address}/shop"), &|_| None).unwrap();
            assert_eq!(Service::pooling_at(&conninfo.endpoints[0]), service, "{address}");
        }
    }
}
