//! Fuzz targets for our own parsers. `run.sh` runs them under libFuzzer, and a test runs their seeds.
//!
//! A target calls the shipped code in this process, and opens no socket. A private parser has a hidden module `fuzz` beside
//! it. Those modules are always compiled, so that lints and tests need no second build. The linker drops them from the
//! program.
//!
//! To add a target, add a row to `TARGETS` and a valid input to `seeds/NAME/`.

mod claims;
mod dhcp;
mod dhcpv6;
mod files;
mod services;
mod texts;

/// Runs one input, and panics on a finding. Returns `None` if the code refuses the input.
pub type Target = fn(&[u8]) -> Option<()>;

const TARGETS: &[(&str, Target)] = &[
    ("backup", files::backup),
    ("claims", |bytes| claims::claim(bytes).or_else(|| claims::answer(bytes))),
    ("csv", config::import::fuzz::csv),
    ("dhcp", dhcp::run),
    ("dhcpv6", dhcpv6::run),
    ("frames", fabric::swarm::fuzz::frame),
    ("http", |bytes| services::http(bytes).or_else(|| fabric::exchange::http::fuzz::response(bytes))),
    ("import", config::import::fuzz::any),
    ("kernels", files::kernels),
    ("lldp", |bytes| machine::hardware::lldp::fuzz::frames(&parts(bytes))),
    ("machine-states", machine_states),
    ("membership", fabric::swarm::fuzz::membership),
    ("patch", fabric::swarm::fuzz::patch),
    ("pe", image::fuzz::pe),
    ("proposal", files::proposal),
    ("records", |bytes| fabric::swarm::fuzz::records(&parts(bytes))),
    ("redfish", |bytes| bmc::fuzz::redfish(&parts(bytes))),
    ("squashfs", files::squashfs),
    ("tar", files::tar),
    ("texts", texts::run),
    ("tftp", services::tftp),
    ("tpm", |bytes| machine::identity::fuzz::tpm(&parts(bytes)).or_else(|| files::event_log(bytes))),
];

/// Separates the messages of one input. Unlike a length, it stays valid when the fuzzer inserts a byte.
const SEPARATOR: &[u8] = b"\n~~\n";

/// Returns the target that the variable `FUZZ_TARGET` names.
pub fn chosen() -> Target {
    let wanted = std::env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|(name, _)| *name == wanted).expect("set FUZZ_TARGET to the name of a target").1
}

/// Reads each kind of record that says how a machine is: states, faults and obstacles.
fn machine_states(bytes: &[u8]) -> Option<()> {
    let states = node::peers::fuzz::machine_states(&parts(bytes));
    let faults = node::peers::fuzz::faults(bytes);
    let obstacles = node::peers::fuzz::obstacles(bytes);
    states.or(faults).or(obstacles)
}

/// Splits an input into at least one message.
fn parts(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while let Some(end) = memchr::memmem::find(bytes, SEPARATOR) {
        parts.push(&bytes[..end]);
        bytes = &bytes[end + SEPARATOR.len()..];
    }
    parts.push(bytes);
    parts
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::TARGETS;

    /// With seeds that it refuses, a target would test little more than the first check.
    #[test]
    fn each_target_accepts_its_seeds() {
        let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
        assert_eq!(fs::read_dir(&seeds).unwrap().count(), TARGETS.len());
        let mut refused = Vec::new();
        for (name, target) in TARGETS {
            let files = fs::read_dir(seeds.join(name)).unwrap().map(|entry| entry.unwrap().path());
            refused.extend(files.filter(|file| target(&fs::read(file).unwrap()).is_none()));
        }
        assert!(refused.is_empty(), "{refused:#?}");
    }
}
