use std::assert_matches;

use fabric::trust::Settings;
use pxe::dhcp::class::ClientClass;
use pxe::dhcp::loader::Loader;

use super::*;

pub(super) fn settings() -> Settings {
    Settings::default_for_bare_switch("test")
}

/// Reads `text` in a fabric whose own subnet is 10.9.0.0/24, with the prefix fd09::/64.
pub(crate) fn read_with_prefix(text: &str) -> anyhow::Result<Configuration> {
    Configuration::read(&with_prefix(text), &other_settings())
}

/// Returns `text` behind one line that gives the subnet of [`other_settings`] a prefix.
pub(crate) fn with_prefix(text: &str) -> ConfigurationFiles {
    one_text(&format!("subnet.'10.9.0.0/24'.ipv6 = 'fd09::/64'\n{text}"))
}

/// Returns the settings of a fabric in 10.9.0.0/24.
pub(crate) fn other_settings() -> Settings {
    let mut settings = settings();
    settings.subnet.network = [10, 9, 0, 0].into();
    settings.subnet.prefix = 24;
    settings.pool_first = [10, 9, 0, 100].into();
    settings.pool_last = [10, 9, 0, 199].into();
    settings
}

fn read(text: &str) -> Configuration {
    Configuration::read(&one_text(text), &settings()).unwrap_or_else(|error| panic!("{error}"))
}

fn problems(text: &str) -> Vec<String> {
    let error = Configuration::read(&one_text(text), &settings()).unwrap_err();
    error.downcast::<Problems>().unwrap().0.iter().map(ToString::to_string).collect()
}

/// The text of docs/04-networking/02-addresses.md.
fn example() -> String {
    let page = include_str!("../../../docs/04-networking/02-addresses.md");
    let (_, rest) = page.split_once("```toml\n").expect("an example");
    rest.split_once("```").expect("its end").0.to_owned()
}

#[test]
fn the_documented_example_is_valid() {
    let machines = read(&example());
    assert_eq!((machines.len(), machines.allows_strangers(), machines.relayed.len()), (2, false, 1));
    let n1: ClientKey = "52:54:00:00:00:01".parse().unwrap();
    assert_eq!(machines.name_of(Some(n1), None), Some("n1"));
    assert_eq!(
        machines.kernel_args(Some("n1")),
        "console=ttyS0 bootfabric.root=zram quiet bootfabric.rack=r1"
    );
    assert_eq!(machines.kernel_args(None), "console=ttyS0");
    let config = machines.dhcp([10, 77, 0, 1].into(), n1);
    let reservation = config.reservations.iter().find(|known| known.client == n1.into()).unwrap();
    assert_eq!(reservation.address, Some([10, 77, 0, 10].into()));
    assert_eq!(reservation.overrides.options[&42], [10, 77, 0, 2]);
    let http = "uefi-http-16".parse::<ClientClass>().unwrap();
    assert_eq!(reservation.overrides.loaders.get(http), Some(&Loader::Http("uki.efi".into())));
    assert_eq!(machines.prefix_of([10, 88, 0, 9].into()), 24);
    assert_eq!(machines.prefix_of([192, 0, 2, 1].into()), 22);
    assert_eq!(machines.gateway_of([10, 88, 0, 9].into(), None), Some([10, 88, 0, 1].into()));
    assert_eq!(machines.gateway_of([10, 77, 0, 10].into(), Some("n1")), Some([10, 77, 0, 1].into()));
    assert_eq!(machines.gateway_of([192, 0, 2, 1].into(), None), None);
}

#[test]
fn the_kernel_line_has_the_router_of_the_lease() {
    let machines = read(
        "all.options.router = '10.77.0.3'\n\
         [subnet.'10.88.0.0/24']\npools = '10.88.0.10-10.88.0.99'\nrouters = ['10.88.0.1', '10.88.0.2']\n\
         [group.a]\noptions.routers = ['10.88.0.4', '10.88.0.5']\n\
         [node.n1]\nmac = '52:54:00:00:00:01'\ngroup = 'a'\n\
         [node.n2]\nmac = '52:54:00:00:00:02'\noptions.3 = '10.88.0.6'\n",
    );
    let gateway = |address: [u8; 4], name| machines.gateway_of(address.into(), name).map(|ip| ip.octets()[3]);
    assert_eq!(gateway([10, 77, 0, 9], None), Some(3));
    assert_eq!(gateway([10, 88, 0, 9], None), Some(1));
    assert_eq!(gateway([10, 88, 0, 9], Some("n1")), Some(4));
    assert_eq!(gateway([10, 88, 0, 9], Some("n2")), Some(6));
    let bare = Configuration::none(&settings()).unwrap();
    assert_eq!(bare.gateway_of([10, 77, 0, 9].into(), None), None);
}

