//! Builds images from container images: layouts and archives of Debian's tools, and a registry.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::parts::run;
use testkit::this_program;

/// A fabric, and the parts of an image beside its root.
struct Bench {
    dir: tempfile::TempDir,
}

impl Bench {
    fn new() -> Self {
        let bench = Self { dir: tempfile::tempdir().unwrap() };
        testkit::parts::make(bench.dir.path());
        run(&mut bench.bootfabric(&["init"]));
        bench
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn bootfabric(&self, args: &[&str]) -> Command {
        let mut command = Command::new(this_program());
        command.args(args).arg("--json").arg("--fabric").arg(self.path("fabric"));
        command
    }

    fn build(&self, source: &str) -> Command {
        let mut command = self.bootfabric(&["image", "build", source, "--fast", "--name", "test"]);
        command.args(["--modules", "virtio", "--no-root-modules", "--no-shell"]);
        command.arg("--loader").arg(format!("snponly.efi={}", self.path("loader").display()));
        // A small static program.
        command.arg("--kernel").arg(self.path("kernel")).args(["--program", "/bin/busybox"]);
        command
    }

    /// Builds an image from `source`. Returns the id of the root's blob.
    fn built(&self, source: &str) -> String {
        let output = run(self.build(source).arg("--plain-http"));
        let built: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        built["release"]["root"]["blob"].as_str().unwrap().to_owned()
    }

    /// Returns the error for `source`, which must leave no image and no temporary files in the store.
    fn refused(&self, source: &str) -> String {
        let output = self.build(source).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let images = run(&mut self.bootfabric(&["image", "ls"]));
        assert_eq!(String::from_utf8_lossy(&images.stdout).trim(), "[]");
        assert_eq!(fs::read_dir(self.path("fabric/store/builds")).unwrap().count(), 0);
        String::from_utf8(output.stderr).unwrap()
    }

    /// Lists the root `blob` with unsquashfs.
    fn listing(&self, blob: &str) -> String {
        let store = self.path("fabric/store");
        let store =
            fabric::store::Store::open_reader(&store, fabric::store::StoreOptions::default()).unwrap();
        let path = store.blob(&blob.parse().unwrap()).unwrap().path();
        let output = run(Command::new("unsquashfs").args(["-UTC", "-lln"]).arg(path));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Makes a container image of two layers with umoci; the second removes and replaces files.
    fn layout(&self) -> String {
        let layout = self.path("layout");
        let image = format!("{}:test", layout.display());
        let umoci = |args: &[&str]| drop(run(Command::new("umoci").args(args)));
        umoci(&["init", "--layout", layout.to_str().unwrap()]);
        umoci(&["new", "--image", &image]);
        let first = self.path("first");
        let second = self.path("second");
        umoci(&["unpack", "--image", &image, first.to_str().unwrap()]);
        let root = first.join("rootfs");
        for dir in ["sbin", "etc", "old/deep", "usr/lib", "srv"] {
            fs::create_dir_all(root.join(dir)).unwrap();
        }
        for file in ["sbin/init", "etc/kept", "etc/removed", "old/deep/file", "usr/lib/a", "srv/owned"] {
            fs::write(root.join(file), file).unwrap();
        }
        fs::hard_link(root.join("usr/lib/a"), root.join("usr/lib/b")).unwrap();
        std::os::unix::fs::chown(root.join("srv/owned"), Some(1000), Some(50)).unwrap();
        run(Command::new("mknod").arg(root.join("srv/device")).args(["c", "1", "3"]));
        umoci(&["repack", "--image", &image, first.to_str().unwrap()]);

        umoci(&["unpack", "--image", &image, second.to_str().unwrap()]);
        let root = second.join("rootfs");
        fs::remove_file(root.join("etc/removed")).unwrap();
        fs::remove_dir_all(root.join("old")).unwrap();
        fs::write(root.join("old"), "a file now").unwrap();
        fs::write(root.join("usr/lib/a"), "content that only one name has").unwrap();
        umoci(&["repack", "--image", &image, second.to_str().unwrap()]);
        format!("oci:{image}")
    }
}

fn skopeo(from: &str, to: &str, more: &[&str]) {
    run(Command::new("skopeo").args(["--insecure-policy", "copy", "-q"]).args(more).args([from, to]));
}

/// Serves the image layout `layout` as the repository `some/test` of a registry (OCI distribution specification,
/// "Pull").
fn registry(layout: &Path) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let index = fs::read(layout.join("index.json")).unwrap();
    let index: serde_json::Value = serde_json::from_slice(&index).unwrap();
    let manifest = index["manifests"][0]["digest"].as_str().unwrap().to_owned();
    let layout = layout.to_owned();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let layout = layout.clone();
            let manifest = manifest.clone();
            std::thread::spawn(move || answer(&stream, &layout, &manifest));
        }
    });
    port
}

