//! `bootfabric config replace`: gives the name of a machine, and so all its settings, to new hardware.

use std::fs;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use config::configuration::Authority;
use config::configuration::Configuration;
use config::configuration::folder::Folder;
use fabric::id::NodeId;
use linux::mac::Mac;
use node::control::status::Status;
use operator::members::MemberPresence;
use operator::plan::Outcome as Planned;
use operator::plan::replace::Replacement;
use operator::request::{ReplaceMachine, Request};
use toml::de::DeTable;

use super::load::{self, listed};
use super::{SetArgs, listed_name, set};
use crate::cli::member::{record_revoked, secrets};
use crate::cli::target::TargetArgs;
use crate::cli::time;

/// Options of `config replace`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Switch the old machine off, run this, then power the new one on. It changes
`mac` in your files, and sets the configuration. If operators admit machines, or
it has encrypted files, it also revokes the old machine, waits for the new one,
admits it, and encrypts its files for it.

Example:
  bootfabric config replace n07 3c:ec:ef:0a:1b:2c cluster")]
pub(super) struct Args {
    /// Machine name
    #[arg(value_name = "NODE")]
    node: String,
    /// New MAC address; several with commas
    #[arg(value_name = "MAC")]
    macs: String,
    /// New UUID, if the machine is listed with one
    #[arg(long, value_name = "UUID")]
    uuid: Option<String>,
    #[command(flatten)]
    set: SetArgs,
    /// Timeout for the new machine
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = time::duration)]
    timeout: Duration,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let path = &args.set.files.path;
    let target = &args.set.files.target;
    let parse = |text: &str| {
        let mac = text.parse::<Mac>().ok().filter(|mac| mac.is_unicast());
        mac.with_context(|| format!("`{text}` is not the MAC address of a NIC, like 52:54:00:12:34:56"))
    };
    let macs: Vec<Mac> = args.macs.split(',').map(parse).collect::<anyhow::Result<_>>()?;
    let new: Vec<String> = macs.iter().map(Mac::to_string).collect();
    let session = args.set.session();
    let fabric = session.open()?;
    let status = target.status(&fabric)?;
    let active = load::signed(target, &fabric, &fabric.settings()?)?;
    let name = listed_name(&active.configuration, &args.node)?;
    let running = status.as_ref().and_then(|status| running_node(status, &new));

    let edits = edit(path, &name, &new, args.uuid.as_deref())?;
    let write = |file: &Path, text: &str| {
        rewrite(file, text).with_context(|| format!("cannot write {}", file.display()))
    };
    let sign = || {
        edits.iter().try_for_each(|edit| write(&edit.file, &edit.after))?;
        let config = args.set.request(args.set.read(&session)?, None)?;
        let request = ReplaceMachine { machine: name.clone(), macs, running, config };
        session.plan(Request::ReplaceMachine(Box::new(request)), |pending, planned| {
            let Planned::Replaced(replacement) = planned else { bail!("the plan replaces no machine") };
            let Replacement { configured, displaced, awaits_admission, has_encrypted_files } = *replacement;
            Ok((set::commit(&pending, configured)?, displaced, awaits_admission, has_encrypted_files))
        })
    };
    // If signing fails, roll back the edits of the operator's files.
    let (outcome, displaced, awaits_admission, has_encrypted_files) = sign().or_else(|error| {
        let is_changed = |edit: &&Edit| fs::read_to_string(&edit.file).is_ok_and(|now| now == edit.after);
        edits.iter().filter(is_changed).try_for_each(|edit| write(&edit.file, &edit.before))?;
        Err(error.context(format!("{name} was not replaced, and {} is as before", path.display())))
    })?;
    record_revoked(&session, displaced);
    if !target.common.json {
        outcome.print(&session)?;
    }
    status.iter().for_each(|status| warn_of_old_lease(status, &name, &new));
    warn_of_site_lease(&active.configuration, status.as_ref(), &name, &new);
    if running.is_some() {
        eprintln!(
            "the new machine is running: reboot it if it does not have the image and address of {name}"
        );
    } else {
        eprintln!("power on the new {name}");
    }

    if awaits_admission {
        let node = wait_for(&session.target, &new, args.timeout)?;
        session
            .sign(Request::AdmitSuccessor { machine: name.clone(), node })
            .with_context(|| format!("{name} was not admitted"))?;
    }
    if has_encrypted_files {
        secrets::encrypt_for(&session, std::slice::from_ref(&name)).with_context(|| {
            format!("{name} is replaced, but lacks its encrypted files: run `bootfabric config set` again while it runs")
        })?;
    }
    // A script gets a result only if all steps have succeeded.
    if target.common.json { outcome.print(&session) } else { Ok(()) }
}

