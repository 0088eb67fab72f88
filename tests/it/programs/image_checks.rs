//! `config check` against a real Debian and a real kernel, with the programs of a machine as judges.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use insta::assert_snapshot;
use serde_json::Value;
use testkit::cluster::assets::{Assets, RootKind};
use testkit::operator::Operator;
use testkit::parts::{self, has};
use testkit::this_program;

use crate::commands::configuration::{CHECK, N1, SET};

fn assets() -> Assets {
    Assets::find(Path::new(this_program())).unwrap()
}

/// Builds an image that no machine boots.
fn build(operator: &Operator, root: &Path, kernel: &Path, options: &str) {
    let options = format!(
        "--kernel {} --name os --modules virtio --fast --no-shell --program /bin/busybox {options}",
        kernel.display()
    );
    operator.done(&format!("image build {} {options}", root.display())).unwrap();
}

/// Writes a small root with these empty files, and returns its directory.
fn small_root(operator: &Operator, files: &str) -> PathBuf {
    operator.write("root/sbin/init", "#!/bin/sh\n");
    files.split_whitespace().for_each(|path| operator.write(&format!("root/{path}"), ""));
    operator.path("root")
}

/// Checks `[all]` with these entries, one on each line. Returns the problems and the notes of each.
fn check_entries<'a>(
    operator: &Operator,
    entries: impl IntoIterator<Item = &'a str>,
) -> Vec<(String, String)> {
    let entries: Vec<&str> = entries.into_iter().collect();
    operator.write("cluster/cluster.toml", format!("[all]\n{}\n", entries.join("\n")));
    let output = operator.run(&format!("{CHECK} --json"));
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    let messages = String::from_utf8_lossy(&output.stderr);
    let problems = json["problems"].as_array().cloned().unwrap_or_default();
    assert_eq!(output.status.success(), problems.is_empty());
    assert!(problems.iter().all(|problem| problem["line"] != 1), "{messages}");
    let of_line = |line: usize| {
        let problems = problems.iter().filter(|problem| problem["line"] == line);
        let notes = messages.lines().filter(|note| note.starts_with(&format!("note: cluster.toml:{line}: ")));
        (problems.map(|problem| problem["why"].as_str().unwrap()).collect(), notes.collect())
    };
    (2..entries.len() + 2).map(of_line).collect()
}

/// Asserts the result of each entry: nothing, `note: WORDS`, or the words of a problem.
#[track_caller]
fn expect(operator: &Operator, cases: &[(&str, &str)]) {
    for ((entry, words), (problem, note)) in
        cases.iter().zip(check_entries(operator, cases.iter().map(|case| case.0)))
    {
        let is_right = match words.strip_prefix("note: ") {
            Some(words) => problem.is_empty() && note.contains(words),
            None if words.is_empty() => problem.is_empty() && note.is_empty(),
            None => problem.contains(words),
        };
        assert!(is_right, "{entry}: expected `{words}`, found `{problem}` and `{note}`");
    }
}

#[test]
fn a_module_passes_if_modprobe_finds_it() {
    let operator = Operator::with_fabric("");
    let kernel = assets().kernel().unwrap();
    let root = small_root(&operator, "sbin/modprobe");
    operator.write(
        "root/etc/modprobe.d/site.conf",
        "alias site-* dummy\nalias gone nothing\ninstall own /bin/true\n",
    );
    build(&operator, &root, &kernel, "");
    let version = std::fs::read_dir(kernel.join("lib/modules")).unwrap().next().unwrap().unwrap().file_name();
    let names = "dummy dumy Dummy br-netfilter br_netfilter nvme-core nvme_core ext4 ext3 fs-xfs fs_nfs4 fs-zfs crc32c \
                 rtnl-link-bond nvidia modules kernel site-a gone own net-pf-10 nf";
    let names: Vec<&str> = names.split_whitespace().collect();
    let entries: Vec<String> = names.iter().map(|name| format!("modules.{name} = true")).collect();
    let mut verdicts = BTreeSet::new();
    for (name, (problem, note)) in
        names.iter().zip(check_entries(&operator, entries.iter().map(String::as_str)))
    {
        let mut modprobe = operator.tool("/sbin/modprobe");
        modprobe
            .args(["--show-depends", "-C", "root/etc/modprobe.d", "-d"])
            .arg(&kernel)
            .arg("-S")
            .arg(&version);
        let theirs = modprobe.arg(name).output().unwrap();
        let is_found = theirs.status.success() && !theirs.stdout.is_empty();
        assert_eq!((problem.is_empty(), note.as_str()), (is_found, ""), "{name}: {problem}\n{theirs:?}");
        verdicts.insert(is_found);
    }
    assert_eq!(verdicts.len(), 2);
}

