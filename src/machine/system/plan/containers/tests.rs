use std::fs;
use std::os::unix::fs::MetadataExt;

use linux::root_dir::RootDir;
use model::paths::CONTAINERS;
use tempfile::TempDir;

use crate::container_stores::prepare;
use crate::system::plan::plan;
use crate::system::tests::system;
use crate::system::{Backup, Options, Root, apply_with};

const DOCKERD: (&str, &str) = ("usr/bin/dockerd", "");
const MOVED: (&str, &str) = ("etc/docker/daemon.json", r#"{"data-root": "/srv/docker/"}"#);

/// Makes an image with systemd and these files. A text that begins with `->` makes a link.
fn image(files: &[(&str, &str)]) -> (TempDir, Root) {
    let image = TempDir::new().unwrap();
    let directory = RootDir::open(image.path()).unwrap();
    let base = [
        ("etc/passwd", "root:x:0:0::/:/bin/sh\n"),
        ("etc/group", "root:x:0:\n"),
        ("usr/lib/systemd/systemd", ""),
    ];
    for (path, text) in base.iter().chain(files) {
        match text.strip_prefix("->") {
            Some(target) => directory.symlink(target, format!("/{path}")).unwrap(),
            None => directory.write(format!("/{path}"), text.as_bytes(), 0o640).unwrap(),
        }
    }
    let root = Root::with_own_run(image.path()).unwrap();
    (image, root)
}

/// Applies a configuration, and returns the names of the enabled mount units.
fn mounts_in(root: &Root, text: &str) -> String {
    apply_with(&system(text), root, &Options::default()).unwrap();
    let names = root.run.names("/run/systemd/system/local-fs.target.wants").unwrap();
    names.iter().filter_map(|name| name.to_str()?.strip_suffix(".mount")).collect::<Vec<_>>().join(" ")
}

fn mounts(files: &[(&str, &str)], text: &str) -> String {
    let (_image, root) = image(files);
    mounts_in(&root, text)
}

#[test]
fn the_store_of_each_runtime_follows_its_settings() {
    let k3s = "a-agent-containerd var-lib-rancher-k3s-agent-containerd";
    let rke2 = k3s.replace("k3s", "rke2");
    for (program, path, text, expected) in [
        ("dockerd", MOVED.0, MOVED.1, "srv-docker var-lib-docker"),
        ("dockerd", MOVED.0, "{", "var-lib-docker"),
        ("dockerd", MOVED.0, r#"{"data-root": "/a/.."}"#, "var-lib-docker"),
        ("dockerd", "var/lib/docker", "->../../a", "a"),
        ("dockerd", "var/lib/docker", "->docker", ""),
        (
            "dockerd",
            "etc/systemd/system/docker.service",
            "ExecStart=d --data-root=/a\n# --data-root /b",
            "a var-lib-docker",
        ),
        ("containerd", "etc/containerd/config.toml", "root = '/a'\n[b]\nroot = '/b'", "a var-lib-containerd"),
        ("podman", "etc/containers/storage.conf", "[storage]\ngraphroot = '/a'", "a var-lib-containers"),
        (
            "podman",
            "etc/containers/storage.conf",
            "storage.graphroot = '/var/lib/containers/storage'",
            "var-lib-containers",
        ),
        ("k3s", "etc/rancher/k3s/config.yaml", "token: t\ndata-dir: \"/a\" # moved", k3s),
        ("k3s", "etc/systemd/system/k3s.service", "ExecStart=k3s \\\n\t'--data-dir' \\\n\t'/a' \\\n", k3s),
        ("rke2", "etc/rancher/rke2/config.yaml.d/50.yaml", r#"{"data-dir": "/a"}"#, &rke2),
    ] {
        assert_eq!(
            mounts(&[(&format!("usr/local/bin/{program}"), ""), (path, text)], ""),
            expected,
            "{text}"
        );
    }
    let configured = format!("all.files.'/{}'.text = '{}'", MOVED.0, MOVED.1);
    assert_eq!(mounts(&[DOCKERD, ("srv", "->var/srv")], &configured), "var-lib-docker var-srv-docker");
}

#[test]
fn a_store_in_memory_hides_no_disk_and_no_container() {
    for file in [
        ("etc/fstab", "/dev/b /srv/ ext4\n"),
        ("etc/systemd/system/srv.mount", "[Mount]"),
        ("etc/systemd/system/srv-docker.mount", "->/dev/null"),
        ("run/bootfabric/lower/image/srv/docker/overlay2/1/diff/bin/sh", ""),
        // A machine that 0.6.0 has booted.
        ("run/bootfabric/lower/srv/docker/overlay2/1/diff/bin/sh", ""),
    ] {
        assert_eq!(mounts(&[DOCKERD, MOVED, file], ""), "var-lib-docker", "{file:?}");
    }
    assert_eq!(
        mounts(&[DOCKERD, MOVED], "all.scratch.a = {disks = 'nvme', mount = '/srv'}"),
        "var-lib-docker"
    );
}

#[test]
fn a_store_begins_with_the_files_of_a_runtime_that_has_run_once() {
    let lower = ("run/bootfabric/lower/image/var/lib/docker/volumes/metadata.db", "old");
    let (image, root) = image(&[DOCKERD, MOVED, lower, ("var/lib/docker/volumes/metadata.db", "old")]);
    root.run
        .create_dir_all("/run/bootfabric/lower/image/var/lib/docker/buildkit/content/blobs/sha256")
        .unwrap();
    assert_eq!(mounts_in(&root, "all.files.'/var/lib/docker/a'.link = 'b'"), "srv-docker var-lib-docker");
    for _ in 0..2 {
        assert!(prepare(image.path(), image.path()).is_empty());
    }
    let upper = image.path().join(CONTAINERS.trim_start_matches('/'));
    let copy = upper.join("var/lib/docker/volumes/metadata.db");
    assert_eq!(fs::read_to_string(&copy).unwrap(), "old");
    assert_eq!(fs::metadata(copy).unwrap().mode() & 0o777, 0o640);
    assert!(upper.join("var/lib/docker/a").is_symlink());
    assert!(upper.join("srv/docker").is_dir() && image.path().join("srv/docker").is_dir());
}

#[test]
fn a_package_brings_stores_only_at_boot() {
    let package = "all.packages.a.container = 'a'";
    let (image, booting) = image(&[]);
    let running = Root { mounted: ["/".to_owned()].into(), ..Root::with_own_run(image.path()).unwrap() };
    assert_eq!(mounts_in(&running, package), "");
    let all = mounts_in(&booting, package);
    assert!(all.contains("k3s") && all.contains("docker"), "{all}");
    assert_eq!(mounts_in(&running, package), all);
}

#[test]
fn a_disk_for_only_a_part_of_the_containers_gets_a_warning() {
    let (_image, root) = image(&[DOCKERD, ("usr/bin/containerd", ""), ("usr/bin/podman", "")]);
    let warnings = |directories: &str| {
        let system = system(&format!("all.scratch.a = {{disks = 'nvme', directories = [{directories}]}}"));
        plan(&system, &root, &Backup::default()).stores.warnings.concat()
    };
    assert!(warnings("'/var/lib/docker'").starts_with("Docker 29"));
    assert!(warnings("'/var/lib/docker/volumes'").contains("put all of /var/lib/docker on"));
    assert_eq!(warnings("'/var/lib/docker', '/var/lib/containerd', '/var/lib/containers/storage'"), "");
}

#[test]
fn k3s_gets_a_warning_unless_its_password_survives_a_reboot() {
    let (_image, root) = image(&[("usr/local/bin/k3s", "")]);
    for (text, is_lost) in [
        ("", true),
        ("all.scratch.a = {disks = 'nvme', directories = '/etc/rancher/node'}", true),
        ("all.scratch.a = {disks = 'nvme', directories = '/etc/rancher/node', keep = true}", false),
        ("all.files.'/etc/rancher/node/password'.text = 'x'", false),
    ] {
        let warnings = plan(&system(text), &root, &Backup::default()).stores.warnings.concat();
        assert_eq!(warnings.contains("cannot rejoin"), is_lost, "{text}: {warnings}");
    }
}

/// enroot reads a key and a value from each line, and lets bash expand the value.
#[test]
fn enroot_gets_a_directory_that_takes_whiteouts_unless_it_has_one() {
    const SCRIPT: &str = r#"settings=$0/etc/enroot/enroot.conf; mount -t tmpfs none /dev/shm; mount -t tmpfs none "$0/usr"
        cd "$0/usr"; mkdir lower upper work overlay plain
        mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none overlay
        bash -n "$settings"; read -r key value < <(grep ^ENROOT_TEMP_PATH "$settings")
        for TMPDIR in overlay plain; do path=$(eval echo "$value"); mknod "$path/whiteout" c 0 0; echo "$path"; done
        ! mknod overlay/whiteout c 0 0"#;
    let settings = ("etc/enroot/enroot.conf", "#ENROOT_TEMP_PATH ${TMPDIR:-/tmp}");
    let (own, root) =
        image(&[settings, ("etc/enroot/enroot.conf.d/site.conf", "ENROOT_TEMP_PATH /scratch\n")]);
    mounts_in(&root, "");
    assert_eq!(fs::read_to_string(own.path().join(settings.0)).unwrap(), settings.1);

    let (image, root) = image(&[settings]);
    (0..2).for_each(|_| drop(mounts_in(&root, "")));
    assert_eq!(
        fs::read_to_string(image.path().join(settings.0)).unwrap().matches("\nENROOT_TEMP").count(),
        1
    );
    if netlab::ready_or_skip().unwrap() {
        let mut bash = std::process::Command::new("unshare");
        let output = bash.args(["--mount", "bash", "-ec", SCRIPT]).arg(image.path()).output().unwrap();
        assert!(output.status.success() && output.stdout == b"/dev/shm\nplain\n", "{output:?}");
    }
}
