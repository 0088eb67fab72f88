//! What `status --json` says.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use netlab::Mac;
use serde_json::Value;

use super::Version;
use crate::operator::each;

pub struct Status(pub Value);

impl Status {
    /// Asks the node that has the directory `state`.
    pub(super) fn ask(program: &Path, state: &Path) -> anyhow::Result<Self> {
        let output = Command::new(program).args(["status", "--json", "--state"]).arg(state).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Self(serde_json::from_slice(&output.stdout)?))
    }

    pub fn machines(&self) -> impl Iterator<Item = &Value> {
        each(&self.0["machines"])
    }

    pub fn machine(&self, mac: Mac) -> Option<&Value> {
        let mac = mac.to_string();
        self.machines().find(|machine| machine["mac"] == mac)
    }

    /// Returns the kinds of faults that it shows for a machine.
    pub fn faults(&self, mac: Mac) -> Vec<&str> {
        let faults = self.machine(mac).map(|machine| each(&machine["faults"]));
        faults.unwrap_or_default().filter_map(Value::as_str).collect()
    }

    /// Whether it shows this kind of fault for any machine.
    pub fn shows(&self, kind: &str) -> bool {
        self.machines().any(|machine| each(&machine["faults"]).any(|fault| fault == kind))
    }

    pub fn image(&self, version: &Version) -> anyhow::Result<&Value> {
        let number = version.number.to_string();
        let is_meant = |image: &&Value| image["name"] == version.image && image["version"] == number;
        each(&self.0["images"]).find(is_meant).with_context(|| format!("status does not list {version}"))
    }
}
