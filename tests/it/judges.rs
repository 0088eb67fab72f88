//! The programs that read what the configuration writes judge it.

mod accounts;
mod changes;
mod footprint;
mod generated;
mod machine;
mod services;
mod systemd;
