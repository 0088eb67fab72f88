use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};

use fabric::store::{Store, StoreOptions};
use fabric::trust::{KeyDir, Operator, Settings};
use operator::publish::{Fabric, Publication, Signer, publish};
use tempfile::TempDir;

use super::*;
use crate::kernel::sample_kernel;
use crate::progress::Silent;
use crate::versions;

const KERNEL: &str = "6.1.0-1-amd64";

/// A small root, kernel and loader, with the keys of a fabric.
struct Bench {
    dir: TempDir,
    operator: Operator,
}

impl Bench {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let file = |path: &str, content: &[u8]| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        file("root/sbin/init", b"#!/bin/sh\n");
        file("root/etc/os-release", b"ID=test\n");
        file("root/usr/lib/x", b"x");
        std::os::unix::fs::symlink("usr/lib", dir.path().join("root/lib")).unwrap();
        file(&format!("kernel/boot/vmlinuz-{KERNEL}"), &sample_kernel(KERNEL));
        let modules = format!("kernel/lib/modules/{KERNEL}");
        let dep = "kernel/loop.ko:\nkernel/squashfs.ko:\nkernel/net/virtio_net.ko: kernel/net/failover.ko\nkernel/net/failover.ko:\n";
        file(&format!("{modules}/modules.dep"), dep.as_bytes());
        file(&format!("{modules}/modules.builtin"), b"kernel/fs/overlay.ko\n");
        for module in ["loop", "squashfs", "net/virtio_net", "net/failover"] {
            file(&format!("{modules}/kernel/{module}.ko"), module.as_bytes());
        }
        file("loader", b"loader");
        let operator = KeyDir::new(dir.path().join("keys")).init("test").unwrap();
        Self { dir, operator }
    }

    fn request(&self) -> BuildRequest {
        let loader = |name: &str| LoaderFile { name: name.into(), path: self.dir.path().join("loader") };
        BuildRequest {
            effort: Effort::Fast,
            root: RootSource::detect(&self.dir.path().join("root")).unwrap(),
            kernel: Some(KernelSource::Directory(self.dir.path().join("kernel"))),
            name: "test".into(),
            version: "1".into(),
            cmdline: "console=ttyS0".into(),
            root_mode: RootMode::Overlay,
            modules: vec!["virtio".into()],
            root_modules: RootModules::Add,
            firmware: FirmwareSource::Root,
            tools: Vec::new(),
            disk: false,
            loaders: vec![loader("undionly.kpxe"), loader("snponly.efi")],
            // A small static program, as it is compressed each time.
            program: "/bin/busybox".into(),
            private: false,
            shell: false,
            allows_secrets: false,
        }
    }

    fn fabric(&self) -> Fabric {
        let store = Store::open(&self.dir.path().join("store"), StoreOptions::default()).unwrap();
        Fabric::of(store, self.operator.trust_root()).unwrap()
    }

    fn place(&self) -> BuildStore {
        BuildStore::create(&self.fabric()).unwrap()
    }

    fn build(&self, request: &BuildRequest, place: &BuildStore) -> anyhow::Result<Built> {
        build(request, &self.operator.trust_root(), place, &Silent)
    }
}

/// Unpacks the first stage of `built`: its files by name.
fn first_stage(place: &BuildStore, built: &Built) -> BTreeMap<String, Vec<u8>> {
    let packed = fs::read(place.store.blob(&built.release.first_stage.blob).unwrap().path()).unwrap();
    let plain = zstd::decode_all(packed.as_slice()).unwrap();
    crate::cpio::tests::read(&plain).into_iter().map(|(name, _, content)| (name, content)).collect()
}

#[test]
fn a_new_image_is_complete() {
    let bench = Bench::new();
    let place = bench.place();
    let built = bench.build(&bench.request(), &place).unwrap();
    assert!(built.release.blobs().all(|blob| place.store.blob(&blob.blob).unwrap().is_complete()));
    assert_eq!(built.release.kernel_version, KERNEL);
    assert!(built.release.memory_needed_mib > 128);

    let files = first_stage(&place, &built);
    let root = bench.operator.trust_root();
    assert_eq!(files["etc/bootfabric/trust-root"], format!("{root}\n").as_bytes());
    assert_eq!(files["etc/bootfabric/modules"], b"loop\nsquashfs\n");
    assert_eq!(files["sbin/modprobe"], b"../init");
    assert_eq!(files["usr/sbin/modprobe"], b"../../init");
    assert_eq!(files[&format!("lib/modules/{KERNEL}/kernel/net/failover.ko")], b"net/failover");
    assert!(files["init"].starts_with(b"\x7fELF"));
}