/// Answers one request.
fn answer(mut stream: &TcpStream, layout: &Path, manifest: &str) {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    let request = lines.next().unwrap_or_default();
    lines.take_while(|line| !line.is_empty()).for_each(drop);
    let path = request.split(' ').nth(1).unwrap_or_default();
    let digest = match path.strip_prefix("/v2/some/test/").and_then(|rest| rest.split_once('/')) {
        Some(("manifests", _)) => manifest,
        Some((_, digest)) => digest,
        None => "",
    };
    let found = fs::read(layout.join("blobs").join(digest.replace(':', "/")));
    let (status, content) = match found {
        Ok(content) => ("200 OK", content),
        Err(_) if path == "/v2/" => ("200 OK", Vec::new()),
        Err(_) => ("404 Not Found", Vec::new()),
    };
    let kind = "application/vnd.oci.image.manifest.v1+json";
    let head = format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        content.len()
    );
    // The client may have closed the connection.
    drop(stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(&content)));
}

#[test]
fn all_sources_of_a_container_image_give_the_same_root() {
    // umoci keeps owners and devices only as root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new();
    let layout = bench.layout();
    let root = bench.built(&layout);
    let listing = bench.listing(&root);
    for removed in ["etc/removed", "old/deep", ".wh."] {
        assert!(!listing.contains(removed), "{removed} in {listing}");
    }
    for present in ["etc/kept", "/old\n", "1000/50", "/srv/device"] {
        assert!(listing.contains(present), "{present} not in {listing}");
    }
    let port = registry(&bench.path("layout"));
    assert_eq!(bench.built(&format!("docker://127.0.0.1:{port}/some/test:1")), root);
    for kind in ["oci-archive", "docker-archive"] {
        let archive = format!("{kind}:{}", bench.path(kind).display());
        skopeo(&layout, &format!("{archive}:a:test"), &[]);
        assert_eq!(bench.built(&archive), root, "{kind}");
    }
    // The old command syntax.
    let mut import = bench.bootfabric(&["image", "import", &layout, "--name", "test"]);
    let mut old = bench.bootfabric(&["image", "build", "--fast", "--root", &layout, "--name", "test"]);
    for command in [&mut import, &mut old] {
        let output = command.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("no kernel"), "{output:?}");
    }
}

#[test]
fn unusable_sources_are_refused_and_leave_nothing() {
    // umoci keeps owners and devices only as root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new();
    bench.layout();
    let other = bench.path("arm");
    run(Command::new("cp").arg("-a").arg(bench.path("layout")).arg(&other));
    let image = format!("{}:test", other.display());
    run(Command::new("umoci").args(["config", "--architecture", "arm64", "--image", &image]));
    let arm = bench.refused(&format!("oci:{image}"));
    assert!(arm.contains("no variant for linux/amd64") && arm.contains("linux/arm64"), "{arm}");
    let source = bench.build("htp://x/y").output().unwrap();
    assert!(String::from_utf8_lossy(&source.stderr).contains("is not a source"), "{source:?}");
    let port = registry(&bench.path("layout"));
    let plain = bench.refused(&format!("docker://127.0.0.1:{port}/some/test:1"));
    assert!(plain.contains("`skopeo` failed") && plain.contains("--plain-http"), "{plain}");
    fs::create_dir(bench.path("programs")).unwrap();
    let without = bench.build("docker://127.0.0.1:1/x").env("PATH", bench.path("programs")).output().unwrap();
    assert!(String::from_utf8_lossy(&without.stderr).contains("apt install skopeo"), "{without:?}");
}

/// Names of programs that tools run when they build an image or install a kernel.
const PROGRAMS: [&str; 16] = [
    "bin/bash",
    "bin/kmod",
    "bin/sh",
    "etc/kernel/postinst.d/any",
    "sbin/depmod",
    "sbin/init",
    "sbin/ldconfig",
    "usr/bin/dpkg",
    "usr/bin/env",
    "usr/bin/rpm",
    "usr/bin/ssh-keygen",
    "usr/bin/systemctl",
    "usr/bin/systemd-machine-id-setup",
    "usr/bin/true",
    "usr/sbin/dracut",
    "usr/sbin/update-initramfs",
];

