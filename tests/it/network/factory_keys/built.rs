//! `docs/07-security/06-factory-keys.md`: a built image boots through its distribution's shim and GRUB.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use blake3::hash;
use model::kernel_cmdline::Parsed;
use netlab::Event;

use super::changes::patched;
use super::firmware::{Firmware, Linux};
use super::{GRUB, SHIM, signed_loaders};
use testkit::first_stage::with_line;
use testkit::link::Link;
use testkit::operator::{Operator, PARTS};
use testkit::parts::has;
use testkit::{TIMEOUT, eventually, this_program};

const NETWORK: &str = "--subnet 172.20.6.0/23 --pool 172.20.7.10-172.20.7.99";
const ORIGIN: &str = "172.20.6.2/23";

/// Takes a machine from its lease to its kernel. It must get the files `shim` and `grub`, and then `image`.
fn boot(
    operator: &Operator,
    machine: &Firmware,
    shim: &str,
    grub: &str,
    image: &str,
) -> anyhow::Result<Linux> {
    assert_eq!(hash(&machine.boot_file()?), hash_of(&operator.path(shim))?, "{shim}");
    assert_eq!(hash(&machine.run_shim()?), hash_of(&operator.path(grub))?, "{grub}");
    let linux = machine.run_grub()?;
    let shown = operator.json(&format!("image show {image}"))?;
    assert_eq!(shown["release"]["kernel"]["blob"], hash(&linux.kernel).to_string());
    assert_eq!(shown["release"]["first_stage"]["blob"], hash(&linux.initrd).to_string());
    let line = Parsed::read(&linux.line).line;
    assert_eq!(shown["id"], line.release.context("no release")?.to_string());
    assert_eq!(line.address, Some(machine.address));
    assert_eq!(line.mac.map(|mac| mac.0), Some(machine.host.mac().0));
    Ok(linux)
}

fn hash_of(file: &Path) -> anyhow::Result<blake3::Hash> {
    Ok(hash(&fs::read(file)?))
}

#[test]
fn a_machine_gets_the_signed_shim_grub_and_kernel_of_its_distribution() -> anyhow::Result<()> {
    let Some(link) = Link::new("built-shim")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    for loader in [SHIM, GRUB] {
        let path = operator.path("root").join(loader);
        fs::create_dir_all(path.parent().context("no directory")?)?;
        fs::copy(signed_loaders("bookworm").join(loader), path)?;
    }
    let kernel = fs::canonicalize(model::paths::assets_directory().join("kernel/current"))?;
    let parts = PARTS.replace("--kernel kernel", &format!("--kernel {}", kernel.display()));
    operator.done(&format!("image build {parts} --name node --fast --no-root-modules --shim"))?;
    operator.up_on(&link.host("origin", ORIGIN)?)?;

    let machine = Firmware::lease(link.bare_host("first")?)?;
    let linux = boot(&operator, &machine, &format!("root/{SHIM}"), &format!("root/{GRUB}"), "node")?;
    let version = kernel.file_name().context("no version")?.display();
    assert_eq!(hash(&linux.kernel), hash_of(&kernel.join(format!("boot/vmlinuz-{version}")))?);
    Ok(())
}

