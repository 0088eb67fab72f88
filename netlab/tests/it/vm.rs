//! Machines that boot a kernel which QEMU loads. The tests of the program start the firmware.

use std::assert_matches;

use netlab::{DirectKernel, Error, Firmware, Lab, MachineSpec, Result, ready_or_skip};

use crate::common::{BOOT, LONG, initramfs, kernel};

fn direct(directory: &std::path::Path, script: &str) -> Firmware {
    Firmware::Kernel(DirectKernel::new(&kernel(), &initramfs(directory, script), "console=ttyS0 panic=-1"))
}

#[test]
fn a_kernel_boots_and_uses_both_serial_ports() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let files = tempfile::tempdir().unwrap();
    let script = r#"echo '{"event":"up","kernel":"'$(uname -r)'"}' > /dev/ttyS1
        echo 'not an event' > /dev/ttyS1
        echo 'MARKER: type a word'
        read word; echo "you typed <$word>"
        echo '{"event":"typed"}' > /dev/ttyS1
        poweroff -f"#;
    let lab = Lab::new("direct")?;
    let switch = lab.switch("sw0")?;
    let machine =
        lab.machine(&MachineSpec::new("a", direct(files.path(), script)).memory_mib(256), &switch)?;
    let up = machine.events().wait_for_name("up", BOOT)?;
    assert!(up.text("kernel").is_some_and(|version| version.ends_with("cloud-amd64")), "{up}");
    machine.console().wait_for("MARKER", BOOT)?;
    machine.console().send("hello\n")?;
    machine.console().wait_for("you typed <hello>", LONG)?;
    machine.events().wait_for_name("typed", LONG)?;
    assert!(machine.wait_for_end(LONG)?.success());
    assert!(!machine.is_running());
    let error = machine.console().wait_for("more", BOOT).unwrap_err();
    assert_matches!(error, Error::Hopeless { .. });
    let error = machine.events().wait_for_name("more", BOOT).unwrap_err();
    assert_matches!(error, Error::Hopeless { .. });
    lab.tear_down()
}

#[test]
fn a_kernel_panic_ends_every_wait() -> Result<()> {
    if !ready_or_skip()? {
        return Ok(());
    }
    let files = tempfile::tempdir().unwrap();
    let lab = Lab::new("panic")?;
    let switch = lab.switch("sw0")?;
    let spec = MachineSpec::new("a", direct(files.path(), "exit 3")).memory_mib(256).reboots();
    let first = lab.machine(&spec, &switch)?;
    assert!(lab.machine(&spec, &switch).is_err());
    let error = first.events().wait_for_name("up", BOOT).unwrap_err();
    assert!(error.to_string().contains("Kernel panic"), "{error}");
    first.delete()?;
    assert!(!first.is_running() && !first.namespace().exists());
    first.delete()?;
    let second = lab.machine(&spec, &switch)?;
    let error = second.console().wait_for("login:", BOOT).unwrap_err();
    assert!(error.to_string().contains("Kernel panic"), "{error}");
    lab.tear_down()
}