#[test]
fn an_empty_file_changes_nothing() {
    let empty = read("");
    let none = Configuration::none(&settings()).unwrap();
    let config = |machines: &Configuration| {
        let mut config = machines.dhcp([10, 77, 0, 1].into(), ClientKey::ethernet([2; 6]));
        // Its entries are printed in any order.
        let loaders = std::mem::replace(&mut config.loaders, LoaderTable::empty());
        (loaders, format!("{config:?}"))
    };
    assert_eq!(config(&empty), config(&none));
    assert!(!empty.distinguishes_machines());
}

#[test]
fn a_machine_searches_the_domain_that_its_lease_names() {
    let machines = read(
        "[subnet.'10.77.0.0/22']\ndomain = 'site.example'\n\
         [node.a]\nmac = '02:00:00:00:00:01'\n\
         [node.b]\nmac = '02:00:00:00:00:02'\noptions.domain-name = 'own.example'\n\
         [node.c]\nmac = '02:00:00:00:00:03'\noptions = {domain-name = 'own.example', domain-search = ['list.example']}",
    );
    for (name, domain) in [("a", "site.example"), ("b", "own.example"), ("c", "list.example")] {
        assert_eq!(machines.search_domains(Some(name), None), [domain]);
    }
}

#[test]
fn groups_are_layers_and_the_node_is_on_top() {
    let machines = read(
        "all.options.mtu = 1400\nall.options.router = '10.77.0.1'\n\
         [group.a]\nkernel-args = 'x=1'\noptions = {mtu = 1500, 224 = 'a'}\nlease = 60\n\
         [group.b]\nkernel-args = 'x=2'\noptions.mtu = 9000\n\
         [node.n]\nmac = ['02:00:00:00:00:01', '02:00:00:00:00:02']\ngroup = ['a', 'b']\noptions.225 = 'n'\nkernel-args = 'y'",
    );
    assert_eq!(machines.kernel_args(Some("n")), "x=1 x=2 y");
    let [one, two] = machines.list.reservations.iter().collect::<Vec<_>>()[..] else {
        panic!("{machines:?}")
    };
    assert_eq!(one.overrides, two.overrides);
    assert_eq!(one.overrides.options.keys().copied().collect::<Vec<_>>(), [26, 224, 225]);
    assert_eq!(one.overrides.options[&26], [0x23, 0x28]);
    assert_eq!(one.overrides.times.unwrap().plain, Duration::from_secs(60));
    assert_eq!(one.overrides.times.unwrap().boot, Duration::from_secs(600));
    assert_eq!(machines.link.options.len(), 2);
    assert_eq!(machines.link().ranges[0].0, settings().pool_first);
}

#[test]
fn a_machine_gets_its_rack_on_its_kernel_line() {
    let machines = read(
        "all.rack = 'r0'\n[group.a]\nrack = 'r1'\nkernel-args = 'x'\n[group.b]\nrack = 'r2'\n\
         [node.n1]\nmac = '02:00:00:00:00:01'\ngroup = 'a'\n\
         [node.n2]\nmac = '02:00:00:00:00:02'\ngroup = ['a', 'b']\n\
         [node.n3]\nmac = '02:00:00:00:00:03'\ngroup = 'a'\nrack = 'r3'\n",
    );
    assert_eq!(machines.kernel_args(None), "bootfabric.rack=r0");
    assert_eq!(machines.kernel_args(Some("n1")), "x bootfabric.rack=r1");
    assert_eq!(machines.kernel_args(Some("n2")), "x bootfabric.rack=r2");
    assert_eq!(machines.kernel_args(Some("n3")), "x bootfabric.rack=r3");
}

