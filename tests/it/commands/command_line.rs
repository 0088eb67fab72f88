//! The command line for people and scripts: clear errors, JSON, exit status.

use std::os::unix::fs::{FileExt, PermissionsExt};

use insta::assert_snapshot;
use operator::home::Home;
use testkit::operator::{Operator, each};
use testkit::parts::{failed, has, json_of, refused};

#[test]
fn an_existing_fabric_is_not_overwritten() {
    let operator = Operator::temporary();
    assert_eq!(operator.done_json("init").unwrap()["trust_root"].as_str().unwrap().len(), 64);
    assert_snapshot!(operator.transcript("init"));
}

#[test]
fn init_says_which_machines_keep_their_key() {
    assert_snapshot!(Operator::temporary().transcript("init --keep-identity always"));
}

#[test]
fn members_are_admitted_and_revoked_without_a_node() {
    let operator = Operator::temporary();
    let json = |words: &str| operator.done_json(words).unwrap();
    assert_eq!(json("init --private")["settings"]["private"], true);
    let id = "ab".repeat(32);
    let mut shown = operator.transcript(&format!("member admit {id}"));
    shown += &operator.transcript(&format!("member admit {id} --name 'No Name'"));
    shown += &operator.transcript("member admit --waiting");
    assert_eq!(json(&format!("member admit {id} --name rack1"))[0]["node"], *id);
    assert_eq!(json("member ls")["members"][0]["name"], "rack1");
    assert_eq!(json(&format!("member revoke {id}"))[0]["name"], "rack1");
    let listed = json("member ls");
    assert_eq!((&listed["members"][0]["node"], &listed["members"][0]["generation"]), (&().into(), &2.into()));
    shown += &operator.transcript("member revoke rack1");
    assert_snapshot!(shown);
}

