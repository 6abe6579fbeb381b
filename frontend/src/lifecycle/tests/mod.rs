mod clients;
mod disks;
mod relay;
mod roles;
mod secrets;
mod watchdog;
