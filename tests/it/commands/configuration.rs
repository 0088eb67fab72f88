//! The commands of `config`, with a fabric and no running node.

mod checks;
pub(crate) mod import;
mod no_effect;
mod render;
mod restarts;
mod text;
mod without_fabric;

use testkit::operator::{Operator, each};

/// The section of a machine `n1`.
pub(crate) const N1: &str = "[node.n1]\nmac = '52:54:00:00:00:01'\n";
pub(crate) const CHECK: &str = "config check cluster";
pub(crate) const SET: &str = "config set --yes cluster";

/// Returns the text of the file `path` that n1 gets from the configuration at `from`.
pub(crate) fn rendered(operator: &Operator, from: &str, path: &str) -> String {
    let all = operator.done_json(&format!("config render n1 --from {from}")).unwrap();
    let file = each(&all["files"]).find(|file| file["path"] == path);
    file.and_then(|file| file["text"].as_str()).unwrap_or_else(|| panic!("no {path} in {all}")).to_owned()
}
