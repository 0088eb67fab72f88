//! What the tests of several groups share. It has no tests.

pub(crate) mod built_root;
pub(crate) mod dhcp_lab;
pub(crate) mod first_stage;
pub(crate) mod parts;
pub(crate) mod random;
pub(crate) mod site;
pub(crate) mod site_servers;
pub(crate) mod small_disk;
