//! The programs that read what the configuration writes judge it.

mod accounts;
mod changes;
mod directories;
mod drift;
mod footprint;
mod generated;
mod machine;
mod services;
mod soft_reboot;
mod systemd;
