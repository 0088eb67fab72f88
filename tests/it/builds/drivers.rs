//! Builds images with vendors' drivers: repositories, passwords, the module index, and the first stage's modules.

pub(crate) mod vendor;

use std::path::Path;
use std::process::Output;

use testkit::cluster::assets::Assets;
use testkit::operator::Operator;
use testkit::parts::{KERNEL, done, refused};
use testkit::this_program;

use super::{leftovers, with_parts};
use vendor::{PASSWORD, Repository, package};

/// Runs `image build` for the image `a`.
fn build(operator: &Operator, words: &str) -> Output {
    let words = format!("image build {words} --name a --no-shell --program /bin/busybox --fast");
    operator.command(&words).env("no_proxy", "127.0.0.1").output().unwrap()
}

/// Unpacks the newest image into `seen-root` and `seen-stage`.
fn unpack(operator: &Operator) {
    operator.shell("rm -rf seen-*; mkdir seen-stage");
    operator.done("image export a --blob root -o seen-root.squashfs").unwrap();
    operator.done("image export a --blob first-stage -o seen-stage.zst").unwrap();
    operator.shell("unsquashfs -q -n -d seen-root seen-root.squashfs; zstd -dc seen-stage.zst | cpio -idD seen-stage 'lib/*' 'etc/*'");
}

/// Returns the file that modprobe would load for `module` in the unpacked root.
fn file_of(operator: &Operator, module: &str) -> String {
    let shown = operator
        .shell(&format!("/sbin/modprobe -C /dev/null -d seen-root -S {KERNEL} --show-depends {module}"));
    shown.trim().rsplit_once(&format!("{KERNEL}/")).unwrap().1.to_owned()
}

/// Gives the kernel real modules, and the root a vendor's: a new network driver, one that is none, and a replacement.
fn add_real_modules(operator: &Operator) {
    let real = Assets::find(Path::new(this_program())).unwrap().kernel().unwrap();
    operator.shell(&format!(
            "mkdir -p real; real() {{ xz -dcf $(find {}/lib/modules/ -name $1.ko -o -name $1.ko.xz) >real/$1.ko; echo real/$1.ko; }}
             tree=kernel/lib/modules/{KERNEL} own=root/lib/modules/{KERNEL}/updates/dkms
             rm $tree/modules.dep; mkdir -p $own
             cp $(real virtio_net) $(real bonding) $(real dummy) $tree/kernel
             cp $(real ena) $own/vendor_card.ko; cp $(real virtio_pci) $own/vendor_tool.ko; cp $(real virtio_net) $own",
            real.display()
        ));
}

#[test]
fn the_module_index_lists_the_modules_of_kernel_and_root() {
    let operator = with_parts();
    add_real_modules(&operator);
    // As DKMS leaves a root that has no kernel.
    operator.shell(&format!("/sbin/depmod -b root {KERNEL}; tar -C root -cf root.tar ."));
    for source in ["root", "root.tar"] {
        done(&build(&operator, &format!("{source} --kernel kernel")));
        unpack(&operator);
        let files = ["bonding", "vendor_tool", "virtio_net"].map(|module| file_of(&operator, module));
        assert_eq!(files, ["kernel/bonding.ko", "updates/dkms/vendor_tool.ko", "updates/dkms/virtio_net.ko"]);
        let in_stage =
            operator.shell(&format!("cd seen-stage/lib/modules/{KERNEL}; find * -name '*.ko' | sort"));
        assert_eq!(in_stage, "kernel/bonding.ko\nupdates/dkms/vendor_card.ko\nupdates/dkms/virtio_net.ko\n");
    }
}

#[test]
fn a_root_with_its_own_kernel_gets_a_new_index_if_it_needs_one() {
    let operator = with_parts();
    add_real_modules(&operator);
    // First without an index, then with one from before the vendor's modules.
    for prepare in ["true", &format!("/sbin/depmod -b kernel {KERNEL}")] {
        operator.shell(&format!("{prepare}; cp -r kernel/* root; tar -C root -cf root.tar ."));
        done(&build(&operator, "root.tar"));
        unpack(&operator);
        let files = ["dummy", "vendor_card"].map(|module| file_of(&operator, module));
        assert_eq!(files, ["kernel/dummy.ko", "updates/dkms/vendor_card.ko"]);
    }
}