#[test]
fn a_machine_that_grub_has_started_gives_each_neighbour_the_loaders_of_its_image() -> anyhow::Result<()> {
    let Some(link) = Link::new("own-shim")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    let shim = fs::read(signed_loaders("bookworm").join(SHIM))?;
    // Distributions have other files under the same names. Small ones save time, because TFTP confirms each block.
    for name in ["node", "other"] {
        operator.write(&format!("{name}.shim"), [&shim, name.as_bytes()].concat());
        operator.write(&format!("{name}.grub"), format!("the GRUB of {name}, with tftp"));
        let loaders = format!("--loader shim={name}.shim --loader grub={name}.grub");
        operator.done(&format!("image build {PARTS} --name {name} --fast {loaders}"))?;
    }
    operator.done(&format!("image build {PARTS} --name plain --fast"))?;
    let other = link.bare_host("other")?;
    let plain = link.bare_host("plain")?;
    let mut configuration = "all.image = 'node'\n".to_owned();
    for host in [&other, &plain] {
        let name = host.name();
        operator.done(&format!("image release {name}"))?;
        configuration += &format!("node.{name} = {{mac = '{}', image = '{name}'}}\n", host.mac());
    }
    operator.set_configuration(&configuration)?;
    let origin = operator.up_on(&link.host("origin", ORIGIN)?)?;

    let first = Firmware::lease(link.bare_host("first")?)?;
    let linux = boot(&operator, &first, "node.shim", "node.grub", "node")?;
    assert_eq!(first.get("%C2Onboard")?, b"the GRUB of node, with tftp", "shim 15.8 on a Dell");
    let config = with_line(operator.config_of(&first.host)?, &linux.line);
    let agent = operator.start_agent(this_program().as_ref(), &first.host, &config)?;
    let events = first.host.events();
    events.wait_for_name("node-started", TIMEOUT).with_context(|| agent.describe())?;
    let has_root = |event: &Event| event.is("blob-complete") && event.text("role") == Some("root");
    events.wait_for("the root", TIMEOUT, has_root).with_context(|| agent.describe())?;
    for name in ["other", "plain"] {
        let is_held = |event: &Event| event.is("image-held") && event.text("name") == Some(name);
        events.wait_for(name, TIMEOUT, is_held).with_context(|| agent.describe())?;
    }
    origin.kill()?;
    events.wait_for_name("peer-down", TIMEOUT)?;

    let second = Firmware::lease(link.bare_host("second")?)?;
    assert_eq!(second.server, first.address.addr());
    boot(&operator, &second, "node.shim", "node.grub", "node")?;
    boot(&operator, &Firmware::lease(other)?, "other.shim", "other.grub", "other")?;
    ensure!(Firmware::lease(plain)?.boot_file()? == b"loader", "a machine without a shim gets iPXE");
    Ok(())
}

#[test]
fn an_installer_with_a_newer_shim_warns_and_starts_only_once() -> anyhow::Result<()> {
    let Some(link) = Link::new("once-shim")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    operator.write("old.shim", patched(SHIM, "\nshim,", "1"));
    fs::copy(signed_loaders("bookworm").join(SHIM), operator.path("new.shim"))?;
    operator.write("own", "tftp");
    operator.write("other", "installer");
    operator
        .done(&format!("image build {PARTS} --name node --fast --loader shim=old.shim --loader grub=own"))?;
    operator.done("image add setup --efi new.shim --file grubx64.efi=other --file grub/grub.cfg=other")?;
    let host = link.bare_host("first")?;
    operator.set_configuration(&format!("node.n1.mac = '{}'", host.mac()))?;
    operator.up_on(&link.host("origin", ORIGIN)?)?;
    let machine = Firmware::lease(host)?;
    // In the second round the order arrives while the machine's own GRUB runs.
    for (file, next_shim) in [("grubx64.efi", "boot.efi"), ("grub/grub.cfg", "shim")] {
        let messages = operator.done("boot once setup n1")?;
        has(&messages, &["n1 cannot boot node@1 once the firmware has started setup@1", "`shim,1`"]);
        eventually("the installer", TIMEOUT, || {
            machine.get(file).ok().filter(|content| content == b"installer")
        })?;
        assert_eq!(machine.get("grub/grub.cfg")?, b"installer");
        assert_eq!(hash(&machine.get(next_shim)?), hash_of(&operator.path("old.shim"))?);
        assert_eq!(machine.run_shim()?, b"tftp");
    }
    Ok(())
}

#[test]
fn a_rollout_warns_that_its_shim_revokes_the_way_back() -> anyhow::Result<()> {
    let Some(link) = Link::new("back-shim")? else { return Ok(()) };
    let operator = link.operator_with_parts(NETWORK)?;
    operator.write("grub", "tftp");
    for generation in ["1", "2"] {
        operator.write("shim", patched(SHIM, "\nshim,", generation));
        operator
            .done(&format!("image build {PARTS} --name node --fast --loader shim=shim --loader grub=grub"))?;
    }
    operator.set_configuration("node.n1.mac = '52:54:00:00:00:01'")?;
    operator.up_on(&link.host("origin", ORIGIN)?)?;
    for command in ["start node@2 --all-off --dry-run", "start node@2 --all-off --yes", "back"] {
        let messages = operator.done(&format!("rollout {command}"))?;
        let warnings = messages.matches("cannot boot node@1 once the firmware has started node@2");
        assert_eq!(warnings.count(), 1, "{command}: {messages}");
    }
    Ok(())
}
