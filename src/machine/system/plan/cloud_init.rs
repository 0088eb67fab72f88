//! Plans cloud-init's NoCloud seed from `user-data`, and turns off the parts of cloud-init that conflict with bootfabric.

use config::configuration::system::has_no_settings;
use linux::root_dir::{Node, Owner};

use super::{Planner, ROOT, Wanted};
use crate::system::inquiry::Question;

const SEED: &str = "/var/lib/cloud/seed/nocloud";
const SETTINGS: &str = "/etc/cloud/cloud.cfg.d/99-bootfabric.cfg";
const DISABLED: &str = "/etc/cloud/cloud-init.disabled";
/// The fabric manages the network, the names, the host keys and the size of the root.
const OWN: &str = "network: {config: disabled}\npreserve_hostname: true\nmanage_etc_hosts: false\nssh_deletekeys: false\n\
                   resize_rootfs: false\ngrowpart: {mode: \"off\"}\n";

impl Planner<'_> {
    /// Plans the seed of cloud-init (data source NoCloud), and disables its network configuration.
    pub(super) fn cloud_init(&mut self) {
        if !self.has_program("cloud-init") {
            if self.system.user_data.is_some() {
                self.problem(
                    "user-data: the image has no cloud-init: add the package, or remove the field".to_owned(),
                );
            }
            return;
        }
        if self.system.user_data.is_some() && self.given(DISABLED) != Node::Nothing {
            self.note("user-data", format!("cloud-init does not run: remove {DISABLED}"));
        }
        // `"false"` is quoted because the schema of older cloud-init releases allows only a string.
        let own =
            if self.system.locale.is_some() { format!("{OWN}locale: \"false\"\n") } else { OWN.to_owned() };
        // The image may have a seed of its own.
        if self.system.user_data.is_none() && self.before(&format!("{SEED}/user-data")) != Node::Nothing {
            return self.want(SETTINGS, Wanted::text(own));
        }
        let nothing = b"#cloud-config\n{}\n".to_vec();
        let user_data =
            self.system.user_data.as_ref().filter(|file| !has_no_settings(file)).unwrap_or(&nothing);
        // A new instance id makes cloud-init run again.
        let id: String = blake3::hash(user_data).to_hex().chars().take(16).collect();
        let instance = format!("bootfabric-{id}");
        let name = &self.system.name;
        for (file, text) in [
            ("user-data", user_data.clone()),
            ("meta-data", format!("instance-id: {instance}\nlocal-hostname: {name}\n").into_bytes()),
            ("network-config", b"config: disabled\n".to_vec()),
        ] {
            let node = Node::File { content: text, owner: Owner { mode: 0o600, ..ROOT } };
            self.want(format!("{SEED}/{file}"), Wanted::new(node));
        }
        if self.system.user_data.is_some() {
            self.ask(Question::CloudInit { instance });
        }
        self.want(SETTINGS, Wanted::text(format!("datasource_list: [NoCloud, None]\n{own}")));
    }
}