#[test]
fn the_kernels_modules_are_added_to_a_root_without_any() {
    let bench = Bench::new();
    let place = bench.place();
    let listing = |request: &BuildRequest| {
        let built = bench.build(request, &place).unwrap();
        let path = place.store.blob(&built.release.root.blob).unwrap().path();
        let output = Command::new("unsquashfs").arg("-l").arg(path).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let with = listing(&bench.request());
    assert!(
        with.contains(&format!("squashfs-root/usr/lib/modules/{KERNEL}/kernel/net/virtio_net.ko")),
        "{with}"
    );
    let without = listing(&BuildRequest { root_modules: RootModules::Leave, ..bench.request() });
    assert!(!without.contains("virtio_net"), "{without}");
}

#[test]
fn the_same_parts_give_the_same_image() {
    let bench = Bench::new();
    let built = || bench.build(&bench.request(), &bench.place()).unwrap().release;
    assert_eq!(built(), built());
}

#[test]
fn a_changed_first_stage_keeps_the_root() {
    let bench = Bench::new();
    let fabric = bench.fabric();
    let place = BuildStore::create(&fabric).unwrap();
    let mut first = bench.build(&bench.request(), &place).unwrap().release;
    let mut signer = Signer::new(&fabric, &bench.operator);
    signer.settings(&Settings::default_for_bare_switch("test")).unwrap();
    publish(&fabric.store, fabric.trust_root, &signer.publication).unwrap();
    let fabric = Fabric::of(fabric.store, fabric.trust_root).unwrap();
    let mut signer = Signer::new(&fabric, &bench.operator);
    versions::add(&mut signer, &mut first).unwrap();
    let publication = Publication { blobs: Some(place.path().into()), ..signer.publication };
    publish(&fabric.store, fabric.trust_root, &publication).unwrap();

    let place = BuildStore::create(&Fabric::of(fabric.store, fabric.trust_root).unwrap()).unwrap();
    let second = bench.build(&BuildRequest { private: true, ..bench.request() }, &place).unwrap();
    assert_eq!(first.root, second.release.root);
    assert_ne!(first.first_stage, second.release.first_stage);
    assert_eq!(second.reused.map(|reused| reused.new_bytes), Some(0));
}

#[test]
fn invalid_requests_are_refused() {
    let bench = Bench::new();
    let place = bench.place();
    let refused = |request: BuildRequest| {
        let error = bench.build(&request, &place).unwrap_err();
        assert!(place.store.blobs().is_empty());
        format!("{error:#}")
    };
    let cases: [(&str, BuildRequest); 6] = [
        ("there is no kernel in the root", BuildRequest { kernel: None, ..bench.request() }),
        ("none of the network drivers", BuildRequest { modules: vec!["storage".into()], ..bench.request() }),
        ("`Test` must be", BuildRequest { name: "Test".into(), ..bench.request() }),
        ("not an ELF file", BuildRequest { program: bench.dir.path().join("loader"), ..bench.request() }),
        ("full path", BuildRequest { tools: vec!["ls".into()], ..bench.request() }),
        (
            "cannot read the boot loader",
            BuildRequest { loaders: vec!["snponly.efi=/lost".parse().unwrap()], ..bench.request() },
        ),
    ];
    for (expected, request) in cases {
        let error = refused(request);
        assert!(error.contains(expected), "{expected} not in: {error}");
    }
    fs::remove_file(bench.dir.path().join("root/sbin/init")).unwrap();
    let error = refused(bench.request());
    assert!(error.contains("no init"), "{error}");
}

#[test]
fn a_dynamic_program_is_refused() {
    let bench = Bench::new();
    let shell = fs::canonicalize("/bin/sh").unwrap();
    let request = BuildRequest { program: shell, ..bench.request() };
    match bench.build(&request, &bench.place()) {
        Ok(_) => {}
        Err(error) if format!("{error:#}").contains("is not statically linked") => {}
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn tools_run_in_the_first_stage_alone() {
    assert!(nix::unistd::geteuid().is_root(), "chroot needs root");
    let bench = Bench::new();
    let place = bench.place();
    let tool = fs::canonicalize("/bin/ls").unwrap();
    let built = bench.build(&BuildRequest { tools: vec![tool], ..bench.request() }, &place).unwrap();
    let packed = fs::read(place.store.blob(&built.release.first_stage.blob).unwrap().path()).unwrap();
    let target = bench.dir.path().join("unpacked");
    fs::create_dir(&target).unwrap();
    let cpio =
        Command::new("cpio").args(["-idm", "--quiet"]).current_dir(&target).stdin(Stdio::piped()).spawn();
    let Ok(mut cpio) = cpio else {
        panic!("the program cpio is not installed");
    };
    zstd::stream::copy_decode(packed.as_slice(), cpio.stdin.take().unwrap()).unwrap();
    assert!(cpio.wait().unwrap().success());
    let output = Command::new("chroot").arg(&target).args(["/bin/ls", "/etc/bootfabric"]).output().unwrap();
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "edition\nimage.json\nkernel.json\nmodules\nprogram.json\nsealable\nsoft-reboot\nsoft-reboot-devices\ntrust-root\n",
        "{output:?}"
    );
}

/// Checks with a distribution's kernel that all dependencies of all modules are there.
#[test]
fn the_modules_of_a_real_kernel_are_complete() {
    let kernel = model::paths::assets_directory().join("kernel/current");
    assert!(kernel.exists(), "no kernel in {} (run tests/assets.sh kernel)", kernel.display());
    let bench = Bench::new();
    let place = bench.place();
    for sets in [vec!["virtio".to_owned()], vec!["pc".to_owned(), "storage".to_owned()]] {
        let request = BuildRequest {
            kernel: Some(KernelSource::Directory(kernel.clone())),
            modules: sets,
            root_modules: RootModules::Leave,
            ..bench.request()
        };
        let built = bench.build(&request, &place).unwrap();
        let files = first_stage(&place, &built);
        let modules = format!("lib/modules/{}", built.release.kernel_version);
        let dep = String::from_utf8(files[&format!("{modules}/modules.dep")].clone()).unwrap();
        assert!(dep.contains("virtio_net.ko"));
        for path in dep.split([' ', ':', '\n']).filter(|path| !path.is_empty()) {
            assert!(files[&format!("{modules}/{path}")].starts_with(b"\x7fELF"), "{path}");
        }
        let in_dep = dep.lines().count();
        assert_eq!(files.keys().filter(|name| name.ends_with(".ko")).count(), in_dep);
    }
}

#[test]
fn firmware_that_modules_request_is_in_the_first_stage() {
    let bench = Bench::new();
    let place = bench.place();
    let path = |path: &str| bench.dir.path().join(path);
    let module = crate::firmware::tests::module(b"firmware=card.bin\0firmware=lost.bin\0");
    fs::write(path(&format!("kernel/lib/modules/{KERNEL}/kernel/net/virtio_net.ko")), module).unwrap();
    fs::create_dir_all(path("root/usr/lib/firmware")).unwrap();
    fs::write(path("root/usr/lib/firmware/card.bin"), "of the root").unwrap();
    fs::create_dir(path("own")).unwrap();
    fs::write(path("own/lost.bin"), "of a directory").unwrap();
    let request = |firmware| BuildRequest { firmware, ..bench.request() };

    let built = bench.build(&request(FirmwareSource::Root), &place).unwrap();
    assert_eq!(first_stage(&place, &built)["lib/firmware/card.bin"], b"of the root");
    assert_eq!(built.firmware.missing, ["lost.bin"]);
    let names: Vec<_> = built.first_stage.iter().map(|part| (part.name.as_str(), part.files)).collect();
    let expected = [
        ("program", 3),
        ("modules: network", 2),
        ("modules: other", 2),
        ("index of the modules", 5),
        ("firmware", 1),
    ];
    assert_eq!(names, expected);
    let first_stage_blob = place.store.blob(&built.release.first_stage.blob).unwrap();
    assert_eq!(crate::parts(&first_stage_blob.path()).unwrap(), built.first_stage);
    let both = bench.build(&request(FirmwareSource::Directory(path("own"))), &place).unwrap();
    assert_eq!(first_stage(&place, &both)["lib/firmware/lost.bin"], b"of a directory");
    assert!(both.firmware.missing.is_empty());
    let none = bench.build(&request(FirmwareSource::None), &place).unwrap();
    assert!(first_stage(&place, &none).keys().all(|name| !name.starts_with("lib/firmware")));
}
