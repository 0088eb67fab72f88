//! Finds the image's settings for NICs, which do not apply to the NICs that the node configures.

use super::Planner;

/// Patterns of files that administrators write, each with the keys that name a NIC or change it.
const FILES: [(&str, &[&str]); 3] = [
    ("/etc/systemd/network/*.link", &["Name=", "MTUBytes="]),
    ("/etc/netplan/*.yaml", &["set-name:", "mtu:", "routes:"]),
    ("/etc/udev/rules.d/*.rules", &["NAME=\""]),
];

impl Planner<'_> {
    /// Records a warning that names the files which rename NICs or set their MTUs or routes.
    pub(super) fn own_nics(&mut self) {
        let mut found = Vec::new();
        for (pattern, keys) in FILES {
            for path in self.matching(pattern) {
                let text = self.content(&path).unwrap_or_default();
                let lines = text.lines().filter_map(|line| line.split('#').next());
                let mut words = lines.flat_map(|line| line.split([' ', '\t', ',', '{']));
                if words.any(|word| keys.iter().any(|key| word.starts_with(key))) {
                    found.push(path);
                }
            }
        }
        if !found.is_empty() {
            self.plan.ignored_nics = Some(format!(
                "the names, MTUs and routes in {} do not apply to the boot NIC, nor to other NICs that the node \
                 configures before udev starts: set them in `network`, where `rename = true` names a NIC",
                found.join(" and ")
            ));
        }
    }
}