/// Debian's depmod does not read gzip, which Alpine uses.
#[test]
fn an_index_is_never_replaced_by_one_that_lacks_modules() {
    let operator = with_parts();
    add_real_modules(&operator);
    operator.shell(&format!(
        "/sbin/depmod -b kernel {KERNEL}; cp -r kernel/* root; cd root/lib/modules/{KERNEL}
         gzip kernel/dummy.ko; sed -i 's/dummy.ko/&.gz/' modules.dep"
    ));
    let output = build(&operator, "root");
    done(&output);
    unpack(&operator);
    let index = operator.shell(&format!("cat seen-root/lib/modules/{KERNEL}/modules.dep"));
    let is_reported = String::from_utf8_lossy(&output.stderr).contains("depmod cannot read");
    assert!(index.contains("dummy.ko.gz") && index.contains("vendor_card") != is_reported, "{index}");
}

#[test]
fn the_first_stage_gets_the_rules_of_the_root() {
    let operator = with_parts();
    operator.write("root/usr/lib/modprobe.d/a.conf", "options igb a=1\n");
    operator.write("root/usr/lib/modprobe.d/hidden.conf", "blacklist hidden\n");
    operator.write("root/etc/vendor/rules", "options igb b=2\nblacklist r8169\n");
    operator.write("root/etc/modprobe.d/c.conf.old", "blacklist old\n");
    operator.shell("cd root/etc/modprobe.d; ln -s /etc/vendor/rules b.conf; ln -s /dev/null hidden.conf");
    operator.shell("tar -C root -cf root.tar .");
    for source in ["root", "root.tar"] {
        done(&build(&operator, &format!("{source} --kernel kernel")));
        unpack(&operator);
        assert_eq!(
            operator.shell("cat seen-stage/etc/modprobe.d/*"),
            "options igb a=1 b=2\nblacklist r8169\n"
        );
    }
}

#[test]
fn the_build_names_missing_firmware_and_its_package() {
    let operator = with_parts();
    add_real_modules(&operator);
    // Both texts have the same length, so the module stays intact.
    operator.shell(&format!(
        "rm -r root/lib; cd kernel/lib/modules/{KERNEL}/kernel
         sed -i 's|description=Virtio network driver|firmware=bnx2x/bnx2x-e2-7.13.1.fw|' virtio_net.ko"
    ));
    let build = |more: &str| {
        let output = build(&operator, &format!("root --kernel kernel {more}"));
        done(&output);
        output
    };
    let messages = String::from_utf8(build("").stderr).unwrap();
    let row = ["firmware-bnx2x", "bnx2x/bnx2x-e2-7.13.1.fw"];
    assert!(messages.lines().any(|line| line.split_whitespace().eq(row)), "{messages}");
    assert!(messages.contains("linux-firmware"), "{messages}");
    let shown: serde_json::Value = serde_json::from_slice(&build("--json").stdout).unwrap();
    assert_eq!(shown["firmware"]["debian_packages"], serde_json::json!(["firmware-bnx2x"]));
    operator.write("root/lib/firmware/bnx2x/bnx2x-e2-7.13.1.fw", "firmware");
    let messages = String::from_utf8(build("").stderr).unwrap();
    assert!(!messages.contains("bnx2x-e2"), "{messages}");
}