#[test]
fn settings_of_the_image_that_defeat_an_entry_are_noted() {
    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOLntIp2qDLcHQtpmvTQRpngYe6x/cA4Vz7evDPiKR+r";
    let operator = Operator::with_fabric("");
    let root =
        small_root(&operator, "usr/sbin/sshd usr/bin/sudo usr/bin/cloud-init etc/cloud/cloud-init.disabled");
    operator.write("root/etc/os-release", "ID=Arch\n");
    operator.write("root/etc/passwd", "root:x:0:0::/root:/bin/sh\nold:$6$a$b:5:5::/:/bin/sh\n");
    operator.write("root/etc/group", "root:x:0:\nwheel:x:10:\n");
    operator.write("root/etc/sudoers", "# %wheel ALL=(ALL:ALL) ALL\n");
    operator.write(
        "root/etc/ssh/sshd_config",
        "Include sshd_config.d/*\nPermitRootLogin no\nAllowUsers root a*@10.*\nAllowUsers cy\nAllowGroups wheel\n\
         Match User git\nPubkeyAuthentication no\n",
    );
    operator.write("cluster/seed", "#cloud-config\n{}\n");
    build(&operator, &root, &assets().kernel().unwrap(), "");
    expect(
        &operator,
        &[
            (&format!("users.root.ssh-keys = '{KEY}'"), "note: PermitRootLogin"),
            (&format!("users.ann = {{groups = 'wheel', ssh-keys = '{KEY}'}}"), ""),
            (&format!("users.bob.ssh-keys = '{KEY}'"), "note: AllowUsers"),
            (&format!("users.cy.ssh-keys = '{KEY}'"), "note: AllowGroups"),
            ("users.old.admin = true", "note: no rule of sudo names the group wheel"),
            ("user-data = 'seed'", "note: cloud-init does not run"),
            ("files.'/etc/sssd/sssd.conf'.text = ''", "note: sssd refuses"),
            ("files.'/etc/sssd/conf.d/a.conf' = {text = '', mode = '0600'}", ""),
            ("files.'/etc/bootfabric/health.d/a' = {text = '', mode = '0755'}", "note: always passes"),
            ("files.'/etc/bootfabric/health.d/limits.conf'.text = ''", ""),
        ],
    );
}

#[test]
fn entries_that_stop_the_boot_are_faults() {
    let operator = Operator::with_fabric("");
    build(&operator, &small_root(&operator, "usr/lib/systemd/systemd"), &assets().kernel().unwrap(), "");
    expect(
        &operator,
        &[
            ("kernel-args = 'quiet rdinit=/nope'", "replaces the first stage"),
            ("files.'/sbin/init'.text = 'hello'", "/sbin/init cannot run"),
            ("units.'multi-user.target' = 'masked'", "multi-user.target is masked"),
            ("units.'sleep.target' = 'masked'", ""),
        ],
    );
}

#[test]
fn containers_of_the_image_that_stay_on_the_root_get_a_note() {
    let operator = Operator::with_fabric("");
    let root = small_root(
        &operator,
        "usr/lib/systemd/systemd usr/bin/dockerd usr/bin/containerd var/lib/docker/overlay2/1/diff/a \
         var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db",
    );
    std::fs::remove_file(root.join("sbin/init")).unwrap();
    build(&operator, &root, &assets().kernel().unwrap(), "");
    operator.write("cluster/cluster.toml", "[all]\nimage = 'os'\n");
    let messages = String::from_utf8(operator.run(CHECK).stderr).unwrap();
    has(&messages, &["/var/lib/docker stays on the root"]);
    assert!(!messages.contains("containerd"), "{messages}");
}

