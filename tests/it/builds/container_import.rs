//! Builds images from container images: layouts and archives of Debian's tools, and a registry.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use testkit::operator::Operator;
use testkit::parts::{self, User, done, has, json_of, refused};

use super::{leftovers, listing, with_parts};

/// Returns the command that builds an image from `source`, with a small static program.
fn build(source: &str) -> String {
    format!(
        "image build {source} --fast --name test --modules virtio --no-root-modules --no-shell \
         --loader snponly.efi=loader --kernel kernel --program /bin/busybox"
    )
}

/// Builds an image from `source`, and returns the command's JSON.
fn built(operator: &Operator, source: &str) -> Value {
    operator.done_json(&format!("{} --plain-http", build(source))).unwrap()
}

/// Returns the error for `source`, which must leave no image and no temporary files in the store.
fn error_of(operator: &Operator, source: &str) -> String {
    let error = operator.refused(&build(source)).unwrap();
    assert_eq!((operator.done_json("image ls").unwrap(), leftovers(operator)), (json!([]), 0));
    error
}

/// Makes the container image `oci:layout:test` of two layers. The second removes and replaces files.
const LAYOUT: &str = "umoci init --layout layout; umoci new --image layout:test
umoci unpack --image layout:test first; cd first/rootfs; mkdir -p sbin etc old/deep usr/lib srv
for file in sbin/init etc/kept etc/removed old/deep/file usr/lib/a srv/owned; do printf $file >$file; done
ln usr/lib/a usr/lib/b; chown 1000:50 srv/owned; mknod srv/device c 1 3
cd ../..; umoci repack --image layout:test first
umoci unpack --image layout:test second; cd second/rootfs; rm -r etc/removed old
printf 'a file now' >old; printf 'content that only one name has' >usr/lib/a
cd ../..; umoci repack --image layout:test second";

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
    let operator = with_parts();
    operator.shell(LAYOUT);
    let first = built(&operator, "oci:layout:test");
    let listing = listing(&operator, &first);
    for removed in ["etc/removed", "old/deep", ".wh."] {
        assert!(!listing.contains(removed), "{removed} in {listing}");
    }
    has(&listing, &["etc/kept", "/old\n", "1000/50", "/srv/device"]);
    let port = registry(&operator.path("layout"));
    for kind in ["oci-archive", "docker-archive"] {
        operator.shell(&format!("skopeo --insecure-policy copy -q oci:layout:test {kind}:{kind}:a:test"));
    }
    for source in [
        &format!("docker://127.0.0.1:{port}/some/test:1"),
        "oci-archive:oci-archive",
        "docker-archive:docker-archive",
    ] {
        assert_eq!(
            built(&operator, source)["release"]["root"]["blob"],
            first["release"]["root"]["blob"],
            "{source}"
        );
    }
}

/// Signs the image of `layout` as `$IMAGE`, and lets `skopeo` demand that signature. It finds it once `signed` is renamed.
const SIGN: &str = r#"export GNUPGHOME=$PWD/gnupg; mkdir -m 700 gnupg; trap 'gpgconf --kill all' EXIT
gpg -q --batch --passphrase '' --quick-generate-key site ed25519 sign; gpg --export site >site.gpg
key=$(gpg --list-keys --with-colons site | grep -m1 ^fpr | cut -d: -f10)
digest=$(grep -o 'sha256:[0-9a-f]*' layout/index.json | cut -d: -f2); place=signed/some/test@sha256=$digest
mkdir -p $place .config/containers/registries.d
skopeo standalone-sign -o $place/signature-1 layout/blobs/sha256/$digest $IMAGE $key
echo "default-docker: {sigstore: 'file://$PWD/signatures'}" >.config/containers/registries.d/site.yaml
echo '{"default": [{"type": "signedBy", "keyType": "GPGKeys", "keyPath": "'$PWD'/site.gpg"}]}' >.config/containers/policy.json"#;

#[test]
fn skopeo_alone_decides_which_signatures_an_image_needs() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_parts();
    operator.shell(LAYOUT);
    let image = format!("127.0.0.1:{}/some/test:1", registry(&operator.path("layout")));
    // The computer has no policy of its own, and keeps the user's where only a newer skopeo would look.
    // The registry's messages read like those of a missing policy.
    operator.write(
        "programs/skopeo",
        "#!/bin/sh\ncase \"$*\" in *--insecure-policy*) ;; *) test ! -e policy.json || set -- --policy policy.json \"$@\" ;; esac\n\
         case \"$*\" in *copy*docker://*) echo 'denied: trust policy: no policy.json file found' >&2 ;; esac\n\
         exec unshare -m sh -c 'mount -t tmpfs none /etc/containers; exec /usr/bin/skopeo \"$@\"' sh \"$@\"\n",
    );
    operator.shell("chmod +x programs/skopeo");
    let path = format!("{}:{}", operator.path("programs").display(), std::env::var("PATH").unwrap());
    let run = || {
        let mut command = operator.command(&format!("{} --plain-http", build(&format!("docker://{image}"))));
        command.env("PATH", &path).env("HOME", operator.path("")).output().unwrap()
    };
    parts::succeeded(&run());
    operator.shell(&format!("IMAGE={image}\n{SIGN}\nmv .config/containers/policy.json ."));
    has(&refused(&run()), &["no signature exists"]);
    operator.shell("mv signed signatures");
    parts::succeeded(&run());
}

