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

use fabric::store::{Store, StoreOptions};
use serde_json::Value;
use testkit::operator::Operator;
use testkit::parts;

/// Returns an operator with a fabric, a `kernel`, a `loader`, and a `root` whose init is a script.
pub(crate) fn with_parts() -> Operator {
    let operator = Operator::with_fabric("");
    parts::make(&operator.directory);
    operator.write("root/sbin/init", "#!/bin/sh\n");
    operator
}

/// Lists the root of a version with unsquashfs. `built` is the JSON of its build.
fn listing(operator: &Operator, built: &Value) -> String {
    let store = Store::open_reader(&operator.path("home/store"), StoreOptions::default()).unwrap();
    let blob = built["release"]["root"]["blob"].as_str().unwrap().parse().unwrap();
    operator.shell(&format!("unsquashfs -UTC -lln {}", store.blob(&blob).unwrap().path().display()))
}

/// Returns how many files the builds have left in the store.
fn leftovers(operator: &Operator) -> usize {
    std::fs::read_dir(operator.path("home/store/builds")).unwrap().count()
}
