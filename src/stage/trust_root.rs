//! The fabric's trust root: part of the image, never on the kernel command line.

use std::fs;

use anyhow::Context;
use fabric::trust::TrustRoot;

const FILE: &str = "/etc/bootfabric/trust-root";

/// Reads the trust root of the image.
pub(crate) fn read() -> anyhow::Result<TrustRoot> {
    let text = fs::read_to_string(FILE).with_context(|| format!("cannot read the trust root {FILE}"))?;
    text.trim().parse().with_context(|| format!("the trust root {FILE} is not a key"))
}
