//! Blobs: fetching them, choosing and keeping images for others, unpacking and sharing the root.

pub(crate) mod choice;
pub(crate) mod cleaning;
pub(crate) mod fetch;
pub(crate) mod foreign;
pub(crate) mod holders;
pub(crate) mod images;
pub(crate) mod once;
pub(crate) mod relay;
pub(crate) mod repair;
pub(crate) mod replicas;
pub(crate) mod reporting;
pub(crate) mod root_dropped;
pub(crate) mod root_store;
pub(crate) mod sharing;
pub(crate) mod unpack;
