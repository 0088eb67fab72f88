//! Explains why the phase `link` has found no NIC to boot over. Does no input or output.

use linux::mac::Mac;
use machine::firmware_files;

use crate::modules::Diagnosis;
use crate::nic::{Nic, candidates};

const CABLE: &str = "check the cable and the switch port";

/// What is known about the NICs.
#[derive(Default)]
pub(super) struct Findings {
    /// The interfaces, with their original MAC addresses.
    pub(super) present: Vec<Nic>,
    /// The MAC address of the boot NIC, if the kernel command line names one.
    pub(super) wanted: Option<Mac>,
    /// Whether other NICs with a link were tried in place of the wanted one.
    pub(super) has_stand_ins: bool,
    /// The interfaces that cannot be set up, by name, with the error.
    pub(super) refused: Vec<(String, String)>,
    /// The firmware files that the kernel has not found for the NICs that matter.
    pub(super) firmware: Vec<String>,
    /// The NICs without an interface.
    pub(super) orphans: Option<Diagnosis>,
}

impl Findings {
    /// Returns the error and the remedy.
    pub(super) fn words(&self) -> (String, String) {
        let mut errors = Vec::new();
        let mut remedies = Vec::new();
        if !self.firmware.is_empty() {
            let packages = firmware_files::packages(&self.firmware);
            remedies.push(format!("install {packages} in the root, and build the image again"));
        }
        let fitting: Vec<&Nic> = candidates(&self.present, self.wanted).collect();
        let is_missing = fitting.is_empty();
        if let Some(wanted) = self.wanted.filter(|_| is_missing && !self.present.is_empty()) {
            let present = names(self.present.iter());
            errors.push(format!(
                "the interface {wanted}, over which the firmware booted, is missing; this machine has {present}"
            ));
        }
        errors.extend(self.refused.iter().map(|(_, error)| error.clone()));
        let works = |nic: &&Nic| self.refused.iter().all(|(name, _)| *name != nic.name);
        let without_link = names(fitting.into_iter().filter(works));
        if !without_link.is_empty() {
            errors.push(format!("no link on {without_link}"));
            remedies.push(CABLE.to_owned());
        }
        if let Some(found) = self.orphans.as_ref().filter(|_| is_missing || self.wanted.is_none()) {
            let what = if self.present.is_empty() {
                "no network interface has a driver"
            } else {
                "NICs without an interface"
            };
            errors.push(format!("{what} ({})", found.nics));
            if self.firmware.is_empty() {
                remedies.push(found.remedy.clone());
            }
        }
        if self.has_stand_ins {
            errors.push("no node answers over another NIC".to_owned());
            remedies.push("check the cable, and that a node of bootfabric.peers runs".to_owned());
        }
        if errors.is_empty() {
            errors.push("no network interface was found".to_owned());
        }
        if !self.firmware.is_empty() {
            errors.push(format!("missing firmware: {}", self.firmware.join(", ")));
        }
        if remedies.is_empty() {
            remedies.push(if self.refused.is_empty() {
                "connect a wired NIC; a USB NIC may need its module in the image".to_owned()
            } else {
                "the NIC or its driver has failed: see the kernel's messages".to_owned()
            });
        }
        (errors.join("; "), remedies.join("; or "))
    }
}

fn names<'a>(nics: impl Iterator<Item = &'a Nic>) -> String {
    nics.map(|nic| format!("{} ({})", nic.name, nic.mac)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nic::tests::nic;

    fn refusing() -> Findings {
        let refused = vec![("eth2".into(), "cannot set up eth2".into())];
        Findings { present: vec![nic(2, false)], refused, ..Findings::default() }
    }

    #[test]
    fn a_card_without_its_firmware_is_not_blamed_on_the_cable() {
        let firmware = vec!["bnx2x/bnx2x-e2-7.13.21.0.fw".to_owned()];
        let (error, remedy) = Findings { firmware, ..refusing() }.words();
        assert_eq!(error, "cannot set up eth2; missing firmware: bnx2x/bnx2x-e2-7.13.21.0.fw");
        assert_eq!(
            remedy,
            "install firmware-bnx2x (Debian) or linux-firmware (others) in the root, and build the image again"
        );
        assert!(!refusing().words().1.contains("cable"));
    }

    #[test]
    fn a_driver_that_lacks_its_firmware_is_not_called_missing() {
        let orphans = Some(Diagnosis { nics: "pci 1077:8070".into(), remedy: "add a module".into() });
        let firmware = vec!["qed/qed_init_values_zipped-8.59.1.0.bin".to_owned()];
        let (_, remedy) = Findings { orphans, firmware, ..Findings::default() }.words();
        assert!(remedy.contains("firmware-qlogic") && !remedy.contains("module"), "{remedy}");
    }

    #[test]
    fn each_card_has_its_own_reason() {
        let (error, remedy) = Findings { present: vec![nic(2, false), nic(3, false)], ..refusing() }.words();
        assert_eq!(error, "cannot set up eth2; no link on eth3 (52:54:00:00:00:03)");
        assert_eq!(remedy, CABLE);
        let wanted = Some(nic(9, false).mac);
        let (error, remedy) =
            Findings { present: vec![nic(2, true)], wanted, has_stand_ins: true, ..Findings::default() }
                .words();
        assert!(error.ends_with("has eth2 (52:54:00:00:00:02); no node answers over another NIC"), "{error}");
        assert!(remedy.contains("bootfabric.peers"), "{remedy}");
    }
}