/// Warns if the old hardware of the machine `name` still has a lease from the nodes.
fn warn_of_old_lease(status: &Status, name: &str, new: &[String]) {
    let old = status.machines.iter().filter(|machine| machine.name == name && !new.contains(&machine.mac));
    for lease in status.leases.iter().filter(|lease| lease.state == "bound") {
        if old.clone().any(|machine| machine.mac == lease.client) {
            eprintln!(
                "Warning: the old machine still has a lease of {}; the new one gets another address if it boots \
                 before that lease ends",
                lease.address
            );
        }
    }
}

/// Says what the site's DHCP server needs, if that gives the machine `name` its fixed address.
fn warn_of_site_lease(before: &Configuration, status: Option<&Status>, name: &str, new: &[String]) {
    let Some(address) = before.addresses_of(name).first() else { return };
    let is_proxy = status.and_then(|status| status.dhcp.as_ref()).is_some_and(|dhcp| !dhcp.gives_addresses);
    let nics = before.by_hardware().filter(|(_, owner)| *owner == name).map(|(mac, _)| mac.to_string());
    let old: Vec<String> = nics.filter(|mac| !new.contains(mac)).collect();
    if !old.is_empty() && (is_proxy || before.authority_at(*address) == Some(Authority::Site)) {
        eprintln!(
            "Warning: the site's DHCP server holds {address} for {} until that lease ends. Before you power on the \
             new {name}, delete the lease there, and change the reservation: `bootfabric inventory --dhcp-server` prints it",
            old.join(" or ")
        );
    }
}

/// Replaces the text of one of the operator's files atomically, so that a full disk leaves the old text.
/// Keeps the file's owner and mode, and symbolic links to it.
fn rewrite(file: &Path, text: &str) -> std::io::Result<()> {
    let file = file.canonicalize()?;
    let old = fs::File::options().write(true).open(&file)?.metadata()?;
    let mut new = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))?;
    new.write_all(text.as_bytes())?;
    // Only root can give a file to another owner. Other users may still be able to set its group.
    if fchown(&new, Some(old.uid()), Some(old.gid())).is_err() {
        let _ = fchown(&new, None, Some(old.gid()));
    }
    new.as_file().set_permissions(old.permissions())?;
    new.as_file().sync_all()?;
    Ok(new.persist(&file).map(drop)?)
}

/// Returns the node that runs on one of these MAC addresses.
fn running_node(status: &Status, macs: &[String]) -> Option<NodeId> {
    if macs.contains(&status.mac) {
        return Some(NodeId(status.node));
    }
    let machine = status.machines.iter().find(|machine| machine.online && macs.contains(&machine.mac))?;
    status.peers.iter().find(|peer| Some(peer.address) == machine.address).map(|peer| peer.node)
}

/// A change of one of the operator's files.
struct Edit {
    file: PathBuf,
    before: String,
    after: String,
}

/// Returns the changes of the files at `path` that give the machine `name` its new identifiers.
fn edit(path: &Path, name: &str, macs: &[String], uuid: Option<&str>) -> anyhow::Result<Vec<Edit>> {
    let folder = Folder::read(path).map_err(|error| listed(path, error))?;
    let files = if path.is_dir() {
        folder.texts().map(|file| path.join(file)).collect()
    } else {
        vec![path.to_owned()]
    };
    let list = macs.iter().map(|mac| format!("\"{mac}\"")).collect::<Vec<_>>().join(", ");
    let mac = if macs.len() == 1 { list } else { format!("[{list}]") };
    let values =
        [("mac", mac), ("uuid", format!("{:?}", uuid.unwrap_or_default())), ("client-id", "\"\"".into())];
    let mut edits = Vec::new();
    let mut found = Vec::new();
    for file in files {
        let before =
            fs::read_to_string(&file).with_context(|| format!("cannot read {} as UTF-8", file.display()))?;
        let mut after = before.clone();
        for (field, value) in &values {
            if let Some(at) = place(&after, name, field) {
                after.replace_range(at, value);
                found.push(*field);
            }
        }
        if after != before {
            edits.push(Edit { file, before, after });
        }
    }
    let has_mac = found.contains(&"mac");
    let has_uuid = found.contains(&"uuid");
    if found.contains(&"client-id") || (has_uuid && !has_mac) {
        bail!(
            "{name} is listed by `uuid` or `client-id`: change that in the file, and run `bootfabric config set`"
        );
    }
    ensure!(has_mac, "{} has no `mac` for `{name}`: add it, and run `bootfabric config set`", path.display());
    if has_uuid {
        ensure!(uuid.is_some(), "{name} is listed with a `uuid`: give the new one with --uuid");
    } else {
        ensure!(uuid.is_none(), "{name} is listed without a `uuid`: leave --uuid out");
    }
    Ok(edits)
}