#[test]
fn each_mistake_has_its_line_its_field_and_a_remedy() {
    let node = "[node.n1]\nmac = '52:54:00:00:00:01'\n";
    for (text, line, field, word) in [
        ("[all\n", 1, "", "expected"),
        ("\nstranger = true", 2, "", "stranger"),
        ("strangers = 'maybe'", 1, "", "yes or no"),
        (
            "[subnet.'10.77.0.1/22']\npools = '10.77.0.2-10.77.0.9'",
            1,
            "subnet.\"10.77.0.1/22\"",
            "10.77.0.0/22 is",
        ),
        ("[subnet.'10.77.1.0/24']\npools = '10.77.1.2-10.77.1.9'", 1, "subnet", "overlaps"),
        ("[subnet.'10.88.0.0/24']\nrouters = '10.88.0.1'", 1, "pools", "FIRST-LAST"),
        ("[subnet.'10.88.0.0/24']\n\npools = '10.88.0.0-10.88.0.9'", 3, "pools", "10.88.0.1"),
        ("[group.g]\nrack = 'row 1'", 2, "group.g.rack", "letters"),
        ("[group.g]\nkernel-args = 'a ${b}'", 2, "group.g.kernel-args", "iPXE"),
        ("all.kernel-args = 'bootfabric.peers=1'", 1, "all.kernel-args", "remove it"),
        ("[all]\nloaders = {bios = 'tftp:x'}", 2, "all.loaders.bios", "bios-pxe"),
        ("[all]\nloaders = {bios-pxe = 'x'}", 2, "all.loaders.bios-pxe", "tftp:NAME"),
        ("[all.options]\nmtu = 1\n26 = 2", 2, "all.options", "twice"),
        ("[all]\nlease = 1", 2, "all.lease", "30 to"),
        ("[node.'n 1']\nmac = '52:54:00:00:00:01'", 1, "node.\"n 1\"", "letters"),
        ("[node.n1]\naddress = '10.77.0.9'", 1, "node.n1", "mac, client-id or uuid"),
        ("[node.n1]\nmac = '52:54'\nuuid = 'x'", 3, "node.n1.uuid", "dmidecode"),
        (&format!("{node}address = '10.1.0.1'"), 3, "node.n1.address", "[subnet."),
        (&format!("{node}group = 'X '\n[group.x]"), 3, "node.n1.group", "did you mean `x`?"),
        (&format!("{node}group = 'storgae'\n[group.storage]"), 3, "node.n1.group", "did you mean `storage`?"),
        ("[all]\npackages = ['htop']", 2, "all.packages", "belong in the image"),
        (&format!("{node}group = 'x'"), 3, "node.n1.group", "[group.x]"),
        (&format!("{node}[node.n2]\nmac = '52:54:00:00:00:01'"), 4, "node.n2.mac", "twice"),
        (
            &format!(
                "{node}address = '10.77.0.9'\n[node.n2]\nmac = '02:00:00:00:00:02'\naddress = '10.77.0.9'"
            ),
            6,
            "node.n2.address",
            "another node",
        ),
        (
            "[node.n1]\nmac = '02:00:00:00:00:01'\naddress = ['10.77.0.9', '10.77.0.10']",
            3,
            "node.n1.address",
            "one for each",
        ),
    ] {
        let found = problems(text);
        let expected = format!("cluster.toml:{line}: ");
        assert!(
            found.iter().any(|problem| problem.starts_with(&expected)
                && problem.contains(field)
                && problem.contains(word)),
            "{text}\n{found:?}"
        );
    }
}

