//! Puts the values of CONFIG SET that [the cluster keeps](tercet_users::kept) into force at a gateway.

#[cfg(test)]
mod tests;

use super::restore_parameter;
use crate::gateway::Gateway;

/// Puts the stored values of CONFIG SET into force, as far as this gateway has read them.
pub fn apply_kept_parameters(gateway: &Gateway) {
    gateway.users.kept().for_each_parameter(|name, value| {
        if gateway.parameters.lock().get(name).is_none_or(|in_force| in_force != value) {
            restore_parameter(gateway, name, value);
        }
    });
}
