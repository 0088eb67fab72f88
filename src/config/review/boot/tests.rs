use super::*;
use crate::configuration::one_text;
use crate::configuration::tests::other_settings;

/// Returns the reasons why the machine `a` of the configuration `text` cannot boot an image with this `line`.
fn defects(text: &str, line: &str, has_systemd: bool) -> Vec<String> {
    let machine = "node.a = {mac = '02:00:00:00:00:01', group = 'gpu'}\ngroup.gpu.timezone = 'UTC'";
    let configuration =
        Configuration::read(&one_text(&format!("{machine}\n{text}")), &other_settings()).unwrap();
    let settings = BootSettings::of(&configuration, Some("a"), None);
    let found =
        settings.defects(ImageLine::new(Arch::X86_64, line), &|name| has_systemd || name != "systemd");
    assert!(found.is_empty() || settings.is_risky(), "nodes would not look at: {text}");
    found.into_iter().map(|(_, why)| why).collect()
}

#[test]
fn settings_that_stop_a_boot_are_found() {
    for (text, words) in [
        ("all.kernel-args = 'rdinit=/nope'", "replaces the first stage"),
        ("all.kernel-args = 'rdinit=/init rdinit=/bin/sh'", "`rdinit=/bin/sh`"),
        ("all.files.'/sbin/init' = {text = 'hello', mode = '0755'}", "an ELF program"),
        ("group.gpu.files.'/usr/sbin/init' = {text = '#!/bin/sh', mode = '0644'}", "0755"),
        ("all.kernel-args = 'init=/opt/init'\nall.files.'/opt/init'.text = ''", "/opt/init cannot run"),
        ("group.gpu.units.'multi-user.target' = 'masked'", "multi-user.target is masked"),
        ("all.files.'/etc/systemd/system/default.target'.link = '/dev/null'", "default.target is masked"),
        ("all.kernel-args = 'systemd.mask=basic.target'", "basic.target is masked"),
    ] {
        let found = defects(text, "", true);
        assert!(found.len() == 1 && found[0].contains(words), "{text}: {found:?}");
    }
}

#[test]
fn similar_settings_that_boot_are_accepted() {
    let text_as_init = "all.files.'/sbin/init'.text = 'hello'";
    let mask = "all.units.'multi-user.target' = 'masked'";
    for (text, line) in [
        ("all.kernel-args = 'rdinit=/nope rdinit=/init'".to_owned(), ""),
        ("all.files.'/sbin/init'.text = '#!/bin/sh'".to_owned(), ""),
        ("all.files.'/sbin/init'.link = '/bin/busybox'".to_owned(), ""),
        (text_as_init.to_owned(), "init=/opt/init"),
        (format!("{text_as_init}\nall.kernel-args = 'init=/opt/init'"), ""),
        (format!("{text_as_init}\ngroup.gpu.files.'/sbin/init'.text = '#!/bin/sh'"), ""),
        (format!("{text_as_init}\nos.debian.files.'/sbin/init'.text = '#!/bin/sh'"), ""),
        ("all.units.'sleep.target' = 'masked'".to_owned(), ""),
        ("group.other.units.'multi-user.target' = 'masked'".to_owned(), ""),
        (mask.to_owned(), "systemd.unit=kiosk.target"),
    ] {
        assert_eq!(defects(&text, line, true), Vec::<String>::new(), "{text}");
    }
    assert_eq!(defects(mask, "", false), Vec::<String>::new(), "the image has no systemd");
}