#[test]
fn entries_are_checked_against_a_small_debian() {
    let operator = Operator::with_fabric("");
    let assets = assets();
    build(&operator, &assets.root(RootKind::Debian).unwrap(), &assets.kernel().unwrap(), "");
    expect(
        &operator,
        &[
            (
                "mounts.'/a' = {what = '10.77.0.21:/a', type = 'nfs'}",
                "no mount.nfs: add the package nfs-common",
            ),
            ("mounts.'/b'.what = 'nas:/b'", "no mount.nfs"),
            ("mounts.'/c' = {what = '//nas/c', type = 'cifs'}", "cifs-utils"),
            ("mounts.'/d' = {what = '//10.77.0.21/d', type = 'cifs', options = 'guest'}", "note: cifs-utils"),
            ("mounts.'/e' = {what = 'a@b:/e', type = 'fuse.sshfs'}", "no mount.fuse"),
            ("mounts.'/f' = {what = 'LABEL=f', type = 'xsf'}", "correct `type`"),
            ("mounts.'/g' = {what = 'LABEL=g', type = 'xfs'}", ""),
            ("mounts.'/h' = {what = 'LABEL=h', type = 'ext3'}", ""),
            ("mounts.'/i' = {what = 'none', type = 'hugetlbfs'}", ""),
            ("mounts.'/j' = {what = '/g/j', type = 'none', options = 'bind'}", ""),
            ("mounts.'/tmp' = {what = 'tmpfs', type = 'tmpfs'}", ""),
            ("mounts.'/usr/local'.what = 'LABEL=local'", ""),
            ("mounts.'/usr/share'.what = 'LABEL=share'", "it hides /usr/share/"),
            ("mounts.'/var/log' = {what = 'tmpfs', type = 'tmpfs'}", "note: it hides /var/log/"),
            ("scratch.a = {disks = 'nvme', count = 1, mount = '/opt'}", ""),
            ("swap.'/swapfile' = true", "note: no such file"),
            ("swap.'/g/swapfile' = true", ""),
            ("modules.nvme_core = 'io_timeout=5'", "write nvme_core.io_timeout=5 in kernel-args"),
            ("modules.nvme = 'poll_queues=2'", ""),
            ("kernel-args = 'nvme.poll-queues=2 init=/sbin/openrc-init'", "no /sbin/openrc-init"),
            ("users.ann.shell = '/bin/zsh'", "there is no /bin/zsh"),
            ("users.bob.shell = '/bin/bash'", ""),
            ("users.eve.shell = '/g/bin/fish'", ""),
            ("network.b = {ports = 'boot', bond = '802.3ad'}", ""),
            ("network.v = {on = 'b', vlan = 2, address = 'dhcp'}", ""),
            ("syslog = 'tcp:10.77.0.5:514'", ""),
            (
                "units.a.text = \"[Service]\\nExecStart=/bin/true\\nUser=slurm\"",
                "note: slurm is not in /etc/passwd",
            ),
            ("units.b.text = \"[Service]\\nExecStart=/bin/true\\nUser=ann\"", ""),
            ("units.c.text = \"[Service]\\nExecStart=/usr/sbin/slurmd\"", "no /usr/sbin/slurmd"),
        ],
    );
    has(&String::from_utf8_lossy(&operator.run(SET).stderr), &["Warning: ", "mount.nfs"]);
    operator.done("inventory").unwrap();

    // Files and packages of the configuration may add what is missing.
    operator.write("cluster/install.sh", "#!/bin/sh\n");
    expect(
        &operator,
        &[
            ("packages.a.run = 'install.sh'", ""),
            ("modules.nvidia = true", "note: no module nvidia"),
            ("mounts.'/a' = {what = 'nas:/a', type = 'glusterfs'}", "note: no mount.glusterfs"),
            ("mounts.'/b' = {what = 'nas:/b', type = 'nfs'}", ""),
            ("files.'/sbin/mount.nfs'.text = ''", ""),
            ("modules.fast = true", ""),
            ("files.'/etc/modprobe.d/a.conf'.text = 'alias fast dummy'", ""),
        ],
    );
}

