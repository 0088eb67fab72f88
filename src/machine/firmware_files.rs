//! Names the package of a firmware file, and finds the files that the kernel failed to load.

use std::collections::BTreeSet;

/// The package of Ubuntu and Enterprise Linux, which has the files of all common devices.
pub const COMPLETE_PACKAGE: &str = "linux-firmware";

/// The packages of Debian 13, with the beginnings of their files for NICs and disk controllers.
const DEBIAN: [(&str, &[&str]); 11] = [
    ("firmware-bnx2", &["bnx2/"]),
    ("firmware-bnx2x", &["bnx2x/"]),
    ("firmware-cavium", &["cavium/", "liquidio/"]),
    ("firmware-intel-misc", &["e100/", "intel/ice/"]),
    ("firmware-linux-free", &["isci/"]),
    ("firmware-misc-nonfree", &["3com/", "advansys/", "cxgb3/", "cxgb4/", "kaweth/", "tehuti/", "tigon/"]),
    ("firmware-myricom", &["myri10ge_"]),
    ("firmware-netronome", &["netronome/"]),
    ("firmware-netxen", &["phanfw.bin"]),
    ("firmware-qlogic", &["cbfw-", "ct2fw-", "ctfw-", "qed/", "ql2", "qlogic/"]),
    ("firmware-realtek", &["rtl_nic/"]),
];

/// What the kernel logs before the name of a file that it cannot load. The second text is from a patch of Debian.
const MESSAGES: [&str; 2] = ["Direct firmware load for ", "firmware: failed to load "];

/// Returns the package of Debian 13 that has `file`, if it is known.
pub fn debian_package(file: &str) -> Option<&'static str> {
    let has = |starts: &[&str]| starts.iter().any(|start| file.starts_with(start));
    DEBIAN.iter().find(|(_, starts)| has(starts)).map(|(package, _)| *package)
}

/// Says what to install for `files`.
pub fn packages(files: &[String]) -> String {
    let debian: BTreeSet<&str> = files.iter().filter_map(|file| debian_package(file)).collect();
    if debian.is_empty() {
        return format!("the file from {COMPLETE_PACKAGE} or from the NIC's vendor");
    }
    format!("{} (Debian) or {COMPLETE_PACKAGE} (others)", Vec::from_iter(debian).join(" and "))
}

/// Returns the files that the kernel's `log` reports as missing for one of the `devices`, such as `0000:3b:00.0`.
pub fn missed(log: &[String], devices: &[String]) -> Vec<String> {
    let mut files = BTreeSet::new();
    for line in log {
        let Some((source, rest)) = MESSAGES.iter().find_map(|message| line.split_once(message)) else {
            continue;
        };
        if devices.iter().any(|device| source.ends_with(&format!(" {device}: "))) {
            files.extend(rest.split(' ').next().map(str::to_owned));
        }
    }
    Vec::from_iter(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_names_each_file_of_a_card_once() {
        let log = [
            "[    4.1] e100 0000:00:02.0: firmware: failed to load e100/d102e_ucode.bin (-2)",
            "[    4.1] e100 0000:00:02.0: Direct firmware load for e100/d102e_ucode.bin failed with error -2",
            "[    4.2] bnx2 0000:01:00.0: Direct firmware load for bnx2/bnx2-mips-09-6.2.1b.fw failed with error -2",
            "[    4.3] platform regulatory.0: Direct firmware load for regulatory.db failed with error -2",
            "[    4.4] bootfabric: link failed: missing firmware: e100/d102e_ucode.bin",
        ];
        let files = missed(&log.map(str::to_owned), &["0000:00:02.0", "0000:01:00.0"].map(str::to_owned));
        assert_eq!(files, ["bnx2/bnx2-mips-09-6.2.1b.fw", "e100/d102e_ucode.bin"]);
        assert_eq!(
            packages(&files),
            "firmware-bnx2 and firmware-intel-misc (Debian) or linux-firmware (others)"
        );
        assert!(packages(&["vendor.bin".into()]).contains("the NIC's vendor"));
    }
}
