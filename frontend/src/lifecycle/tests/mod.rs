mod clients;
mod reconciler;
mod relay;
mod roles;
mod watchdog;