#[test]
fn a_small_root_is_told_what_it_lacks() {
    let operator = Operator::with_fabric("");
    parts::make(&operator.path("parts"));
    let modules = format!("lib/modules/{}", parts::KERNEL);
    let root = small_root(
        &operator,
        &format!(
            "bin/mount bin/tar sbin/mkfs.ext4 opt/mpi/bin/mpirun srv/.keep data {modules}/ext4.ko lib/modules/5.0/nvidia.ko \
         lib/modules/5.0/drbd.ko {modules}/weak-updates/.keep"
        ),
    );
    let link = operator.path(&format!("root/{modules}/weak-updates/drbd.ko"));
    std::os::unix::fs::symlink("/lib/modules/5.0/drbd.ko", link).unwrap();
    operator.write(&format!("root/{modules}/modules.dep"), "ext4.ko:\n");
    operator.write(&format!("root/{modules}/modules.builtin"), "kernel/drivers/md/dm-mod.ko\n");
    build(&operator, &root, &operator.path("parts/kernel"), "--no-root-modules");
    operator.shell("tar --zstd -cf tools parts/loader");
    operator.write("cluster/tools.tar.zst", std::fs::read(operator.path("tools")).unwrap());
    expect(
        &operator,
        &[
            ("scratch.a = {disks = 'serial:1', mount = '/opt'}", "it hides /opt/mpi/bin/mpirun"),
            ("scratch.b = {disks = 'serial:2', mount = '/srv', keep = false}", ""),
            ("scratch.c = {disks = 'serial:3', mount = '/data'}", "/data is a file"),
            ("scratch.d = {disks = 'serial:4', mount = '/d', keep = true}", "no e2fsck"),
            ("scratch.e = {disks = 'nvme', mount = '/e'}", "no dmsetup"),
            ("scratch.f = {disks = 'serial:5', mount = '/f', type = 'xfs'}", "no mkfs.xfs"),
            ("scratch.g = {disks = 'serial:6', mount = '/g', type = 'xfs'}", "no module xfs"),
            ("modules.nvidia = true", "not for 5.0"),
            ("modules.drbd = true", "note: no modprobe"),
            ("modules.virtio-net = true", "note: no modprobe"),
            ("modules.loop = true", ""),
            ("network.b = {ports = 'boot', bond = '802.3ad'}", "no module bonding"),
            ("network.v = {on = 'b', vlan = 2}", "no module 8021q"),
            ("network.w = {ports = 'v', bridge = true}", "no module bridge"),
            ("network.x = {ports = 'pci:0000:3b:00.1', address = 'dhcp'}", "systemd-networkd"),
            ("syslog = 'tcp:10.77.0.5:514'", "no journalctl"),
            ("users.ann = {}", "note: no /etc/passwd"),
        ],
    );
    expect(&operator, &[("packages.a.unpack = 'tools.tar.zst'", "no zstd")]);
}

#[test]
fn a_command_of_a_unit_is_reported_if_systemd_cannot_find_it() {
    let operator = Operator::with_fabric("");
    parts::make(&operator.path("parts"));
    let root = small_root(&operator, "usr/lib/systemd/systemd");
    operator.write("root/usr/bin/true", "");
    build(&operator, &root, &operator.path("parts/kernel"), "");
    let commands =
        ["/usr/bin/true", "true a", "/no/such a", "-/no/such", "+/no/such", "no-such", "@/usr/bin/true b"];
    let text = |command| format!("[Service]\nExecStart={command}\n");
    let entries: Vec<String> = commands
        .iter()
        .enumerate()
        .map(|(n, command)| format!("units.u{n}.text = {:?}", text(command)))
        .collect();
    for (command, (problem, _)) in
        commands.iter().zip(check_entries(&operator, entries.iter().map(String::as_str)))
    {
        operator.write("a.service", text(command));
        let mut verify = operator.tool("systemd-analyze");
        let theirs = verify.args(["verify", "--man=no", "--generators=no", "./a.service"]).output().unwrap();
        let is_missing = String::from_utf8_lossy(&theirs.stderr).contains("is not executable");
        assert_eq!(!problem.is_empty(), is_missing, "{command}: {problem}\n{theirs:?}");
    }
}

