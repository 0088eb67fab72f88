use fabric::trust::RootMode::{Overlay, Tmpfs, Zram};
use linux::selinux::Config;
use linux::selinux::Mode::{self, Enforcing, Permissive};

use super::modes::{Choice, Conditions, WantedMode};
use super::*;

/// How the configuration of Debian 12 differs from one with everything.
const DEBIAN: &str = "CONFIG_SECURITY_APPARMOR=y\nCONFIG_LSM=\"landlock,yama,apparmor,selinux,smack\"\n\
    # CONFIG_SECURITY_SELINUX_BOOTPARAM is not set\n";
/// How the configuration of Rocky Linux 8 differs from one with everything.
const EL8: &str = "# CONFIG_RD_ZSTD is not set\n# CONFIG_SQUASHFS_ZSTD is not set\n# CONFIG_CRYPTO_LZ4 is not set\n\
    # CONFIG_CRYPTO_ZSTD is not set\nCONFIG_LSM=\"yama,integrity,selinux,bpf\"\n";

/// Returns a kernel with everything except for `changes`, and without the files of the modules `absent`.
fn kernel_without(changes: &str, absent: &[&str]) -> Features {
    let more = ["MMU", "CRYPTO_ZSTD", "CRYPTO_LZ4", "CRYPTO_LZO"];
    let built_in =
        BASIC.iter().chain(&ATTRIBUTES).chain(&OTHERS).chain(&more).map(|name| format!("CONFIG_{name}=y\n"));
    let config: String = built_in.chain(MODULES.map(|(name, _)| format!("CONFIG_{name}=m\n"))).collect();
    Features::new("V", Some(&(config + changes)), |module| !absent.contains(&module))
}

fn kernel(changes: &str) -> Features {
    kernel_without(changes, &[])
}

fn choose(
    kernel: &Features,
    line: &str,
    selinux: Option<Mode>,
    wanted: WantedMode,
) -> Result<Choice, String> {
    let config = selinux.map(debians);
    Conditions { kernel, line, selinux: config.as_ref(), has_attributes: true }.choose(wanted)
}

fn debians(mode: Mode) -> Config {
    Config { mode, directory: "/etc/selinux/default".into(), has_module: false }
}

#[test]
fn a_kernel_without_zstd_in_squashfs_gets_an_unpacked_root() {
    assert_eq!(
        choose(&kernel(DEBIAN), "", None, WantedMode::Any),
        Ok(Choice { mode: Overlay, notes: vec![] })
    );
    let el8 = kernel(EL8);
    let note = "The root mode is zram and not overlay, because kernel V lacks CONFIG_SQUASHFS_ZSTD.";
    for wanted in [WantedMode::Any, WantedMode::Kept(Overlay)] {
        assert_eq!(choose(&el8, "", None, wanted), Ok(Choice { mode: Zram, notes: vec![note.into()] }));
    }
    let named = choose(&el8, "", None, WantedMode::Named(Overlay)).unwrap_err();
    assert!(named.contains("lacks CONFIG_SQUASHFS_ZSTD: use `--root-mode zram`"), "{named}");
    let on_line = choose(&el8, "bootfabric.root=overlay", None, WantedMode::Named(Zram)).unwrap_err();
    assert!(on_line.contains("use `bootfabric.root=zram`"), "{on_line}");
    assert_eq!(choose(&el8, "", None, WantedMode::Named(Tmpfs)).unwrap().mode, Tmpfs);
}

#[test]
fn each_missing_feature_rules_out_its_modes() {
    let working = |kernel: &Features, line, has_attributes| {
        Conditions { kernel, line, selinux: None, has_attributes }.working().collect::<Vec<_>>()
    };
    for module in ["loop", "squashfs", "overlay"] {
        assert_eq!(working(&kernel_without("", &[module]), "", true), [Zram, Tmpfs]);
    }
    for module in ["zram", "ext4"] {
        assert_eq!(working(&kernel_without("", &[module]), "", true), [Overlay, Tmpfs]);
    }
    assert_eq!(
        working(&kernel_without("CONFIG_EXT4_FS=y", &["xfs", "ext4"]), "", true),
        [Overlay, Zram, Tmpfs]
    );
    assert_eq!(
        working(&kernel_without("# CONFIG_TMPFS_XATTR is not set", &["xfs"]), "", false),
        [Zram, Tmpfs]
    );
    for (option, mode) in ATTRIBUTES.into_iter().zip([Overlay, Tmpfs, Zram]) {
        let kernel = kernel(&format!("# CONFIG_{option} is not set"));
        assert!(kernel.drops_attributes() && working(&kernel, "", false).len() == 3);
        assert!(working(&kernel, "", true).len() == 2 && !working(&kernel, "", true).contains(&mode));
    }
    assert_eq!(working(&kernel(EL8), "bootfabric.zram=zstd", true), [Tmpfs]);
    assert_eq!(working(&kernel(EL8), "bootfabric.zram=lzo-rle", true), [Zram, Tmpfs]);
    assert_eq!(working(&kernel("CONFIG_ZRAM_BACKEND_ZSTD=y"), "bootfabric.zram=lz4", true), [Tmpfs]);
}

