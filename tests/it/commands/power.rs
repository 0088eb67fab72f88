//! `power`, `console`, `bmc` and `config name --bmc`, against mocks on loopback. `vm::power` boots machines.

pub(crate) mod mock;
mod reset;
mod slurm;
mod vendors;

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::{Output, Stdio};

use insta::assert_snapshot;
use operator::marks::{self, Kind};
use serde_json::{Value, json};
use testkit::operator::{Operator, each};
use testkit::parts::{failed, has, succeeded};

use mock::{Mock, PASSWORD, Tls, Vendor};

/// A timeout that is long enough for any BMC that answers, on a busy computer.
pub(crate) const LONG_TIMEOUT: &str = "--timeout=120";

/// Gives the machines `n1`, `n2` and so on the BMCs at these `ports` of loopback.
pub(crate) fn configure(operator: &Operator, ports: impl IntoIterator<Item = u16>, more: &str) {
    let node = |(number, port)| {
        format!("node.n{number}.bmc.address = '127.0.0.1'\nnode.n{number}.bmc.port = {port}\n")
    };
    let nodes: String = (1..).zip(ports).map(node).collect();
    operator.write("cluster.toml", format!("all.bmc.user = 'admin'\n{nodes}{more}"));
    operator.done("config set --yes cluster.toml").unwrap();
}