/// Returns where `text` has the value of a `field` of the machine `name`.
fn place(text: &str, name: &str, field: &str) -> Option<Range<usize>> {
    let (table, _) = DeTable::parse_recoverable(text);
    let nodes = table.get_ref().get("node")?.get_ref().as_table()?;
    Some(nodes.get(name)?.get_ref().as_table()?.get(field)?.span())
}

/// Waits until a machine with one of these MAC addresses asks to be admitted, or has a voucher.
fn wait_for(target: &TargetArgs, macs: &[String], timeout: Duration) -> anyhow::Result<NodeId> {
    crate::cli::wait::until(&target.node, |watch| {
        let MemberPresence { waiting, machines, .. } =
            target.node.ask(&node::control::Request::Members, None)?;
        let waiting = waiting.into_iter().map(|machine| (machine.mac, machine.node));
        let vouched = machines.into_iter().filter(|machine| machine.is_vouched);
        let all = waiting.chain(vouched.map(|machine| (machine.mac.to_string(), machine.node)));
        let nodes: Vec<NodeId> = all.filter(|(mac, _)| macs.contains(mac)).map(|(_, node)| node).collect();
        match nodes.as_slice() {
            [] => ensure!(
                watch.waited() < timeout,
                "the configuration is set, but the new machine has not asked to be admitted: power it on, and run \
                 this command again"
            ),
            [one] => return Ok(Some(*one)),
            _ => bail!(
                "several waiting machines report this address: admit one by its id (`bootfabric member ls`)"
            ),
        }
        Ok(None)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_replaced_as_a_whole_and_keeps_its_mode_and_its_link() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| directory.path().join(name));
        fs::write(&file, "old").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let old = fs::File::open(&file).unwrap();
        let mode = file.metadata().unwrap().mode();
        rewrite(&link, "new").unwrap();
        assert_eq!(std::io::read_to_string(old).unwrap(), "old", "it was never truncated");
        assert_eq!(
            (fs::read_to_string(&file).unwrap(), file.metadata().unwrap().mode()),
            ("new".into(), mode)
        );
    }

    #[test]
    fn only_the_identifiers_change_however_the_file_is_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let change = |text: &str, uuid| {
            fs::write(&file, text).unwrap();
            edit(file.path(), "n1", &["new".to_owned()], uuid).map(|edits| edits[0].after.clone())
        };
        for form in [
            "[node.n1] # old\nmac = OLD # old\n[node.n2]\nmac = 'old'\n",
            "\u{feff}# ä\r\n[node]\r\nn1.mac = OLD\r\n",
            "node.n1 = {group = 'old', mac = OLD}",
        ] {
            for old in ["'old'", "[\"a\", \"b\"]"] {
                assert_eq!(change(&form.replace("OLD", old), None).unwrap(), form.replace("OLD", "\"new\""));
            }
        }
        let both = "node.n1 = {uuid = 'a', mac = 'b'}";
        assert_eq!(change(both, Some("u")).unwrap(), "node.n1 = {uuid = \"u\", mac = \"new\"}");
        for (text, why) in
            [("node.n2.mac = 'a'", "no `mac`"), ("node.n1.uuid = 'a'", "config set"), (both, "--uuid")]
        {
            assert!(change(text, None).unwrap_err().to_string().contains(why), "{text}");
        }
    }
}