#[test]
fn secrets_are_never_printed() {
    const SECRET: &str = "correct horse battery staple";
    let operator = Operator::with_fabric("--private");
    operator.write("cluster/token", SECRET);
    let text = "[all.files]\n'/etc/token' = { secret = 'token', mode = '0640' }\n[node.n1]\nmac = '02:00:00:00:00:01'\n";
    operator.write("cluster/cluster.toml", text);
    let commands = [
        "set cluster --yes",
        "show",
        "show --json",
        "show n1 --why",
        "render n1 --os debian-12",
        "render n1 --os debian-12 --json",
        "diff cluster",
    ];
    let printed = commands.map(|words| operator.printed(&format!("config {words}")).unwrap());
    assert!(printed[4].contains("/etc/token"), "{}", printed[4]);
    assert!(printed.iter().all(|text| !text.contains(SECRET)), "{printed:?}");
    operator.done("config get copy").unwrap();
    assert_eq!(operator.read("copy/token"), SECRET);
    assert_eq!(operator.path("copy/token").metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

/// Each distribution gets its files where its own packages look for them.
#[test]
fn a_machine_is_rendered_for_ubuntu_and_enterprise_linux() {
    const TEXT: &str = "[all]\nntp = '10.77.0.1'\nuser-data = 'seed'\ntimezone = 'Europe/Berlin'\n\
        users.ann = { admin = true, ssh-keys = 'ssh-ed25519 A' }\nunits.ssh = 'enabled'\n\
        [subnet.'10.77.0.0/22']\ndns = '10.77.0.1'\n[node.n1]\nmac = '02:00:00:00:00:01'\n";
    let operator = Operator::with_fabric("");
    operator.write("cluster/all.toml", TEXT);
    operator.write("cluster/seed", "#cloud-config\n");
    let render = |os: &str| format!("config render n1 --from cluster --os {os}");
    let all = [
        "/etc/ssh/authorized_keys.d/ann",
        "/etc/sudoers.d/bootfabric",
        "/var/lib/cloud/seed/nocloud/user-data",
    ];
    let wants = "/etc/systemd/system/multi-user.target.wants";
    for (os, own, group) in [
        (
            "ubuntu-24.04",
            [
                "/etc/chrony/sources.d/bootfabric.sources",
                "/etc/systemd/resolved.conf.d/bootfabric.conf",
                "/etc/timezone",
                &format!("{wants}/ssh.service"),
            ],
            "sudo:x:27:ann",
        ),
        (
            "rocky-9",
            [
                "/run/chrony-dhcp/bootfabric.sources",
                "/etc/resolv.conf",
                "/etc/localtime",
                &format!("{wants}/sshd.service"),
            ],
            "wheel:x:10:ann",
        ),
    ] {
        let shown = operator.json(&render(os)).unwrap();
        assert_eq!(shown["problems"], serde_json::json!([]), "{os}");
        let text = |path: &str| {
            each(&shown["files"])
                .find(|file| file["path"] == path)
                .map(|file| file["text"].as_str().unwrap_or_default())
        };
        for path in all.iter().chain(&own) {
            assert!(text(path).is_some(), "{os} lacks {path}: {shown:#}");
        }
        assert!(text("/etc/group").unwrap().contains(group), "{os}");
    }
    assert_snapshot!(operator.transcript(&render("debain")));
}

#[test]
fn a_pool_outside_of_its_subnet_is_refused() {
    let operator = Operator::temporary();
    assert_snapshot!(operator.transcript("init --subnet 10.1.0.0/24 --pool 10.2.0.1-10.2.0.9"));
    assert!(!operator.path("home/keys").exists(), "the failure leaves no partial result");
}

#[test]
fn the_error_for_an_invalid_rate_shows_a_valid_one() {
    let operator = Operator::temporary();
    for (limit, expected) in [("50Mb", "400mbit"), ("9kB", "at least 1mbit")] {
        let output = operator.run(&format!("up --interface lo --upload-limit {limit}"));
        assert_eq!(output.status.code(), Some(2));
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(text.contains(limit) && text.contains(expected), "{text}");
    }
    assert_eq!(operator.run("up --interface lo --max-connections 0").status.code(), Some(2));
}

#[test]
fn the_error_for_an_unknown_interface_lists_the_others() {
    has(&Operator::with_fabric("").refused("up --interface nope0").unwrap(), &["nope0", "this machine has"]);
}

#[test]
fn without_a_fabric_the_error_names_the_next_step() {
    let operator = Operator::temporary();
    assert_snapshot!(
        ["up --interface lo", "image ls --json"].map(|words| operator.transcript(words)).concat()
    );
}

#[test]
fn status_without_a_node_says_how_to_start_one() {
    // The rest of the message depends on the labs of this computer.
    has(&Operator::temporary().refused("status").unwrap(), &["bootfabric up"]);
}

#[test]
fn completions_and_help_need_nothing() {
    let operator = Operator::temporary();
    assert!(operator.run("completions bash").stdout.starts_with(b"_bootfabric"));
    has(&operator.printed("--help").unwrap(), &["First steps"]);
    assert_eq!(operator.run("no-such-command").status.code(), Some(2));
}

/// A store with an image of the fabric in `home`; the image is not bootable.
fn image(home: &Home, name: &str) -> fabric::trust::Release {
    use fabric::trust::{Arch, Release, RootFormat, RootMode};
    use image::versions;
    use operator::publish::{Fabric, Signer, publish};
    let store = home.store().unwrap();
    let add = |part: &str| store.add_bytes(format!("{part} of {name}").repeat(10_000).as_bytes()).unwrap();
    let mut release = Release {
        name: name.into(),
        version: "1".into(),
        generation: 1,
        arch: Arch::X86_64,
        kernel: store.add_bytes(b"a kernel that all share").unwrap(),
        kernel_version: "6.1".into(),
        first_stage: add("first stage"),
        root: add("root"),
        root_format: RootFormat::Squashfs,
        loaders: Vec::new(),
        cmdline: String::new(),
        root_mode: RootMode::Overlay,
        memory_needed_mib: 1,
    };
    let fabric = Fabric::of(store, home.trust_root().unwrap()).unwrap();
    let operator = home.operator().unwrap();
    let mut signer = Signer::new(&fabric, &operator);
    versions::add(&mut signer, &mut release).unwrap();
    publish(&fabric.store, fabric.trust_root, &signer.publication).unwrap();
    release
}

/// Returns an operator whose fabric has the images `old` and `new`.
fn fabric_with_images() -> (Operator, Home) {
    let operator = Operator::with_fabric("");
    let home = Home::at(Some(&operator.path("home"))).unwrap();
    // Machines boot the first one.
    image(&home, "new");
    image(&home, "old");
    // The first settings are garbage: the first image became the default.
    home.store().unwrap().gc().unwrap();
    (operator, home)
}

#[test]
fn a_store_is_listed_pinned_collected_and_limited() {
    let (operator, home) = fabric_with_images();
    let listing = operator.done_json("store ls").unwrap();
    assert_eq!(
        (listing["blobs"].as_array().unwrap().len(), &listing["limit"]),
        (5, &serde_json::Value::Null)
    );
    let pinned = operator.done_json("store pin old --reason 'the last that works'").unwrap();
    assert_eq!((&pinned["name"], &pinned["item"]["kind"]), (&"old".into(), &"object".into()));
    let mut shown = operator.transcript("image rm new");
    operator.done("image rm old").unwrap();
    has(&operator.printed("store ls").unwrap(), &["blobs (5)", "pin `old`", "the last that works"]);
    assert_eq!(operator.done_json("store gc").unwrap()["freed"], serde_json::json!([]));

    // A blob by the first digits of its hash.
    let new = operator.done_json("image show new").unwrap();
    let root = new["release"]["root"]["blob"].as_str().unwrap();
    let pinned = operator.done_json(&format!("store pin {}", &root[..10])).unwrap();
    assert_eq!((&pinned["name"], &pinned["item"]["id"]), (&root[..16].into(), &root.into()));
    shown += &operator.transcript("store pin no-such-thing");
    shown += &operator.transcript("store unpin never");
    assert_snapshot!(shown);
    operator.done("store unpin old").unwrap();
    let plan = operator.done_json("store gc --dry-run").unwrap();
    assert_eq!(operator.done_json("store gc").unwrap(), plan);
    let blobs = plan["freed"].as_array().unwrap().iter().filter(|freed| freed["kind"] == "blob").count();
    assert_eq!(blobs, 2, "root and first stage of the old image: {plan}");

    assert_eq!(operator.run("store limit much").status.code(), Some(2));
    assert_eq!(operator.done_json("store limit 1MB").unwrap()["limit"], 1_000_000);
    let error = home.store().unwrap().add_bytes(&vec![7; 1_000_000]).unwrap_err().to_string();
    assert!(error.contains("1000000 bytes") && error.contains("store limit"), "{error}");
    assert_eq!(operator.done_json("store limit none").unwrap()["limit"], serde_json::Value::Null);
}

#[test]
fn a_store_that_is_in_use_can_be_read() {
    let (operator, home) = fabric_with_images();
    let store = home.store().unwrap();
    let images = operator.done_json("image ls").unwrap();
    assert_eq!(images.as_array().unwrap().len(), 2);
    assert_eq!(operator.done_json("image show old").unwrap()["complete"], true);
    assert_eq!(operator.done_json("store ls").unwrap()["blobs"].as_array().unwrap().len(), 5);
    assert_eq!(operator.done_json("store gc -n").unwrap()["freed"], serde_json::json!([]));
    let verified = operator.run("store verify --json");
    assert!(String::from_utf8_lossy(&verified.stderr).contains("only reported"), "{verified:?}");
    assert_eq!(json_of(&verified)["blobs"], 5);
    for words in ["store gc", "store pin old", "store unpin old", "store limit 1GB"] {
        has(&operator.refused(words).unwrap(), &[&format!("process {}", std::process::id()), "--state"]);
    }
    assert!(store.pins().unwrap().is_empty());
}

#[test]
fn damage_in_a_store_is_reported_and_removed() {
    let (operator, home) = fabric_with_images();
    operator.done("store verify").unwrap();
    let store = home.store().unwrap();
    let damaged = store.blobs().into_iter().max_by_key(|info| info.reference.size).unwrap();
    std::fs::set_permissions(&damaged.path, std::fs::Permissions::from_mode(0o644)).unwrap();
    std::fs::File::options().write(true).open(&damaged.path).unwrap().write_all_at(b"spoilt", 9).unwrap();
    for (open, words) in [(Some(store), "Nothing was changed"), (None, "damaged parts were removed")] {
        let output = operator.run("store verify --json");
        assert!(failed(&output).contains(words), "{output:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["damaged"][0]["blob"], damaged.reference.blob.to_string());
        drop(open);
    }
    let left = home.store().unwrap().blob(&damaged.reference.blob).unwrap();
    assert!(!left.is_complete());
    let text = operator.refused("store gc --store nothing-here").unwrap();
    assert!(text.contains("no store") && !operator.path("nothing-here").exists(), "{text}");
}

#[test]
fn a_usage_line_does_not_show_an_option_from_the_environment() {
    has(&refused(&Operator::temporary().run("config get")), &["Usage: bootfabric config get <DIR>\n"]);
}
