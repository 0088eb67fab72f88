//! Without multicast, an operator's node finds its fabric again, and commands say how many machines they reached.

use netlab::Process;
use serde_json::json;

use super::{Computer, Machine, Site, copy, list, stop};
use testkit::link::{CLIENTS, Farm};
use testkit::parts::done;
use testkit::{TIMEOUT, eventually};

const MDNS: u16 = 5353;
const NONE: &str = "Warning: the change reached no machine: ";

impl Computer {
    /// Starts a node with a new key, without `--peer` and without mDNS.
    fn up_alone(&self, dhcp: &str) -> Process {
        let host = self.host();
        let _ = std::fs::remove_dir_all(self.path("state"));
        host.port().silence(&[MDNS]).unwrap();
        let mut up =
            self.command(&["up", "--interface", host.interface(), "--name", host.name(), "--dhcp", dhcp]);
        let process = host.spawn("up", &mut up).unwrap();
        self.wait_for(&["status"], |status| status["serves_boot"] == true);
        process
    }

    /// Signs a configuration that contains `word`, and returns the last message.
    fn change(&self, word: &str) -> String {
        std::fs::write(self.path("cluster.toml"), format!("all.files.'/etc/motd'.text = '{word}'")).unwrap();
        let output = self.output(&["config", "set", "--yes", "cluster.toml"]);
        done(&output);
        String::from_utf8(output.stderr).unwrap().lines().last().unwrap().to_owned()
    }

    /// Returns this computer with an address that no machine knows.
    fn moved(self, site: &Site, number: u8) -> Self {
        Self { host: site.computer(&format!("moved{number}"), number).host, ..self }
    }

    fn peers_file(&self) -> std::path::PathBuf {
        self.home().join("store/peers.json")
    }

    fn wait_remembered(&self, address: &str) {
        let has = || std::fs::read_to_string(self.peers_file()).ok().filter(|text| text.contains(address));
        eventually("the node remembers its peer", TIMEOUT, has).unwrap();
    }
}

impl Machine {
    /// Restarts the agent with a new key. It knows only the first peer of its last boot.
    fn reboot(&mut self) {
        self.agent.kill().unwrap();
        self.agent.wait(TIMEOUT).unwrap();
        std::fs::remove_dir_all(self.computer.path("state")).unwrap();
        let mut agent = self.computer.command(&["agent", "--first-stage", "stage.json"]);
        self.computer.host().port().silence(&[MDNS]).unwrap();
        self.agent = self.computer.host().spawn("agent", &mut agent).unwrap();
    }
}

#[track_caller]
fn assert_starts(line: &str, start: &str, remedy: &str) {
    assert!(line.starts_with(start) && line.contains(remedy), "{line}");
}

#[test]
fn a_returning_node_finds_rebooted_machines_and_changes_say_how_far_they_came() {
    let Some((site, ann)) = Site::new("returns", false) else { return };
    let calm = "The change has reached no machine yet.";
    assert_starts(&ann.change("first"), calm, "bootfabric up");
    let node = ann.up_alone("off");
    assert_starts(&ann.change("second"), calm, "when they boot");
    assert!(ann.run(&["status"]).contains("No machine has booted yet"));
    let mut machines = [11, 12].map(|number| site.boot(number, 1, &ann));
    ann.wait_remembered("10.77.0.11:7744");
    ann.wait_remembered("10.77.0.12:7744");
    stop(&node);
    machines.iter_mut().for_each(Machine::reboot);
    assert_starts(&ann.change("third"), NONE, "bootfabric up");

    // With its cable unplugged, the node says what it knows, and keeps its list.
    let ann = ann.moved(&site, 2);
    let remembered = std::fs::read(ann.peers_file()).unwrap();
    ann.host().port().forward(false).unwrap();
    let node = ann.up_alone("off");
    assert_starts(&ann.change("fourth"), NONE, "--peer");
    assert!(ann.run(&["status"]).contains("has not found its earlier peers"));
    stop(&node);
    assert_eq!(std::fs::read(ann.peers_file()).unwrap(), remembered);

    // The machines do not know each other, so the node has to dial both.
    let _node = ann.up_alone("off");
    ann.host().port().forward(true).unwrap();
    ann.wait_connected(2);
    assert_eq!(ann.change("fifth"), "The change reached 2 machines.");
    machines.iter().for_each(|machine| machine.computer.wait_configured("fifth"));
    let both = json!({"confirmed": 2, "online": 2});
    assert_eq!(ann.json(&["image", "release", "test@2"])[0]["reach"], both);
    assert_eq!(ann.json(&["member", "keep-identity", "never"])["reach"], both);

    // The connections are still open, but nothing arrives.
    ann.host().port().forward(false).unwrap();
    assert_starts(&ann.change("sixth"), NONE, "link");
}

#[test]
fn a_node_with_a_damaged_list_finds_a_fixed_address_among_dead_ones() {
    let Some((site, ann)) = Site::new("fixed", false) else { return };
    let node = |number| {
        format!("node.n{number} = {{mac = '02:00:00:00:00:{number}', address = '10.77.0.{number}'}}\n")
    };
    std::fs::write(ann.path("cluster.toml"), (11..16).map(node).collect::<String>()).unwrap();
    let reach = &ann.json(&["config", "set", "--yes", "cluster.toml"])["reach"];
    assert_eq!(*reach, json!({"confirmed": 0, "online": 0}));
    let node = ann.up_alone("off");
    let _machine = site.boot(13, 1, &ann);
    stop(&node);
    std::fs::write(ann.peers_file(), "{\"peers\": [").unwrap();

    let ann = ann.moved(&site, 2);
    let node = ann.up_alone("off");
    node.wait_for_log("peers.json", TIMEOUT).unwrap();
    ann.wait_peers(1);
    ann.wait_remembered("10.77.0.13:7744");
}

#[test]
fn nodes_that_hear_each_other_answer_dhcp_join() {
    let Some((site, ann)) = Site::new("heard", false) else { return };
    let bob = site.computer("bob", 2);
    copy(&ann.home(), &bob.home());
    let _nodes = [ann.up_alone("full"), bob.up_alone("full")];
    assert!(list(&ann.json(&["status"])["peers"]).is_empty());
    let clients = site.lab.host_at("clients", CLIENTS.parse().unwrap(), &site.switch).unwrap();
    Farm::new(&clients).unwrap().lease(&[1].into()).unwrap();
    ann.wait_peers(1);
}

#[test]
fn the_first_admission_reaches_its_machine_and_a_restored_directory_finds_it() {
    let Some((site, ann)) = Site::new("restored", true) else { return };
    let node = ann.up_alone("off");
    let machine = site.boot(11, 1, &ann);
    machine.computer.host().port().silence(&[MDNS]).unwrap();
    ann.wait_remembered("10.77.0.11:7744");
    stop(&node);

    let bob = site.computer("bob", 2);
    bob.run(&["restore", "--keys", ann.home().to_str().unwrap(), "--peer", "10.77.0.11"]);
    let _node = bob.up_alone("off");
    assert_eq!(bob.change("restored"), "The change reached 1 machine.");
    machine.computer.wait_configured("restored");
}