#[test]
fn all_mistakes_are_reported_at_once() {
    let text = "strangers = 3\n[all]\nlease = 1\nkernel-arg = 'x'\n[group.g]\nlease = 'long'\n\
                [node.n1]\nmac = 5\naddres = '10.77.0.9'\n[nodes.n2]\nmac = '52:54:00:00:00:02'\n";
    let found = problems(text);
    let expected = [
        "1: strangers",
        "3: all.lease",
        "4: all.kernel-arg: unknown field: did you mean `kernel-args`?",
        "6: group.g.lease",
        "8: node.n1.mac",
        "9: node.n1.addres: unknown field: did you mean `address`?",
        "10: nodes: unknown field: did you mean `node`?",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (problem, start) in found.iter().zip(expected) {
        assert!(problem.starts_with(&format!("cluster.toml:{start}")), "{found:#?}");
    }
}

#[test]
fn an_architecture_is_not_taken_for_a_rack() {
    let found = problems("node.n1 = {mac = '52:54:00:00:00:01', arch = 'arm64'}");
    assert!(found[0].contains("its own architecture") && !found[0].contains("rack"), "{found:?}");
}

#[test]
fn machines_are_found_by_their_uuid_in_both_byte_orders() {
    let machines = read("[node.n]\nuuid = '00112233-4455-6677-8899-aabbccddeeff'");
    let id: MachineId = "00112233-4455-6677-8899-aabbccddeeff".parse().unwrap();
    assert_eq!(machines.name_of(None, Some(id)), Some("n"));
    assert_eq!(machines.name_of(None, Some(id.swapped())), Some("n"));
    assert_eq!(machines.name_of(Some(ClientKey::ethernet([2; 6])), None), None);
}

/// The folder `cluster` of docs/03-configuration/02-machines.md: a cluster of 40 machines.
fn cluster() -> ConfigurationFiles {
    let page = include_str!("../../../docs/03-configuration/02-machines.md");
    let file = |name: &str| {
        let (_, rest) = page.split_once(&format!("`cluster/{name}`")).expect("a heading");
        let (_, rest) = rest.split_once("```").expect("a block");
        let (_, rest) = rest.split_once('\n').expect("a line");
        (name.to_owned(), rest.split_once("```").expect("its end").0.into())
    };
    let mut files = ConfigurationFiles::from(["cluster.toml", "nodes.toml", "slurm.conf"].map(file));
    files.extend(["install-driver.sh", "tools.tar.zst"].map(|name| (name.to_owned(), Vec::new())));
    files
}

/// Returns an empty set of heads.
pub(super) fn no_heads() -> fabric::heads::Heads {
    let directory = tempfile::tempdir().unwrap();
    let operator = fabric::trust::KeyDir::new(directory.path().join("keys")).init("test").unwrap();
    fabric::heads::Heads::new(operator.trust_root())
}

fn system(files: &ConfigurationFiles, name: &str, os: &str) -> (system::System, Vec<Problem>) {
    let configuration =
        Arc::new(Configuration::read(files, &settings()).unwrap_or_else(|error| panic!("{error}")));
    let os = system::Os::read(os);
    configuration.system(system::SystemQuery { machine: Some(name), name, address: None, os: &os })
}

const DEBIAN: &str = "ID=debian\nVERSION_ID=\"12\"\n";
const ROCKY: &str = "ID=\"rocky\"\nVERSION_ID='9.4'\nID_LIKE=\"rhel centos fedora\"\n";

#[test]
fn the_documented_cluster_gives_each_of_forty_machines_its_part() {
    let files = cluster();
    let configuration = Configuration::read(&files, &settings()).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(configuration.len(), 40);
    assert_eq!(configuration.addresses_of("n07"), [Ipv4Addr::new(10, 77, 0, 107)]);
    assert_eq!(configuration.kernel_args(Some("n07")), "console=ttyS1 mce=off");
    assert_eq!(configuration.kernel_args(Some("n08")), "console=ttyS1");

    let (compute, problems) = system(&files, "n07", DEBIAN);
    assert_eq!(problems, []);
    assert_eq!(compute.admin_group.as_deref(), Some("sudo"));
    assert_eq!(compute.sysctl["vm.swappiness"], "1");
    assert_eq!(compute.hosts[&std::net::IpAddr::from([10, 77, 0, 21])], ["s1.lab.example", "s1"]);
    let Some(system::File { content: system::Content::Bytes(text), .. }) =
        &compute.files["/etc/slurm/slurm.conf"]
    else {
        panic!("{compute:?}")
    };
    let text = String::from_utf8_lossy(text);
    assert!(text.contains("NodeName=n32 NodeAddr=10.77.0.132\n") && !text.contains("s1"), "{text}");
    assert!(!compute.files.contains_key("/etc/profile.d/proxy.sh"));

    let (login, _) = system(&files, "login2", ROCKY);
    assert_eq!(login.admin_group.as_deref(), Some("wheel"));
    assert!(login.files.contains_key("/etc/profile.d/proxy.sh") && login.sysctl.is_empty());
}

/// The example of docs/06-operations/10-monitoring.md for a RAID controller.
#[test]
fn the_documented_metrics_are_valid() {
    let page = include_str!("../../../docs/06-operations/10-monitoring.md");
    let (_, rest) = page.split_once("```toml\n").expect("a block");
    let text = rest.split_once("```").expect("its end").0;
    let configuration = Configuration::read_for_operator(&one_text(text), &settings(), &no_heads());
    let configuration = configuration.unwrap_or_else(|error| panic!("{error}"));
    let os = system::Os::read(DEBIAN);
    let query = system::SystemQuery { machine: None, name: "n1", address: None, os: &os };
    assert_eq!(configuration.system(query).0.units.len(), 3);
}

#[test]
fn a_secret_does_not_inherit_the_mode_of_public_content() {
    for (below, mode) in [("text", None), ("secret", Some(0o640))] {
        let mut files = one_text(&format!(
            "all.files.'/k' = {{{below} = 'key', mode = '0640'}}\nos.debian.files.'/k'.secret = 'key'"
        ));
        files.insert("key".into(), b"s3cret".to_vec());
        assert_eq!(system(&files, "node-1", DEBIAN).0.files["/k"].as_ref().unwrap().mode, mode);
    }
}

#[test]
fn a_file_that_is_no_longer_named_as_a_secret_stays_hidden() {
    let mut files = one_text("all.files = {'/a'.template = 't', '/b'.secret = 'new.key'}");
    files.extend(["t", "new.key", "old.key"].map(|name| (name.to_owned(), Vec::new())));
    assert_eq!(Vec::from_iter(compare::printable(&files)), ["cluster.toml", "t"]);
}

#[test]
fn a_template_reads_no_secret() {
    let text = "[all.files]\n'/a' = {secret = 'key', mode = '0600'}\n'/b'.template = 't'\n";
    let mut files = one_text(text);
    files.extend(
        [("key", "s3cret"), ("t", "{% include 'key' %}")].map(|(name, text)| (name.into(), text.into())),
    );
    let (system, problems) = system(&files, "node-1", DEBIAN);
    assert_eq!(system.files["/b"], None);
    assert!(
        problems[0].why.contains("`key` is a secret") && !problems[0].why.contains("s3cret"),
        "{problems:?}"
    );
}

#[test]
fn layers_override_each_other_by_key_and_false_removes() {
    let text = "[all]\nusers.ann = {uid = 1001, admin = true}\nfiles.'/a'.text = 'all'\nfiles.'/b' = {text = 'b', mode = '0600'}\n\
                units = {ssh = 'enabled', cron = 'disabled'}\nsysctl = {'vm.swappiness' = 10, 'kernel.x' = '1 2'}\n\
                modules = {loop = true, bonding = 'max_bonds=0'}\nvars = {a = {b = 1, c = 2}}\n\
                [os.rhel]\nfiles.'/os'.text = 'rhel'\nusers.ann.shell = '/bin/zsh'\n\
                [os.rocky-9]\nfiles.'/os'.text = 'nine'\n\
                [group.g]\nusers.ann.comment = 'Ann'\nfiles.'/a' = false\nfiles.'/b'.link = '/c'\nsysctl.'vm.swappiness' = false\n\
                [node.'n[1-2]']\ngroup = 'g'\naddress = ['10.77.0.5', '10.77.0.6']\nfiles.'/a'.template = 't'\nvars.a.b = 3\n\
                [node.n2]\nmac = '02:00:00:00:00:02'\nfiles.'/a'.text = 'own'\n";
    let mut files = one_text(text);
    files.insert(
        "t".into(),
        b"{{ node.name }} {{ node.vars.a.b }} {{ node.vars.a.c }} {{ os.version }}\n".to_vec(),
    );
    let text_of =
        |system: &system::System, path: &str| match system.files.get(path).map(|file| file.as_ref().unwrap())
        {
            Some(system::File { content: system::Content::Bytes(text), .. }) => {
                String::from_utf8_lossy(text).into_owned()
            }
            other => format!("{other:?}"),
        };
    let (one, problems) = system(&files, "n1", ROCKY);
    assert_eq!(problems, []);
    assert_eq!(text_of(&one, "/a"), "n1 3 2 9.4\n");
    assert_eq!(text_of(&one, "/os"), "nine");
    let ann = &one.users["ann"];
    assert_eq!(
        (ann.uid, ann.comment.as_deref(), ann.shell.as_deref()),
        (Some(1001), Some("Ann"), Some("/bin/zsh"))
    );
    assert_matches!(
        &one.files["/b"],
        Some(system::File { content: system::Content::Link(_), mode: Some(0o600), .. })
    );
    assert_eq!(one.sysctl.keys().collect::<Vec<_>>(), ["kernel.x"]);
    assert_eq!(one.units.keys().collect::<Vec<_>>(), ["crond.service", "sshd.service"]);
    assert_eq!(one.modules["loop"], "");
    let (two, _) = system(&files, "n2", DEBIAN);
    assert_eq!(text_of(&two, "/a"), "own");
    assert!(two.units.contains_key("ssh.service") && !two.files.contains_key("/os"));
}

#[test]
fn several_files_form_one_configuration() {
    let mut files = one_text("[group.g]\nkernel-args = 'x'\n");
    files.insert(
        "nodes.toml".into(),
        b"[node.n]\nmac = '02:00:00:00:00:01'\ngroup = 'g'\n\n[group.h]\nlease = 1\n".to_vec(),
    );
    files.insert("z.toml".into(), b"\n[group.g]\nkernel-args = 'y'\n".to_vec());
    let error = Configuration::read(&files, &settings()).unwrap_err().downcast::<Problems>().unwrap();
    let found: Vec<_> = error.0.iter().map(ToString::to_string).collect();
    assert_eq!(found.len(), 2, "{found:#?}");
    assert!(found[0].starts_with("nodes.toml:6: group.h.lease: "), "{found:#?}");
    assert!(found[1].starts_with("z.toml:3: group.g.kernel-args: cluster.toml:2 sets it"), "{found:#?}");
    files.remove("z.toml");
    files.insert("nodes.toml".into(), b"[node.n]\nmac = '02:00:00:00:00:01'\ngroup = 'g'\n".to_vec());
    assert_eq!(Configuration::read(&files, &settings()).unwrap().kernel_args(Some("n")), "x");
}

#[test]
fn mistakes_in_the_system_have_their_place_and_a_remedy() {
    for (text, place, word) in [
        ("[all]\ntimezone = 'Eu rope'", "2: all.timezone", "timedatectl"),
        ("[all]\nusers.Ann = {}", "2: all.users", "lower-case"),
        ("[all]\nusers.ann = true", "2: all.users.ann", "false to remove an inherited entry"),
        ("[all]\nusers.ann.password-hash = 'secret'", "2: all.users.ann.password-hash", "mkpasswd"),
        ("[all.users.ann]\nuid = 'x'\nkeys = 1", "3: all.users.ann.keys", "unknown field"),
        ("[all.files.'etc/x']\ntext = ''", "1: all.files", "absolute"),
        ("[all.files.'/a/../b']\ntext = ''", "1: all.files", "absolute"),
        ("[all.files.'/proc/x']\ntext = ''", "1: all.files", "kernel"),
        ("[all.files.'/x']\nmode = '999'", "2: all.files.\"/x\".mode", "octal"),
        ("[all.files.'/x']\nmode = 644", "2: all.files.\"/x\".mode", "octal"),
        ("[all.users.ann]\nshell = '/bin/a:b'", "2: all.users.ann.shell", "colon"),
        ("[all.mounts.'/x']\noptions = 'a, b'", "2: all.mounts.\"/x\".options", "one word"),
        ("[all]\nsysctl.vm.swappiness = 1", "2: all.sysctl.vm", "quotes"),
        ("[all]\nfiles.'/etc/passwd'.text = ''", "2: all.files.\"/etc/passwd\"", "`users`"),
        ("[all]\nfiles = {'/a'.text = '', '/a/b'.text = ''}", "2: all.files.\"/a/b\"", "remove one"),
        ("[os.Rocky]", "1: os.Rocky", "lowercase"),
        ("[group.all]", "1: group.all", "all machines"),
        ("[node.n]\nmac = '52:54:00:00:00'", "2: node.n.mac", "has 5 bytes"),
        ("[subnet.'10.77.0.0/22']\ndomain = 'a b'", "2: subnet.\"10.77.0.0/22\".domain", "cluster.example"),
        ("[all.files.'/x']\ntext = ''\nlink = 'x'", "3: all.files.\"/x\".link", "only one"),
        ("[all.files.'/x']\ntemplate = 'none'", "2: all.files.\"/x\".template", "no file `none`"),
        ("[all]\nunits.ssh = 'on'", "2: all.units.ssh", "masked"),
        ("[all]\nsysctl.'../x' = 1", "2: all.sysctl", "vm.swappiness"),
        ("[all]\nsysctl.x = true", "2: all.sysctl.x", "a number or a string"),
        ("[os.debian]\nkernel-args = 'x'", "2: os.debian.kernel-args", "unknown field"),
        ("[node.'n[1-2]']\nmac = '02:00:00:00:00:01'", "2: node.\"n[1-2]\".mac", "each"),
        ("[node.'n[1-2]']\naddress = '10.77.0.5'", "2: node.\"n[1-2]\".address", "2 machines"),
        ("[node.'n[1-2]']\n[node.'n[2-3]']", "2: node.\"n[2-3]\"", "n2 is in"),
        ("all = 3", "1: all", "[all]"),
    ] {
        let error = match Configuration::read(&one_text(text), &settings()) {
            Ok(_) => panic!("accepted: {text}"),
            Err(error) => error.to_string(),
        };
        let found = error
            .lines()
            .any(|line| line.starts_with(&format!("cluster.toml:{place}")) && line.contains(word));
        assert!(found, "{text}\n{error}");
    }
}

#[test]
fn a_template_that_fails_leaves_its_file_out_and_names_the_line() {
    let text = "[all]\nfiles = {'/a' = {template = 'a'}, '/b' = {template = 'b'}, '/c'.text = 'c'}\n[node.n]\nmac = '02:00:00:00:00:01'\n";
    let mut files = one_text(text);
    files.insert("a".into(), b"x\n{{ node.vars.none }}\n".to_vec());
    files.insert("b".into(), b"{% for a in range(9999) %}{% for b in range(9999) %}{% for c in range(9999) %}{% endfor %}{% endfor %}{% endfor %}".to_vec());
    let (system, problems) = system(&files, "n", DEBIAN);
    assert!(system.files["/a"].is_none() && system.files["/b"].is_none() && system.files["/c"].is_some());
    let found: Vec<_> = problems.iter().map(ToString::to_string).collect();
    assert!(found[0].starts_with("a:2: undefined value") && found[1].contains("step limit"), "{found:?}");
}

#[test]
fn each_value_has_its_source_location() {
    let files = cluster();
    let os = system::Os::read(ROCKY);
    assert_eq!(explain::explain(&files, "n33", &os).unwrap(), None);
    let all = explain::explain(&files, "n07", &os).unwrap().unwrap();
    let find = |field: &str| {
        all.iter().find(|known| known.field == field).unwrap_or_else(|| panic!("{field}: {all:#?}"))
    };
    assert_eq!(find("address").value.as_str(), Some("10.77.0.107"));
    let args = find("kernel-args");
    assert_eq!(args.value.as_str(), Some("console=ttyS1 mce=off"));
    let layers: Vec<_> = args.places.iter().map(|place| place.layer.as_str()).collect();
    assert_eq!(layers, ["group.compute", "node.n07"]);
    assert_eq!(find("admin-group").places[0].to_string(), "built in for os.rhel");
    assert!(find("ntp").places[0].to_string().starts_with("cluster.toml:"));
}

#[test]
fn the_explained_fields_of_a_replaced_file_are_those_that_apply() {
    let fields = |below: &str, above: &str| -> Vec<String> {
        let text = format!("all.files.'/a' = {{{below}}}\n[node.n]\nfiles.'/a' = {{{above}}}");
        let values = explain::explain(&one_text(&text), "n", &Default::default()).unwrap().unwrap();
        values
            .iter()
            .filter_map(|value| Some(value.field.strip_prefix("files.\"/a\".")?.to_owned()))
            .collect()
    };
    assert_eq!(fields("encrypted = 'a.age'", "source = 'a'"), ["source"]);
    assert_eq!(fields("text = 'a', mode = '644'", "encrypted = 'a.age'"), ["encrypted"]);
    assert_eq!(fields("text = 'a', mode = '644'", "mode = '640', secret = 'a'"), ["mode", "secret"]);
    assert_eq!(fields("secret = 'a', mode = '640'", "secret = 'b'"), ["mode", "secret"]);
}

#[test]
fn a_comparison_names_the_machines_that_change() {
    let old = cluster();
    let mut new = old.clone();
    let text = String::from_utf8(old["cluster.toml"].clone()).unwrap();
    new.insert("cluster.toml".into(), text.replace("console=ttyS1", "console=ttyS0").into_bytes());
    let read = |files| Configuration::read(files, &settings()).unwrap();
    let difference = compare::compare((&old, &read(&old)), (&new, &read(&new)));
    assert_eq!(difference.fields.len(), 1);
    assert_eq!((difference.machines.len(), difference.reboot.len()), (32, 32));
    let mut new = old.clone();
    new.get_mut("slurm.conf").unwrap().push(b'#');
    let difference = compare::compare((&old, &read(&old)), (&new, &read(&new)));
    assert_eq!((difference.files[0].name.as_str(), difference.reboot.len()), ("slurm.conf", 0));
    assert_eq!(difference.machines.len(), 34);
    let mut new = old.clone();
    new.get_mut("install-driver.sh").unwrap().push(b'#');
    let difference = compare::compare((&old, &read(&old)), (&new, &read(&new)));
    assert_eq!(difference.machines.len(), 32, "the package is installed again");
    let mut new = old.clone();
    let moved = text.replace("10.77.0.21-10.77.0.26", "10.77.0.31-10.77.0.36");
    let moved = moved.replace("what = \"10.77.0.21", "what = \"10.77.0.31");
    new.insert("cluster.toml".into(), moved.into_bytes());
    let difference = compare::compare((&old, &read(&old)), (&new, &read(&new)));
    assert_eq!(difference.machines.len(), 38, "no template names them, so only their clients change too");
    let mut new = old.clone();
    new.insert("cluster.toml".into(), text.replace("lab.example", "other.example").into_bytes());
    let difference = compare::compare((&old, &read(&old)), (&new, &read(&new)));
    assert_eq!((difference.machines.len(), difference.reboot.len()), (40, 0), "all resolve names with it");
    assert_eq!(compare::compare((&old, &read(&old)), (&old, &read(&old))), compare::Difference::default());
}

#[test]
fn the_schema_has_all_fields() {
    let schema: serde_json::Value =
        serde_json::from_str(include_str!("../../cli/config/schema.json")).unwrap();
    let check = |name: &str, fields: &[&[&str]]| {
        let known = schema["definitions"][name]["properties"].as_object().unwrap();
        let known: std::collections::BTreeSet<&str> = known.keys().map(String::as_str).collect();
        assert_eq!(known, fields.iter().flat_map(|fields| fields.iter().copied()).collect(), "{name}");
    };
    let boot = file::fields_of::<file::BootLayer>();
    let system = file::fields_of::<SystemLayer>();
    check("layer", &[boot, system]);
    check("group", &[file::fields_of::<members::Listed>(), boot, system]);
    check("system", &[system]);
    check("node", &[file::fields_of::<file::Identity>(), boot, system]);
    check("subnet", &[file::fields_of::<file::Subnet>()]);
    check("user", &[file::fields_of::<layer::User>()]);
    check("system-group", &[file::fields_of::<layer::Group>()]);
    check("file", &[file::fields_of::<layer::File>()]);
    check("unit", &[file::fields_of::<layer::Unit>()]);
    check("mount", &[file::fields_of::<layer::Mount>()]);
    check("scratch", &[file::fields_of::<layer::scratch::Scratch>()]);
    check("bmc", &[file::fields_of::<bmc::BmcLayer>()]);
    check("package", &[file::fields_of::<layer::Package>()]);
    check("interface", &[file::fields_of::<layer::Interface>()]);
}

#[test]
fn an_operator_learns_what_single_machines_would_refuse() {
    let heads = no_heads();
    let cluster = Configuration::read_for_operator(&cluster(), &settings(), &heads);
    assert_eq!(cluster.unwrap_or_else(|error| panic!("{error}")).len(), 40);
    let check = |text: &str, template: &str| {
        let mut files = one_text(text);
        files.insert("t".into(), template.as_bytes().to_vec());
        match Configuration::read_for_operator(&files, &settings(), &heads) {
            Ok(_) => String::new(),
            Err(error) => error.to_string(),
        }
    };
    for (text, template, words) in [
        ("[all.files.'/x']\ntemplate = 't'\n", "{{ node.vars.role }}", "t:1: undefined value"),
        ("[group.empty.files.'/x']\ntemplate = 't'\n", "\n{% for x in %}", "t:2: syntax error"),
        ("[all.files.'/x']\nmode = '0644'\n", "", "cluster.toml:1: files.\"/x\": it has no content"),
        (
            "[all.files.'/x']\nsource = 'cluster.toml'\n",
            "",
            "cluster.toml:2: files.\"/x\": `cluster.toml` is read as",
        ),
        ("[all]\npackages.x.timeout = 9\n", "", "cluster.toml:2: packages.x: it has no content"),
        (
            "[all.files.'/x']\ntemplate = 't'\n",
            "{% set x = 'x' * 9999 %}{% for a in range(9999) %}{% for b in range(9999) %}{{ x }}{% endfor %}{% endfor %}",
            "t:1: the output exceeds",
        ),
        ("[os.rhel.files.'/x']\ntemplate = 't'\n", "{{ nod.name }}", "t:1: "),
        ("[all.files.'/x']\ntemplate = 't'\n", "{{ groups.none.nodes }}", "t:1: "),
        (
            "[all]\nusers = {ann.uid = 1500, bob.uid = 1500}\n",
            "",
            "cluster.toml:2: users.bob: ann also has the ID 1500",
        ),
        ("[os.debian.files.'/x']\nsecret = 't'\n", "", "os.debian.files.\"/x\".secret: everybody"),
        (
            "[os.debain]\ntimezone = 'Etc/UTC'\n",
            "",
            "cluster.toml:1: os.debain: this distribution is not known",
        ),
        (
            "[all.network.data]\nports = 'pci:0000:01:00.0'\naddress = '10.80.0.7/22'\n\
             [node]\nn1.mac = '02:00:00:00:00:01'\nn2.mac = '02:00:00:00:00:02'\n",
            "",
            "cluster.toml:1: network.data: n1 and n2 have the address 10.80.0.7: give one of them another",
        ),
        (
            "[subnet.'10.88.0.0/24']\npools = '10.88.0.100-10.88.0.200'\n[all.network.data]\non = 'boot'\nvlan = 20\n\
             address = '10.80.0.0/22'\n[node]\na = {mac = '02:00:00:00:00:01', address = '10.77.0.5'}\n\
             b = {mac = '02:00:00:00:00:02', address = '10.88.0.5'}\n",
            "",
            "network.data: a and b have the address 10.80.0.5",
        ),
        (
            "[node.a]\nmac = '02:00:00:00:00:01'\naddress = '10.77.0.10'\n[node.b]\nmac = '02:00:00:00:00:02'\n\
             network.x = {ports = 'pci:0000:01:00.0', address = '10.77.0.10/22'}\n",
            "",
            "network.x: a and b have the address 10.77.0.10",
        ),
    ] {
        let found = check(text, template);
        assert!(found.contains(words), "{text}\n{found}");
    }
    let several = "[os.debain]\n\n[all]\nimage = 'none'\nlease = 1\n";
    assert_eq!(check(several, "").lines().count(), 3, "all mistakes at once: {}", check(several, ""));
    let several = "[all]\ntimezone = 'a b'\nusers = {a.uid = 7, b.uid = 7}\nfiles.'/x'.template = 't'\n\
                   network.v = {on = 'none', vlan = 2}\n";
    let found = check(several, "{{ nod.name }}");
    assert_eq!(found.lines().count(), 4, "an invalid field hides nothing: {found}");
    assert_eq!(check("all.files.'/x'.template = 'none'", "").lines().count(), 1, "each is reported once");
    assert_eq!(check("all.packages.x.timeout = 9\ngroup.gpu.packages.x.run = 't'\n", ""), "");
    let by_dhcp = "all.files.'/x'.template = 't'\nnode.n1.mac = '02:00:00:00:00:01'\n";
    assert_eq!(check(by_dhcp, "{{ node.address }} {{ {'rocky': 'b'}[os.id] }}"), "");
    assert_eq!(check("[os.own]\nadmin-group = 'staff'\n", ""), "");
    // No other machine is answered, so only n1 counts.
    let text = "strangers = 'no'\n[all.files.'/x']\ntemplate = 't'\n[node.n1]\nmac = '02:00:00:00:00:01'\nvars.role = 'a'\n";
    assert_eq!(check(text, "{{ node.vars.role }}{{ {'a': 1} | tojson }}"), "");
}
