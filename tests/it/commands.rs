//! Tests of commands that need only files and mocks. `make quick` runs them, without root.

pub(crate) mod cold_start;
pub(crate) mod command_line;
pub(crate) mod configuration;
pub(crate) mod encodings;
pub(crate) mod large_site;
pub(crate) mod power;
pub(crate) mod templates;
mod unnamed_secrets;
pub(crate) mod wrong_files;