#[test]
fn the_recipes_for_real_machines_install_the_firmware_that_the_guide_lists() {
    let guide = include_str!("../../../docs/02-images/04-drivers.md");
    let rows = guide.lines().filter(|line| line.starts_with('|'));
    let packages: Vec<_> =
        rows.flat_map(|row| row.split('`')).filter(|word| word.starts_with("firmware-")).collect();
    assert!(packages.contains(&"firmware-bnx2x"), "{packages:?}");
    for page in [
        include_str!("../../../README.md"),
        include_str!("../../../docs/01-getting-started/01-first-boot.md"),
        include_str!("../../../docs/02-images/02-recipes.md"),
    ] {
        for name in packages.iter().chain(&["non-free-firmware"]) {
            assert!(page.contains(&format!("\"{name}\"")), "{name} is not in {:?}", page.lines().next());
        }
    }
    for file in [
        include_str!("../../../docs/examples/containers/rocky.Containerfile"),
        include_str!("../../../docs/examples/containers/rocky10.Containerfile"),
        include_str!("../../../docs/examples/containers/alma.Containerfile"),
        include_str!("../../../docs/examples/containers/ubuntu.Containerfile"),
    ] {
        assert!(file.contains(" linux-firmware "), "{file}");
    }
}

#[test]
fn the_build_names_passwords_of_repositories_and_drivers_that_were_not_built() {
    let operator = with_parts();
    operator
        .write("root/etc/apt/sources.list", format!("deb https://site:{PASSWORD}@repo.example/ x main\n"));
    operator.write(
        "root/etc/apt/auth.conf.d/v.conf",
        format!("machine repo.example login site password {PASSWORD}\n"),
    );
    operator.shell(&format!(
        "mkdir -p root/var/lib/dkms; cd root/var/lib/dkms; mkdir -p good/1 late/1; ln -s /usr/src good/1/source
         ln -s /usr/src late/1/source; ln -s 1 good/kernel-{KERNEL}-x86_64; ln -s 1 late/kernel-5.10-x86_64"
    ));
    let output = build(&operator, "root --kernel kernel");
    done(&output);
    let messages = String::from_utf8(output.stderr).unwrap();
    for expected in ["/etc/apt/sources.list", "/etc/apt/auth.conf.d/v.conf", "cannot load them: late."] {
        assert!(messages.contains(expected), "{expected}: {messages}");
    }
    assert!(!messages.contains(PASSWORD), "{messages}");
}

/// The repository lacks the base system, so each build fails after apt has read it.
#[test]
fn apt_gets_the_keys_and_passwords_of_a_recipe_and_errors_show_no_password() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_parts();
    package(&operator.path("repo"), "tool", "libc6", &[]);
    let repository = Repository::publish(&operator.directory);
    let host = &repository.host;
    operator.write(
        "auth.conf",
        format!("\u{feff}machine http://{host}\r\nlogin site\r\npassword {PASSWORD}\r\n"),
    );
    let build = |key: &str, login: &str, more: &str| {
        let mirror = format!("deb [signed-by={key}] http://{login}{host}/ /");
        operator
            .write("a.toml", format!("suite = 'bookworm'\ndate = 2020-01-01\nmirror = '{mirror}'\n{more}"));
        let messages = refused(&build(&operator, "a.toml"));
        assert!(!messages.contains(PASSWORD) && !messages.contains("move-keys"), "{messages}");
        (repository.was_trusted(), messages)
    };
    let login = format!("site:{PASSWORD}@");
    let placed = "[[files]]\npath = '/etc/apt/keyrings/vendor.gpg'\nsource = 'vendor.gpg'";
    for (key, login, more) in
        [("/etc/apt/keyrings/vendor.gpg", &*login, placed), ("vendor.pub", "", "auth = 'auth.conf'")]
    {
        let (trusted, messages) = build(key, login, more);
        assert!(trusted, "{messages}");
    }
    let (trusted, messages) = build("/usr/share/keyrings/debian-archive-keyring.gpg", &login, "");
    assert!(!trusted && messages.contains("[signed-by=FILE]"), "{messages}");
    let (trusted, messages) = build("vendor.gpg", &format!("other:{PASSWORD}@"), "");
    assert!(!trusted && messages.contains("check the user name and password"), "{messages}");
    assert_eq!(leftovers(&operator), 0);
}
