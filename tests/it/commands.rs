//! Tests of commands that need files, mocks and other programs. A few start a node, but none needs a network of several.

pub(crate) mod cold_start;
pub(crate) mod command_line;
pub(crate) mod config_readers;
pub(crate) mod encodings;
pub(crate) mod lab;
pub(crate) mod large_site;
pub(crate) mod power;
pub(crate) mod templates;
pub(crate) mod wrong_files;
