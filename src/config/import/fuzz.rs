//! Entry points for `tests/fuzz`. The program does not call them.

use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::Ipv4Net;

use super::draft::Draft;
use super::files::Disk;
use super::format::{self, Input};
use super::list;
use super::subnets::Subnets;

const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 77, 0, 0), 16);
const SUBNETS: Subnets<'_> = Subnets { own: SUBNET, routed: &[] };

/// A disk on which each file with a name of one byte has this text, and each path that ends in `.d` is a directory.
struct Mirror<'a>(&'a str);

impl Disk for Mirror<'_> {
    fn read(&self, path: &Path) -> anyhow::Result<String> {
        anyhow::ensure!(path.as_os_str().len() == 1, "there is no such file");
        Ok(self.0.to_owned())
    }

    fn list(&self, path: &Path) -> Option<Vec<String>> {
        path.extension().is_some_and(|end| end == "d").then(|| vec!["a.conf".to_owned(), "b~".to_owned()])
    }
}

/// Imports a file in the format that its content shows, or else as a `nodes.conf`. The result must be TOML.
pub fn any(bytes: &[u8]) -> Option<()> {
    let text = &text(bytes)?;
    let path = Path::new("input.conf");
    let input = Input {
        path,
        text,
        disk: &Mirror(text),
        subnets: SUBNETS,
        columns: &[],
        filters: &[],
        bmc_user: Some("admin"),
    };
    finish(format::read(&input).ok()?)
}

/// Imports a list of machines, by its titles or else with `--column name=1`. The result must be TOML.
pub fn csv(bytes: &[u8]) -> Option<()> {
    let text = text(bytes)?;
    let choices = ["name=1".parse::<list::Choice>().ok()?];
    let draft = list::read(&text, &[], &[], SUBNET, None);
    finish(draft.or_else(|_| list::read(&text, &choices, &[], SUBNET, Some("admin"))).ok()?)
}

fn text(bytes: &[u8]) -> Option<String> {
    format::decode("input", bytes).ok()
}

fn finish(draft: Draft) -> Option<()> {
    let imported = draft.finish(SUBNETS, |_| Ok(Vec::new())).ok()?;
    let error = toml::from_str::<toml::Table>(&imported.configuration).err();
    assert_eq!(error.map(|error| error.to_string()), None, "{}", imported.configuration);
    assert!(!model::encoding::is_damaged(&imported.configuration), "{}", imported.configuration);
    (imported.machines > 0).then_some(())
}
