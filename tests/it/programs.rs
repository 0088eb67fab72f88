//! Real programs judge our output. These tests need root and the set-up of `make test`.

mod boot_once;
mod cold_start;
mod config_readers;
mod configuration;
mod image_checks;
mod import;
mod ipmi;
pub(crate) mod lab;
mod large_site;
mod templates;
mod up;
mod wrong_files;