#[test]
fn systemd_sysctl_sets_the_parameter_of_a_vlan_only_under_the_name_that_the_check_gives() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = Operator::with_fabric("");
    let is_set = |name: &str| {
        operator.write("a.conf", format!("{name} = 7\n"));
        let script = "ip link add bond0.20 type veth peer name other && /lib/systemd/systemd-sysctl $PWD/a.conf \
                      && cat /proc/sys/net/ipv4/conf/bond0.20/tag";
        operator.shell(&format!("unshare --net sh -c '{script}'")) == "7\n"
    };
    for wrong in ["net.ipv4.conf.bond0.20.tag", "net/ipv4/conf/bond0/20/tag"] {
        let (problem, _) = check_entries(&operator, [&*format!("sysctl.'{wrong}' = 7")]).remove(0);
        let right = problem.split('"').nth(1).expect(&problem);
        assert_eq!((is_set(wrong), is_set(right)), (false, true), "{problem}");
        expect(&operator, &[(&format!("sysctl.'{right}' = 7"), "")]);
    }
}

#[test]
fn kernel_arguments_that_would_hide_the_fabric_s_own_are_reported_wherever_they_are_written() {
    let operator = Operator::with_fabric("");
    for (wrong, words) in [("quiet -- single", "`--` would hide"), ("acpi_osi=\"Windows 2020", "close it")] {
        operator
            .write("cluster/cluster.toml", format!("all.kernel-args = 'a'\n{N1}kernel-args = '{wrong}'\n"));
        has(&operator.refused(CHECK).unwrap(), &["cluster.toml:4: node.n1.kernel-args", words]);
        has(&operator.refused(SET).unwrap(), &[words]);
        for command in ["image build root", "image set os", "image install os"] {
            let output = operator.run(&format!("{command} --cmdline '{wrong}'"));
            has(&parts::refused(&output), &[words]);
        }
    }
    let uki = "image uki --kernel k --initrd i -o o --cmdline 'a=\"b'";
    has(&operator.refused(uki).unwrap(), &["close it"]);

    // The second machine differs from the first only in its arguments.
    let n2 = "[node.n2]\nmac = '52:54:00:00:00:02'\nkernel-args = 'modprobe.blacklist=igb'";
    operator.write("cluster/cluster.toml", format!("all.modules.igb = true\n{N1}{n2}"));
    has(&operator.refused(CHECK).unwrap(), &["kernel-args blacklists", "(for n2)"]);
}

#[test]
fn keep_identity_must_be_in_a_signed_image() {
    let operator = Operator::with_fabric("--private");
    let kernel = assets().kernel().unwrap();
    let text = "group.luks.kernel-args = 'bootfabric.keep-identity=never'\n";
    operator.write("cluster/cluster.toml", format!("{text}{N1}group = 'luks'\nkernel-args = 'quiet'\n"));
    let root = small_root(&operator, "");
    build(&operator, &root, &kernel, "--no-root-modules");
    operator.done(CHECK).unwrap();
    operator.done("secure-boot init").unwrap();
    let use_new_version = |arguments: &str, version: &str| {
        operator.done(&format!("image set os --cmdline {arguments}")).unwrap();
        operator.done(&format!("image release {version}")).unwrap();
    };
    use_new_version("quiet", "os@2");
    has(
        &operator.refused(CHECK).unwrap(),
        &["cluster.toml:1: kernel-args", "too late", "--cmdline", "(for n1)"],
    );
    use_new_version("bootfabric.keep-identity=never", "os@3");
    operator.done(CHECK).unwrap();
    operator.done("member keep-identity always").unwrap();
    has(&operator.refused(CHECK).unwrap(), &["member keep-identity auto"]);
}