pub(crate) fn store(operator: &Operator, range: &str, password: &str) {
    let mut command = operator.command(&format!("bmc password {range}"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    write!(child.stdin.take().unwrap(), "{password}\r\n").unwrap();
    succeeded(&child.wait_with_output().unwrap());
}

/// Returns the standard output of a command that fails for some machines.
pub(crate) fn partly(output: &Output) -> String {
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    has(&failed(output), &["machines failed"]);
    printed
}

/// Runs a command with enough time for all BMCs, and returns its transcript.
fn transcript(operator: &Operator, words: &str) -> String {
    operator.transcript(&format!("{words} {LONG_TIMEOUT}"))
}

/// Runs a command, and returns its exit status and the kind of each machine's error. A machine without one has `ok`.
fn kinds(operator: &Operator, words: &str) -> (i32, String) {
    let output = operator.run(&format!("{words} {LONG_TIMEOUT} --json"));
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let kinds = each(&printed["machines"]).map(|machine| machine["error"]["kind"].as_str().unwrap_or("ok"));
    (output.status.code().unwrap(), kinds.collect::<Vec<_>>().join(" "))
}

#[test]
fn the_machines_of_all_vendors_are_cycled_into_a_network_boot() {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    let vendors = [Vendor::Plain, Vendor::Hpe, Vendor::Ami, Vendor::Dell, Vendor::Blades];
    let mocks = vendors.map(|vendor| Mock::start(vendor, &key, vendor != Vendor::Plain));
    let more = "node.n5.bmc.system = 'own'\ngroup.g = {}\nnode.'n[3-5]'.group = 'g'\n";
    configure(&operator, mocks.iter().map(|mock| mock.port), more);
    store(&operator, "all", PASSWORD);
    assert_eq!(
        operator.printed(&format!("power status all {LONG_TIMEOUT}")).unwrap(),
        "n1: off\nn[2-5]: on\n"
    );

    let refused = ["power off all", "power cycle all", "power off n[5-6]"];
    assert_snapshot!(refused.map(|words| operator.transcript(words)).concat());
    let cycled =
        operator.printed(&format!("power cycle n[1-2] @g --network-boot --yes {LONG_TIMEOUT}")).unwrap();
    assert_eq!(cycled, "n[2-5]: switched off and on\nn1: switched on\n");
    let off = operator.done_json(&format!("power off n1 {LONG_TIMEOUT}")).unwrap();
    let n1 = json!({ "name": "n1", "bmc": "127.0.0.1", "before": "on", "power": "off", "error": null });
    assert_eq!(off, json!({ "machines": [n1] }));
    assert_eq!(mocks[0].state().did, ["on:pxe", "off"]);
    let home = operator::home::Home::at(Some(&operator.path("home"))).unwrap();
    let fabric = operator::publish::Fabric::of(home.store().unwrap(), home.trust_root().unwrap()).unwrap();
    assert_eq!(["n1", "n2"].map(|name| marks::kind(&fabric.heads, name)), [Some(Kind::Off), Some(Kind::On)]);
    for mock in &mocks[1..] {
        assert_eq!(mock.state().did, ["off", "on:pxe"]);
    }
}

#[test]
fn each_fault_is_named_and_the_other_machines_are_served() {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    let vendors = [Vendor::Plain, Vendor::Plain, Vendor::Blades, Vendor::Talkative, Vendor::Plain];
    let mocks = vendors.map(|vendor| Mock::start(vendor, &key, false));
    // n6 shares the BMC of n2.
    let ports = mocks.iter().map(|mock| mock.port).chain([mocks[1].port]);
    configure(
        &operator,
        ports,
        "node.n2.bmc.system = 'a'\nnode.n6.bmc.system = 'b'\nnode.n7.mac = '52:54:00:00:00:07'\n",
    );
    store(&operator, "n[1,3-4]", PASSWORD);
    store(&operator, "n2,n6", "wrong");
    assert_snapshot!(transcript(&operator, "power on all") + &operator.transcript("console n6"));
    assert_eq!(mocks[1].state().wrong, 1);
    assert_eq!(kinds(&operator, "power status n[1-2,5,7]"), (1, "ok login no-password no-bmc".into()));
}

#[test]
fn a_machine_in_repair_fails_only_a_command_that_means_no_other() {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    let mock = Mock::start(Vendor::Plain, &key, false);
    configure(&operator, [mock.port], "node.n2.mac = '52:54:00:00:00:02'\n");
    store(&operator, "n1", PASSWORD);
    assert_eq!(kinds(&operator, "power status all"), (1, "ok no-bmc".into()));
    operator.done("mark repair n2").unwrap();
    for action in ["status", "on", "off"] {
        assert_eq!(kinds(&operator, &format!("power {action} all")), (0, "ok no-bmc".into()));
    }
    assert_snapshot!(transcript(&operator, "power status all") + &transcript(&operator, "bmc trust all"));
    assert_eq!(kinds(&operator, "power on n2"), (1, "no-bmc".into()));
}

#[test]
fn silent_bmcs_and_old_tls_get_their_own_advice() {
    let operator = Operator::with_fabric("");
    // The first two accept connections, and say nothing.
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    configure(&operator, listeners.iter().map(|listener| listener.local_addr().unwrap().port()), "");
    store(&operator, "all", PASSWORD);
    let output = operator.run("power status n[1-2] --timeout=1 --json");
    assert_snapshot!(String::from_utf8_lossy(&output.stderr));
    let printed: Value = serde_json::from_str(&partly(&output)).unwrap();
    assert_eq!(printed["machines"][0]["error"]["kind"], "no-answer", "{printed}");

    let [_, _, old] = listeners;
    std::thread::spawn(move || {
        for mut stream in old.incoming().flatten() {
            // The alert `protocol_version` of TLS 1.1.
            let _ = stream.write_all(&[21, 3, 2, 0, 2, 2, 70]);
            let _ = std::io::copy(&mut stream, &mut std::io::sink());
        }
    });
    let printed = partly(&operator.run(&format!("power status n3 {LONG_TIMEOUT}")));
    has(&printed, &["the TLS handshake failed (curl: (35) ", "bmc.protocol = \"ipmi\""]);
}

#[test]
fn only_a_pinned_key_gets_the_password() {
    for kind in [Tls::Usual, Tls::New, Tls::Outdated] {
        insta::allow_duplicates! { check_pinning(kind) }
    }
}

fn check_pinning(kind: Tls) {
    let operator = Operator::with_fabric("");
    let (old, old_print) = mock::key(&operator, kind);
    fs::rename(operator.path("certificate"), operator.path("old")).unwrap();
    let (new, new_print) = mock::key(&operator, kind);
    let mock = Mock::start(Vendor::Plain, &old, true);
    configure(&operator, [mock.port], "");
    store(&operator, "all", PASSWORD);
    let status = || operator.run(&format!("power status n1 {LONG_TIMEOUT}"));

    // A key that cannot be stored is not pinned.
    std::os::unix::fs::symlink("nowhere", operator.path("home/bmc/keys")).unwrap();
    has(&partly(&status()), &["cannot pin"]);
    fs::remove_file(operator.path("home/bmc/keys")).unwrap();
    assert_eq!(mock.state().requests, 0);
    assert_snapshot!("first_use", transcript(&operator, "power status n1"));
    has(&operator.printed("bmc ls").unwrap(), &[&old_print]);
    // curl needs a connection for each request.
    assert_eq!(mock.state().connections, if kind == Tls::Outdated { 2 } else { 1 }, "{kind:?}");

    // The pinned certificate is public, so it counts only with its key.
    let requests = mock.state().requests;
    mock.state().key = mock::server(&operator, "old", kind);
    has(&partly(&status()), &["the TLS handshake failed"]);

    mock.state().key = new;
    assert_snapshot!("changed_certificate", transcript(&operator, "power status n1"));
    has(
        &operator.refused(&format!("bmc trust n1 {LONG_TIMEOUT}")).unwrap(),
        &[&old_print, &new_print, "--yes"],
    );
    assert_eq!(kinds(&operator, "power status n1"), (1, "certificate".into()));
    assert_eq!(operator.printed(&format!("bmc trust n1 --yes {LONG_TIMEOUT}")).unwrap(), "n1: pinned\n");
    assert_eq!(mock.state().requests, requests);
    assert_eq!(succeeded(&status()), "n1: on\n");

    // Later commands know the path of the machine, and find it again if it is wrong.
    let requests = mock.state().requests;
    succeeded(&status());
    assert_eq!(mock.state().requests, requests + 1);
    operator.write(&format!("home/bmc/systems/127.0.0.1:{},", mock.port), format!("{new_print} /gone"));
    assert_eq!(succeeded(&status()), "n1: on\n");

    configure(&operator, [mock.port], &format!("node.n1.bmc.fingerprint = '{old_print}'"));
    let requests = mock.state().requests;
    assert_snapshot!("wrong_fingerprint", transcript(&operator, "power status n1"));
    assert_eq!(mock.state().requests, requests);
}

#[test]
fn a_password_is_in_no_argument_log_or_backup() {
    let operator = Operator::with_fabric("");
    let mock = Mock::start(Vendor::Plain, &mock::key(&operator, Tls::Outdated).0, true);
    configure(&operator, [mock.port], "");
    store(&operator, "all", PASSWORD);
    let file = operator.path("home/bmc/passwords");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    operator.done("backup backup").unwrap();

    let curl = operator.shell("command -v curl");
    operator.write("bin/curl", format!("#!/bin/sh\necho \"$@\" >>arguments\nexec {} \"$@\"\n", curl.trim()));
    fs::set_permissions(operator.path("bin/curl"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = operator.command(&format!("-vv power status n1 {LONG_TIMEOUT}"));
    let status = command.env("PATH", operator.path("bin")).output().unwrap();
    assert!(status.status.success(), "{status:?}");
    let [backup, arguments] = ["backup", "arguments"].map(|name| fs::read(operator.path(name)).unwrap());
    let listed = operator.run("bmc ls --json").stdout;
    let mistaken = failed(&operator.command("bmc password all").arg(PASSWORD).output().unwrap()).into_bytes();
    for text in [backup, arguments, status.stdout, status.stderr, listed, mistaken] {
        assert!(!String::from_utf8_lossy(&text).contains("e#t$"));
    }

    operator.write("secret-of-n1", format!("{PASSWORD}\nsecond line\n"));
    store(&operator, "all", "wrong");
    operator.done("bmc password n1 --command 'cat secret-of-{name}'").unwrap();
    operator.done(&format!("power status n1 {LONG_TIMEOUT}")).unwrap();
    operator.done("bmc password n1 --remove").unwrap();
    assert_eq!(kinds(&operator, "power status n1"), (1, "login".into()));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    assert_snapshot!(operator.transcript("power status n1"));
}

#[test]
fn a_list_of_passwords_is_stored_whole_or_not_at_all() {
    let operator = Operator::with_fabric("");
    configure(&operator, [1, 2, 3], "");
    let file = operator.path("home/bmc/passwords");
    let command = "bmc password --list list";
    let mut shown = String::new();
    for wrong in ["n2,secret", "secret n2", "n1 secret", "n2 \t"] {
        operator.write("list", format!("n1 a\n{wrong}\n"));
        shown += &operator.transcript(command);
        assert!(!file.exists(), "{wrong}");
    }
    operator.write("list", "\u{feff}# delivery\r\nn1\t#a b\r\n\r\nN2  b \r\nn3 c");
    shown += &operator.transcript(command);
    let stored: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(
        ["n1", "n2", "n3"].map(|name| stored[name]["password"].as_str().unwrap()),
        ["#a b", "b ", "c"]
    );
    store(&operator, "N3", "d");
    shown += &operator.transcript("bmc password n3 --remove");

    for entry in [r#"{"password": "secret"},"#, r#""secret""#] {
        fs::write(&file, format!("{{\n\"n1\": {entry}}}")).unwrap();
        shown += &operator.transcript("bmc ls");
    }
    assert!(!shown.contains("secret"), "{shown}");
    assert_snapshot!(shown);
}

#[test]
fn machines_get_their_names_from_their_bmcs() {
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    let machines = [
        (Vendor::Plain, vec!["0C:C4:7A:00:00:01", "BE:3A:F2:00:00:00"]),
        (Vendor::Dell, vec!["0C-C4-7A-00-00-02"]),
        (Vendor::Hpe, vec!["0c:c4:7a:00:00:03", "0c:c4:7a:00:01:03"]),
        (Vendor::Ami, vec!["0c:c4:7a:00:00:09"]),
    ];
    let mocks = machines.map(|(vendor, macs)| {
        let mock = Mock::start(vendor, &key, false);
        mock.state().nics =
            macs.iter().map(|mac| json!({ "MACAddress": mac, "LinkStatus": "LinkUp" })).collect();
        mock
    });
    let ports = mocks.each_ref().map(|mock| mock.port);
    let known = "node.known.mac = '0c:c4:7a:00:00:09'\n";
    configure(&operator, ports, known);
    store(&operator, "all", PASSWORD);
    mocks[2].state().is_on = true;
    let mut shown = transcript(&operator, "config name all --power-on");
    let words = format!("config name all --bmc {LONG_TIMEOUT}");
    let output = operator.run(&words);
    shown += &testkit::transcript::of(&words, &output, &operator.directory);
    let named = partly(&output);
    // A transcript hides ids.
    has(&named, &["uuid = \"4c4c4544-0042-4d10-8056-000000000001\"\n"]);
    operator.write("cluster/nodes.toml", named);
    fs::rename(operator.path("cluster.toml"), operator.path("cluster/cluster.toml")).unwrap();
    operator.done("config set --yes cluster").unwrap();
    assert_snapshot!(shown + &operator.transcript("config name n[1-3] --bmc"));
}

/// Also prints how long `power status` takes.
#[test]
#[ignore = "bench: how long `power status` takes"]
fn soak_a_thousand_bmcs_of_which_fifty_are_dead() {
    use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most.min(8192), most).unwrap();
    let operator = Operator::with_fabric("");
    let (key, _) = mock::key(&operator, Tls::Usual);
    let mut dead = Vec::new();
    let port = |number| {
        if number % 20 != 0 {
            return Mock::start(Vendor::Plain, &key, true).port;
        }
        dead.push(TcpListener::bind("127.0.0.1:0").unwrap());
        dead.last().unwrap().local_addr().unwrap().port()
    };
    configure(&operator, (1..=1000).map(port), "");
    store(&operator, "all", PASSWORD);
    for run in ["first use", "pinned"] {
        let used = || {
            getrusage(UsageWho::RUSAGE_CHILDREN).map(|usage| usage.user_time() + usage.system_time()).unwrap()
        };
        let began = std::time::Instant::now();
        let before = used();
        let printed = partly(&operator.run("power status all --json"));
        println!("{run}: {:.1?}; CPU time of the command: {}", began.elapsed(), used() - before);
        let printed: Value = serde_json::from_str(&printed).unwrap();
        for (number, machine) in (1..).zip(printed["machines"].as_array().unwrap()) {
            let is_right = if number % 20 == 0 {
                machine["error"]["kind"] == "no-answer"
            } else {
                machine["power"] == "on"
            };
            assert!(is_right, "{machine}");
        }
        assert_eq!(printed["machines"].as_array().unwrap().len(), 1000);
    }
}
