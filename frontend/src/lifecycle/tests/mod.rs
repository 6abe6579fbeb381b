mod relay;
mod roles;