#[test]
fn entries_are_checked_against_the_image() {
    let operator = Operator::with_fabric("");
    parts::make(&operator.path("parts"));
    for (path, text) in [
        ("sbin/init", "#!/bin/sh\n"),
        ("usr/bin/dash", ""),
        ("usr/lib/os-release", "ID=rocky\nID_LIKE=rhel\nVERSION_ID=9\n"),
        ("usr/lib/systemd/systemd", ""),
        ("usr/lib/systemd/system/slurmd.service", "[Install]\nWantedBy=multi-user.target\n"),
        ("usr/share/zoneinfo/Europe/Berlin", ""),
        ("usr/lib/modules/6.0/modules.builtin", "kernel/drivers/infiniband/core/ib_core.ko\n"),
        ("etc/passwd", "root:x:0:0:root:/root:/bin/sh\n"),
        ("etc/shadow", "root:*:19000:0:99999:7:::\n"),
        ("etc/group", "root:x:0:\nwheel:x:10:\nvideo:x:39:\n"),
    ] {
        operator.write(&format!("parts/root/{path}"), text);
    }
    for (target, link) in [("usr/bin", "bin"), ("/usr/bin/dash", "usr/bin/sh")] {
        std::os::unix::fs::symlink(target, operator.path("parts/root").join(link)).unwrap();
    }
    let build = "image build parts/root --name el --kernel parts/kernel --loader snponly.efi=parts/loader \
                 --modules virtio --no-shell --program /bin/busybox";
    operator.done(build).unwrap();
    let good = "[all]\ntimezone = 'Europe/Berlin'\nusers.ann = { groups = 'video', admin = false }\n\
                units.slurmd = 'enabled'\nfiles.'/etc/a' = { template = 't', restart = 'slurmd', owner = 'ann' }\n\
                packages.a.run = 'sh'\nfiles.'/etc/sudoers.d/ann'.text = \"ann ALL=(ALL) ALL\\n\"\n";
    for (name, text) in [
        ("nodes.toml", N1),
        ("t", "{{ {'rocky': 1}[os.id] }}"),
        ("for-debian", "{{ {'debian': 1}[os.id] }}"),
        ("sh", "#!/bin/sh\n"),
        ("python", "#!/usr/bin/python3\n"),
        ("bare", "echo\n"),
        ("cluster.toml", good),
    ] {
        operator.write(&format!("cluster/{name}"), text);
    }
    operator.done(CHECK).unwrap();
    // A package may install what is missing.
    let doubtful =
        good.replace("admin = false", "admin = true").replace("restart = 'slurmd'", "restart = 'slrumd'");
    operator.write("cluster/cluster.toml", &doubtful);
    let mut shown = operator.transcript(CHECK);
    operator.write("cluster/cluster.toml", doubtful.replace("packages.a.run = 'sh'", ""));
    shown += &operator.transcript(CHECK);
    for (right, wrong) in [
        ("Berlin", "Bern"),
        ("'video'", "'vidoe'"),
        ("groups = 'video'", "group = 'vidoe'"),
        ("packages.a.run = 'sh'", "network.ib = {ports = 'pci:0000:5e:00.0', mode = 'connected'}"),
        ("units.slurmd", "units.slurm"),
        ("owner = 'ann'", "owner = 'anne'"),
        ("'t'", "'for-debian'"),
        ("'sh'", "'python'"),
        ("'sh'", "'bare'"),
        ("d/ann'", "d/ann.conf'"),
    ] {
        operator.write("cluster/cluster.toml", good.replace(right, wrong));
        shown += &format!("# {wrong}\n{}", operator.transcript(CHECK));
        // Only what another image could cure is signed.
        let signed = operator.done(SET).unwrap_or_else(|_| "not signed\n".to_owned());
        shown += &format!("{signed}\n");
    }
    assert_snapshot!(shown);
    // The rest of this message depends on the version of visudo.
    operator.write("cluster/cluster.toml", good.replace("ALL=(ALL)", "ALL (ALL)"));
    has(&operator.refused(CHECK).unwrap(), &["cluster.toml:7: ", "visudo refuses it: line 1"]);
    has(&operator.refused(SET).unwrap(), &["cluster.toml:7: ", "visudo refuses it: line 1"]);

    operator.write("parts/root/usr/lib/modules/6.0/updates/ofed/ib_ipoib.ko.xz", "");
    operator.done(&format!("{build} --version ofed")).unwrap();
    let infiniband =
        "all.image = 'el@ofed'\nall.network.ib = {ports = 'pci:0000:5e:00.0', mode = 'connected'}";
    operator.write("cluster/cluster.toml", infiniband);
    operator.done(CHECK).unwrap();
}
