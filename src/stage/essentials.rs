//! Describes a failing machine in a few lines, so that a photograph of its screen is a bug report.

use std::fs;

use linux::efi;
use linux::mac::Mac;
use linux::module_index::rules::parameters;
use model::kernel_cmdline::Parsed;
use model::secrets::is_harmless;

use crate::modules::orphan_nics;
use crate::nic::{self, Nic};
use crate::screen::{clipped, rows};

/// Digits of the release's id that are shown.
const ID_DIGITS: usize = 12;

/// The rows of the heading, the program, the image and the machine.
const FIXED_ROWS: usize = 4;
/// The rows that the NICs leave to the kernel command line, if it needs them.
const LINE_ROWS: usize = 6;

/// What a bug report needs to know.
#[derive(Debug)]
pub(crate) struct MachineSummary {
    program: String,
    image: String,
    machine: String,
    /// The most important first.
    nics: Vec<String>,
    line: String,
}

impl MachineSummary {
    /// Collects the summary. `line` is the kernel command line, and `release` is set once it is verified.
    pub(crate) fn read(line: &str, release: Option<String>, nics: Vec<Nic>) -> Self {
        let parsed = Parsed::read(line).line;
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let id = parsed.release.map(|id| format!("release {:.ID_DIGITS$}, not verified yet", id.to_string()));
        let firmware = if fs::exists(efi::FIRMWARE).unwrap_or(false) { "UEFI" } else { "BIOS" };
        let (model, version) = machine::hardware::model();
        Self {
            program: format!(
                "bootfabric {}, Linux {} {}",
                model::version::text(),
                kernel.trim(),
                std::env::consts::ARCH
            ),
            image: release.or(id).unwrap_or_else(|| "not known yet".into()),
            machine: format!("{model}, {firmware} {version}"),
            nics: nic_rows(nics, parsed.mac),
            line: without_secrets(line),
        }
    }

    /// Formats the summary in at most `room` rows. A `room` below `FIXED_ROWS + 2` is raised to that.
    pub(crate) fn text(&self, room: usize) -> String {
        let row = |title: &str, text: &str| clipped(&format!("{title:8} {text}"), 1);
        let line = format!("{:8} {}", "line", self.line);
        let room = room.saturating_sub(FIXED_ROWS).max(2);
        let for_nics = room.saturating_sub(rows(&line).min(LINE_ROWS)).max(room / 2);
        let mut nics = self.nics.clone();
        if nics.len() > for_nics {
            let hidden = nics.split_off(for_nics - 1).len();
            nics.push(format!("and {hidden} more"));
        }
        let mut lines = vec![
            "---- For a bug report, send a photograph of this screen ----".to_owned(),
            row("program", &self.program),
            row("image", &self.image),
            row("machine", &self.machine),
        ];
        lines.extend(nics.iter().map(|nic| row("NIC", nic)));
        lines.push(clipped(&line, room - nics.len()));
        lines.join("\n")
    }
}

/// Returns a row per NIC. The boot NIC comes first, then NICs without an interface, NICs with a link, and the rest.
fn nic_rows(nics: Vec<Nic>, wanted: Option<Mac>) -> Vec<String> {
    let mut rows = Vec::new();
    for nic in nics {
        let rank = match nic.carrier {
            _ if wanted == Some(nic.mac) => 0,
            true => 2,
            false => 3,
        };
        rows.push((
            rank,
            format!("{}  {}  {}  {}", nic.name, nic.mac, nic::hardware(&nic), nic::link_state(&nic)),
        ));
    }
    for orphan in orphan_nics() {
        let state = orphan.driver.map_or("no driver".into(), |driver| format!("{driver}  no interface"));
        rows.push((1, format!("{}  {state}", orphan.id)));
    }
    rows.sort_by_key(|(rank, _)| *rank);
    if rows.is_empty() { vec!["none".into()] } else { rows.into_iter().map(|(_, text)| text).collect() }
}

/// Replaces each value that is not known to be public, and the arguments for init.
fn without_secrets(line: &str) -> String {
    let mut words = Vec::new();
    for word in parameters(line) {
        if word == "--" {
            words.push("-- ...".to_owned());
            break;
        }
        words.push(match word.split_once('=') {
            Some((key @ "bootfabric.release", id)) => format!("{key}={id:.ID_DIGITS$}"),
            Some((key, value)) if !is_harmless(key, value) => format!("{key}=..."),
            _ => word.to_owned(),
        });
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::phase::Report;
    use crate::screen::{Screen, room_above};

    #[test]
    fn only_values_that_are_known_to_be_public_are_shown() {
        let line = "quiet console=ttyS0,115200 panic=30 pcie_aspm=off pin=4711 ds=nocloud;s=https://a:b@c/ \
                    systemd.set_credential=\"root:a b\" bootfabric.name=n1 bootfabric.release=0123456789abcdef -- hunter2\n";
        assert_eq!(
            without_secrets(line),
            "quiet console=ttyS0,115200 panic=30 pcie_aspm=off pin=... ds=... systemd.set_credential=... \
             bootfabric.name=n1 bootfabric.release=0123456789ab -- ..."
        );
    }

    proptest! {
        #[test]
        fn any_failure_fits_on_one_screen_with_all_essentials(
            name in "[a-zé\n\x1b ]{0,100}",
            nics in 1_usize..40,
            line in "[a-z ]{0,2000}",
            error in "[a-z\n ]{0,1500}",
            remedy in "[a-z ]{0,900}",
        ) {
            let nics = vec![name.clone(); nics];
            let essentials = MachineSummary { program: name.clone(), image: name.clone(), machine: name, nics, line };
            let report = Report::Failed { took: Duration::ZERO, error: &error, remedy: &remedy, retry_in: Duration::ZERO };
            let mut screen = Screen::default();
            let shown = screen.lines(&essentials.text(room_above("link", &report))) + &screen.report("link", &report);
            // The cursor takes the last row.
            let used: usize = shown.lines().map(|line| line.chars().count().div_ceil(80).max(1)).sum();
            prop_assert!(used <= 24, "{shown}");
            prop_assert!(!shown.contains('\x1b'));
            for title in ["program", "image", "machine", "NIC", "line", "[fail] link", "       what to do:"] {
                prop_assert!(shown.lines().any(|line| line.starts_with(title)), "{title}: {shown}");
            }
        }
    }
}
