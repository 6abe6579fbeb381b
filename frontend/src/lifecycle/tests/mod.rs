mod clients;
mod relay;
mod roles;
mod watchdog;
