//! Warns of nodes that run earlier releases. A module `v…` is named after the last release that needs it.
//!
//! | module | handles |
//! |---|---|
//! | [`editions`] | nodes that do not know some fields of a configuration |
//! | [`v0_1_1`] | nodes that know no revoked keys, and only the first functions of templates |
//! | [`v0_1_2`] | nodes that serve no images that are signed for Secure Boot |
//! | [`v0_1_4`] | nodes that know no foreign images |
//!
//! This code stays, because stored images contain those programs.

pub(super) mod editions;
pub(super) mod v0_1_1;
pub(super) mod v0_1_2;
pub(super) mod v0_1_4;