#[test]
fn a_kernel_that_cannot_run_the_first_stage_is_refused() {
    let error = |changes| choose(&kernel(changes), "", None, WantedMode::Any).unwrap_err();
    assert!(
        error("# CONFIG_DEVTMPFS is not set\nCONFIG_UNIX=m").contains("lacks CONFIG_DEVTMPFS, CONFIG_UNIX,")
    );
    assert!(error("# CONFIG_RD_ZSTD is not set\n# CONFIG_RD_GZIP is not set").contains("CONFIG_RD_GZIP"));
    assert!(kernel("# CONFIG_RD_GZIP is not set").check().is_ok());
    let disk = choose(
        &kernel_without("", &["ext4"]),
        "bootfabric.root=disk bootfabric.disk=vda",
        None,
        WantedMode::Any,
    );
    assert!(disk.unwrap_err().contains("lacks the module ext4"));
    let notes = choose(&kernel("# CONFIG_EFI_STUB is not set"), "", None, WantedMode::Any).unwrap().notes;
    assert!(notes[0].contains("UEFI"), "{notes:?}");
}

#[test]
fn only_a_whole_configuration_says_something_about_omitted_options() {
    assert!(Features::new("V", Some("CONFIG_MMU=y\r\n"), |_| true).check().is_err());
    for config in [None, Some("CONFIG_X=y")] {
        let kernel = Features::new("V", config, |module| module != "overlay");
        assert_eq!(choose(&kernel, "", None, WantedMode::Any).unwrap().mode, Zram);
    }
}

#[test]
fn selinux_is_on_if_kernel_and_root_agree() {
    let mode = |kernel: &Features, line, selinux: Option<Mode>| {
        let config = selinux.map(debians);
        Conditions { kernel, line, selinux: config.as_ref(), has_attributes: true }.selinux_mode()
    };
    let debian = kernel(DEBIAN);
    let el8 = kernel(EL8);
    let unknown = Features::default();
    for (kernel, line, expected) in [
        (&el8, "", Some(Enforcing)),
        (&el8, "enforcing=0", Some(Permissive)),
        (&el8, "enforcing=1 enforcing=0", Some(Enforcing)),
        (&el8, "selinux=0", None),
        (&el8, "lsm=yama", None),
        (&el8, "lsm=apparmor,selinux", Some(Enforcing)),
        (&debian, "", None),
        (&debian, "apparmor=0", Some(Enforcing)),
        (&debian, "security=selinux", Some(Enforcing)),
        (&debian, "security=selinux selinux=0", Some(Enforcing)),
        (&debian, "lsm=apparmor,selinux security=selinux", None),
        (&unknown, "", Some(Enforcing)),
        (&unknown, "security=apparmor", None),
    ] {
        assert_eq!(mode(kernel, line, Some(Enforcing)), expected, "{line} {kernel:?}");
    }
    assert_eq!(mode(&el8, "enforcing=1", Some(Permissive)), Some(Enforcing));
    assert_eq!(mode(&el8, "enforcing=1", None), None);
    let off = choose(&debian, "", Some(Enforcing), WantedMode::Any).unwrap();
    assert!(off.mode == Overlay && off.notes[0].contains("add `security=selinux`"), "{off:?}");
}

#[test]
fn enforcing_selinux_needs_zram_or_a_disk() {
    let debian = kernel(DEBIAN);
    let line = "security=selinux";
    for mode in [Overlay, Tmpfs] {
        let error = choose(&debian, line, Some(Enforcing), WantedMode::Named(mode)).unwrap_err();
        assert!(error.contains("use `--root-mode zram`, or add `enforcing=0`"), "{error}");
        assert_eq!(choose(&debian, line, Some(Enforcing), WantedMode::Kept(mode)).unwrap().mode, Zram);
        for wanted in [WantedMode::Named(mode), WantedMode::Kept(mode)] {
            let choice = choose(&debian, line, Some(Permissive), wanted).unwrap();
            assert!(choice.mode == mode && choice.notes[0].contains("many denials"), "{choice:?}");
        }
    }
    assert_eq!(choose(&debian, line, Some(Permissive), WantedMode::Any).unwrap().mode, Zram);
    let small = kernel_without(DEBIAN, &["zram"]);
    assert_eq!(choose(&small, line, Some(Permissive), WantedMode::Any).unwrap().mode, Overlay);
    let error = choose(&small, line, Some(Enforcing), WantedMode::Any).unwrap_err();
    assert!(error.contains("zram: kernel V lacks the module zram"), "{error}");
    let disk = "security=selinux bootfabric.root=disk bootfabric.disk=vda";
    assert!(choose(&small, disk, Some(Enforcing), WantedMode::Any).is_ok());
}

#[test]
fn the_module_allows_an_overlay_whose_layer_is_on_zram() {
    let config = Config { has_module: true, ..debians(Enforcing) };
    for (absent, mode) in [(&[][..], Overlay), (&["xfs"], Zram)] {
        let kernel = kernel_without(DEBIAN, absent);
        let conditions = Conditions {
            kernel: &kernel,
            line: "security=selinux",
            selinux: Some(&config),
            has_attributes: true,
        };
        assert_eq!(conditions.choose(WantedMode::Any).unwrap().mode, mode);
    }
}

#[test]
fn red_hats_policy_gets_an_overlay_only_on_request() {
    let kernel = kernel("");
    let config = Config::parse("SELINUX=enforcing\nSELINUXTYPE=targeted");
    let conditions = Conditions { kernel: &kernel, line: "", selinux: config.as_ref(), has_attributes: true };
    assert_eq!(conditions.choose(WantedMode::Any).unwrap().mode, Zram);
    let named = conditions.choose(WantedMode::Named(Overlay)).unwrap();
    assert!(named.mode == Overlay && named.notes[0].contains("many denials"), "{named:?}");
    assert!(conditions.choose(WantedMode::Named(Tmpfs)).unwrap_err().contains("`--root-mode zram`"));
}
