//! Explains why NICs have no interface. Does no input or output.

use std::collections::BTreeSet;

use linux::module_index::ModuleIndex;

use super::policy::Policy;
use super::sysfs::NicWithoutInterface;

/// What is wrong with the NICs that have no interface.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    /// The NICs, each with its reason.
    pub(crate) nics: String,
    pub(crate) remedy: String,
}

/// What the first stage knows about its drivers.
pub(super) struct Drivers<'a> {
    pub(super) index: &'a ModuleIndex,
    /// The aliases of the kernel's network drivers that the first stage lacks.
    pub(super) left_out: &'a ModuleIndex,
    pub(super) policy: &'a Policy,
    /// The modaliases of all devices.
    pub(super) devices: &'a BTreeSet<String>,
    /// The errors from loading drivers.
    pub(super) failures: Vec<String>,
}

impl Drivers<'_> {
    /// Explains why the NICs in `orphans` have no interface. Returns `None` if there are none.
    pub(super) fn diagnose(&self, orphans: &[NicWithoutInterface]) -> Option<Diagnosis> {
        let nics: Vec<String> = orphans.iter().map(|orphan| self.describe(orphan)).collect();
        (!nics.is_empty()).then(|| Diagnosis { nics: nics.join("; "), remedy: self.remedy(orphans) })
    }

    fn describe(&self, NicWithoutInterface { id, modalias, driver, .. }: &NicWithoutInterface) -> String {
        let modules: Vec<String> = self.index.matching(modalias).iter().map(ToString::to_string).collect();
        match (driver, self.blacklisted(modalias)) {
            (Some(driver), _) => format!("{id}, for which {driver} made no interface"),
            (None, Some(why)) => format!("{id}, for which {why}"),
            (None, None) if modules.is_empty() => format!("{id}, {modalias}"),
            (None, None) => format!("{id}, which the module {} has not taken", modules.join(" or ")),
        }
    }

    fn blacklisted(&self, modalias: &str) -> Option<String> {
        let why = |name| Some(format!("{} blacklists {name}", self.policy.blacklisted_by(name)?));
        self.index.matching(modalias).iter().find_map(why)
    }

    fn remedy(&self, orphans: &[NicWithoutInterface]) -> String {
        let missing = self.devices.iter().flat_map(|device| self.left_out.matching(device));
        let missing: BTreeSet<String> = missing.map(|name| name.to_string()).collect();
        let mut remedies = Vec::new();
        if !missing.is_empty() {
            let names = Vec::from_iter(missing).join(",");
            remedies.push(format!(
                "the first stage lacks {names}: build the image again with `--modules pc,{names}`"
            ));
        }
        if orphans
            .iter()
            .any(|orphan| orphan.driver.is_none() && self.blacklisted(&orphan.modalias).is_some())
        {
            remedies.push("remove the driver from the blacklist".to_owned());
        }
        if !self.failures.is_empty() {
            remedies.push(format!("modules that could not be loaded: {}", self.failures.join("; ")));
        }
        if !remedies.is_empty() {
            return remedies.join("; ");
        }
        if orphans.iter().all(|orphan| orphan.driver.is_some()) {
            return "the driver may need a firmware file or a second module, or the port is not in Ethernet mode: see the \
                    kernel's messages"
                .to_owned();
        }
        "build the image again with the module for this NIC (`image build --modules`); `modprobe --resolve-alias` with the text \
         above names it on any Linux that supports the NIC"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use linux::module_index::rules::Rules;

    use super::*;

    fn diagnose(modalias: &str, driver: Option<&str>, behind: &str) -> String {
        let index = ModuleIndex::parse("", "alias pci:1 igb\nalias pci:2 mlx4_core\n", "", "");
        let left_out = ModuleIndex::parse("", "alias pci:3 qlcnic\nalias auxiliary:eth mlx4_en\n", "", "");
        let policy = Policy::new(Rules::default(), "modprobe.blacklist=igb");
        let devices = [modalias, behind].map(str::to_owned).into();
        let drivers = Drivers {
            index: &index,
            left_out: &left_out,
            policy: &policy,
            devices: &devices,
            failures: Vec::new(),
        };
        assert_eq!(drivers.diagnose(&[]), None);
        let orphan = NicWithoutInterface {
            id: "NIC".into(),
            device: String::new(),
            modalias: modalias.into(),
            driver: driver.map(str::to_owned),
        };
        let Diagnosis { nics, remedy } = drivers.diagnose(&[orphan]).unwrap();
        format!("{nics}: {remedy}")
    }

    #[test]
    fn each_cause_has_its_remedy() {
        for (modalias, driver, behind, expected) in [
            (
                "pci:1",
                None,
                "",
                "the kernel command line blacklists igb: remove the driver from the blacklist",
            ),
            ("pci:2", Some("mlx4_core"), "auxiliary:eth", "`--modules pc,mlx4_en`"),
            (
                "pci:2",
                Some("mlx4_core"),
                "",
                "mlx4_core made no interface: the driver may need a firmware file",
            ),
            ("pci:3", None, "", "`--modules pc,qlcnic`"),
            ("pci:4", None, "", "NIC, pci:4: build the image again with the module for this NIC"),
        ] {
            let text = diagnose(modalias, driver, behind);
            assert!(text.contains(expected), "{text}");
        }
    }
}
