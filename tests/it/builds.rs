//! Tests that build images, with Debian's tools and user namespaces. No machine boots them.

pub(crate) mod arm64;
pub(crate) mod block_reuse;
pub(crate) mod bootable;
pub(crate) mod container_import;
pub(crate) mod drivers;
pub(crate) mod export;
pub(crate) mod image_changes;
pub(crate) mod recipe;
pub(crate) mod secure_boot;
pub(crate) mod source_formats;
pub(crate) mod versions;