#[test]
fn the_attestations_in_an_archive_are_no_images() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_parts();
    operator.shell(LAYOUT);
    let mut index: Value = serde_json::from_str(&operator.read("layout/index.json")).unwrap();
    let mut attestation = index["manifests"][0].clone();
    attestation["annotations"] = json!({"io.containerd.manifest.subject": attestation["digest"]});
    index["manifests"].as_array_mut().unwrap().push(attestation);
    operator.write("layout/index.json", index.to_string());
    operator.shell("tar -C layout -cf saved.tar .");
    has(&error_of(&operator, "docker-archive:saved.tar:other"), &["name one as oci-archive:saved.tar:TAG"]);
    built(&operator, "docker-archive:saved.tar");
}

#[test]
fn unusable_sources_are_refused_and_leave_nothing() {
    // umoci keeps owners and devices only as root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_parts();
    operator.shell(LAYOUT);
    operator.shell("cp -a layout arm; umoci config --architecture arm64 --image arm:test; mkdir programs");
    insta::assert_snapshot!("other_architecture", error_of(&operator, "oci:arm:test"));
    insta::assert_snapshot!("unknown_source", refused(&operator.run(&build("htp://x/y"))));
    let source = format!("docker://127.0.0.1:{}/some/test:1", registry(&operator.path("layout")));
    has(&error_of(&operator, &source), &["`skopeo` failed", "--plain-http"]);
    let without = operator.command(&build(&source)).env("PATH", operator.path("programs")).output().unwrap();
    has(&refused(&without), &["apt install skopeo"]);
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
    let operator = with_parts();
    operator.shell("umoci init --layout hostile; umoci new --image hostile:test; umoci unpack --image hostile:test container");
    let root = operator.path("container/rootfs");
    // The build finds kernel and modules in the root, as with the image of a whole system.
    operator.shell("cp -a kernel/. container/rootfs");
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
    operator.shell("umoci repack --image hostile:test container; tar -cf hostile.tar -C container/rootfs .");
    for source in ["oci:hostile:test", "hostile.tar"] {
        operator
            .done(&format!("image build {source} --fast --name test --loader snponly.efi=loader"))
            .unwrap();
    }
}

#[test]
fn an_image_is_the_same_for_any_user() {
    // Creating devices and switching users requires root, which the lab needs too.
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_parts();
    operator.shell(
        "mkdir -p tree/sbin tree/srv/deep; cd tree; printf init >sbin/init
        chown 1000:50 srv/deep; mknod srv/device c 1 3; tar -cf ../root.tar sbin srv",
    );
    let ours = built(&operator, "root.tar");
    has(&listing(&operator, &ours), &["drwxr-xr-x 0/0"]);

    let user = User::new();
    parts::make(&user.path(""));
    fs::copy(operator.path("root.tar"), user.path("root.tar")).unwrap();
    done(&user.run(&["init"]));
    let theirs = json_of(&user.run(&build("root.tar --version 1 --json").split(' ').collect::<Vec<_>>()));
    assert_eq!(theirs["release"]["root"]["blob"], ours["release"]["root"]["blob"]);
}

#[test]
fn the_records_of_dockers_aufs_driver_stay_out_of_the_root() {
    let operator = with_parts();
    for file in ["sbin/init", ".wh..wh.aufs", ".wh..wh.plnk/12.34"] {
        operator.write(&format!("layer/{file}"), "content");
    }
    operator.shell("ln layer/.wh..wh.plnk/12.34 layer/sbin/linked; tar --sort=name -C layer -cf layer.tar .
        umoci init --layout layout; umoci new --image layout:test; umoci raw add-layer --image layout:test layer.tar");
    let listing = listing(&operator, &built(&operator, "oci:layout:test"));
    let linked = listing.lines().find(|line| line.ends_with("sbin/linked"));
    assert!(!listing.contains(".wh.") && linked.is_some_and(|line| line.contains(" 7 ")), "{listing}");
}