#[test]
fn a_build_runs_no_program_of_a_container_image_or_tar() {
    // umoci keeps owners only as root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new();
    let container = bench.path("container");
    let image = format!("{}:test", bench.path("hostile").display());
    let umoci = |args: &[&str]| drop(run(Command::new("umoci").args(args)));
    umoci(&["init", "--layout", bench.path("hostile").to_str().unwrap()]);
    umoci(&["new", "--image", &image]);
    umoci(&["unpack", "--image", &image, container.to_str().unwrap()]);
    let root = container.join("rootfs");
    // The build finds kernel and modules in the root, as with the image of a whole system.
    run(Command::new("cp").arg("-a").arg(bench.path("kernel/.")).arg(&root));
    // Each program kills its caller. They need only busybox, so that they work in a chroot too.
    let deadly = b"#!/bin/busybox sh\nkill -9 $PPID\n";
    for program in PROGRAMS {
        let path = root.join(program);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, deadly).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    }
    fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    for program in PROGRAMS {
        let mut caller = Command::new("busybox");
        caller.args(["sh", "-c", "chroot \"$1\" \"/$2\"; true", "sh"]).arg(&root).arg(program);
        let status = caller.status().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9), "{program} does no harm");
    }
    umoci(&["repack", "--image", &image, container.to_str().unwrap()]);
    let tar = bench.path("hostile.tar");
    run(Command::new("tar").arg("-cf").arg(&tar).arg("-C").arg(&root).arg("."));
    for source in [format!("oci:{image}"), tar.display().to_string()] {
        let mut build = bench.bootfabric(&["image", "build", &source, "--fast", "--name", "test"]);
        build.arg("--loader").arg(format!("snponly.efi={}", bench.path("loader").display()));
        run(&mut build);
    }
}

#[test]
fn an_image_is_the_same_for_any_user() {
    // Creating devices and switching users requires root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let bench = Bench::new();
    let tree = bench.path("tree");
    for dir in ["sbin", "srv/deep"] {
        fs::create_dir_all(tree.join(dir)).unwrap();
    }
    fs::write(tree.join("sbin/init"), "init").unwrap();
    std::os::unix::fs::chown(tree.join("srv/deep"), Some(1000), Some(50)).unwrap();
    run(Command::new("mknod").arg(tree.join("srv/device")).args(["c", "1", "3"]));
    let tar = bench.path("root.tar");
    run(Command::new("tar").arg("-cf").arg(&tar).arg("-C").arg(&tree).args(["sbin", "srv"]));
    let ours = bench.built(tar.to_str().unwrap());
    assert!(bench.listing(&ours).contains("drwxr-xr-x 0/0"));

    // A program that other users can run, and a directory for them.
    let program = bench.path("bootfabric");
    fs::copy(this_program(), &program).unwrap();
    let home = bench.path("nobody");
    fs::create_dir(&home).unwrap();
    std::os::unix::fs::chown(&home, Some(65534), Some(65534)).unwrap();
    fs::set_permissions(bench.dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let fabric = home.join("fabric");
    let nobody = |args: &[&str]| {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(&program).args(args);
        command.arg("--fabric").arg(&fabric).env("TMPDIR", &home);
        command
    };
    run(&mut nobody(&["init"]));
    let mut import =
        nobody(&["image", "build", tar.to_str().unwrap(), "--fast", "--name", "test", "--version", "1"]);
    import.args(["--modules", "virtio", "--no-root-modules", "--no-shell", "--program", "/bin/busybox"]);
    import.arg("--loader").arg(format!("snponly.efi={}", bench.path("loader").display()));
    let output = run(import.arg("--kernel").arg(bench.path("kernel")).arg("--json"));
    let built: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(built["release"]["root"]["blob"].as_str().unwrap(), ours);
}

#[test]
fn the_records_of_dockers_aufs_driver_stay_out_of_the_root() {
    let bench = Bench::new();
    let image = format!("{}:test", bench.path("layout").display());
    let umoci = |args: &[&str]| drop(run(Command::new("umoci").current_dir(bench.path("")).args(args)));
    let layer = bench.path("layer");
    for file in ["sbin/init", ".wh..wh.aufs", ".wh..wh.plnk/12.34"] {
        fs::create_dir_all(layer.join(file).parent().unwrap()).unwrap();
        fs::write(layer.join(file), "content").unwrap();
    }
    fs::hard_link(layer.join(".wh..wh.plnk/12.34"), layer.join("sbin/linked")).unwrap();
    run(Command::new("tar").current_dir(bench.path("")).args([
        "--sort=name",
        "-C",
        "layer",
        "-cf",
        "layer.tar",
        ".",
    ]));
    umoci(&["init", "--layout", "layout"]);
    umoci(&["new", "--image", &image]);
    umoci(&["raw", "add-layer", "--image", &image, "layer.tar"]);
    let listing = bench.listing(&bench.built(&format!("oci:{image}")));
    let linked = listing.lines().find(|line| line.ends_with("sbin/linked"));
    assert!(!listing.contains(".wh.") && linked.is_some_and(|line| line.contains(" 7 ")), "{listing}");
}
