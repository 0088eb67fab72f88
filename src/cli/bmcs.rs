//! `bootfabric bmc`: the passwords and pinned certificates of BMCs, which stay on this computer.

mod password_list;

use std::collections::BTreeSet;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use bmc::failure::Failure;
use bmc::fleet::present_key;
use bmc::vault::{ALL, Password, Source, Vault};
use clap::Subcommand;
use config::configuration::bmc::Protocol;
use config::configuration::directory::Directory;
use config::configuration::names::{fold, typed};
use model::encoding;
use model::text::Table;
use serde_json::json;

use super::bmc_target::{Bmcs, PaceArgs, error_json, excuses, folded, lines, verdict};
use super::output::{confirm, print_json, print_line, print_table};
use super::target::TargetArgs;
use super::terminal::Mode;

/// Most bytes of standard input that are read for a password.
const MAX_INPUT: u64 = 4096;
/// Most bytes of a list of passwords: 100,000 machines with long ones.
const MAX_LIST: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Store the password of BMCs on this computer
    #[command(after_help = "\
It asks for the password, or reads it from standard input. A machine uses its
own password, else that of its last group that has one, else that of all.

Examples:
  bootfabric bmc password all
  bootfabric bmc password --list delivery.txt
  bootfabric bmc password @gpu --command 'pass show bmc/{name}'")]
    Password(PasswordArgs),
    /// Pin the present certificates of BMCs, such as replaced ones
    Trust(TrustArgs),
    /// List BMCs with their users, password entries and pinned keys
    Ls(ListArgs),
}

#[derive(Debug, clap::Args)]
struct PasswordArgs {
    /// Machines and groups, such as n[01-32],@gpu; or all
    #[arg(value_name = "RANGE", required_unless_present = "list")]
    range: Option<String>,
    /// Read lines of a machine's name and its password
    #[arg(long, value_name = "FILE", conflicts_with_all = ["range", "command", "remove"])]
    list: Option<PathBuf>,
    /// Store a shell command that prints the password
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,
    /// Remove the stored password
    #[arg(long, conflicts_with = "command")]
    remove: bool,
    // Catches a password that is given as an argument: clap's error message would print it.
    #[arg(hide = true)]
    mistaken: Vec<String>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct TrustArgs {
    /// Machines and groups, such as n[01-32],@gpu; or all
    #[arg(value_name = "RANGE")]
    range: String,
    /// Skip confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pace: PaceArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// Machines and groups, such as n[01-32],@gpu
    #[arg(value_name = "RANGE", default_value = ALL)]
    range: String,
    #[command(flatten)]
    target: TargetArgs,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Password(args) => password(args),
        Command::Trust(args) => trust(args),
        Command::Ls(args) => list(args),
    }
}

fn password(args: &PasswordArgs) -> anyhow::Result<()> {
    ensure!(
        args.mistaken.is_empty(),
        "a password is no argument, because other users can read those: give only a RANGE, and type it when asked"
    );
    let home = args.target.home()?;
    home.trust_root()?;
    let Bmcs { configuration, .. } = Bmcs::open(&args.target)?;
    let vault = Vault::of(&home);
    let directory = Directory::of(&configuration);
    if let Some(file) = &args.list {
        return store_list(args, file, &vault, &directory);
    }
    let stored = vault.passwords()?;
    let range = args.range.as_deref().unwrap_or_default();
    let mut keys = BTreeSet::new();
    for entry in typed(range).map_err(anyhow::Error::msg)? {
        // A machine or a group may have left the configuration since.
        let is_stored = args.remove && stored.0.contains_key(&entry);
        if !is_stored {
            configuration.select_among(&entry, &directory).map_err(anyhow::Error::msg)?;
        }
        let machine = directory.find(&entry);
        let group = entry.trim_prefix('@');
        // The vault's keys are the configured name of a machine, `all`, or `@GROUP`.
        let key = if is_stored || machine == Some(entry.as_str()) {
            entry.clone()
        } else if group == ALL {
            ALL.to_owned()
        } else if let Some(machine) = machine
            && !configuration.has_group(group)
        {
            machine.to_owned()
        } else {
            format!("@{group}")
        };
        keys.insert(key);
    }
    let list = fold(keys.iter().map(String::as_str));
    let source = if args.remove {
        None
    } else if let Some(command) = &args.command {
        Some(Source::Command(command.clone()))
    } else {
        Some(Source::Password(read_password(&list)?))
    };
    vault.change(|passwords| {
        for key in &keys {
            if let Some(source) = &source {
                passwords.0.insert(key.clone(), source.clone());
            } else if passwords.0.remove(key).is_none() {
                bail!("`{key}` has no password of its own: see `bmc ls`");
            }
        }
        Ok(())
    })?;
    let passwords = vault.passwords()?;
    let has_other = |name: &String| {
        passwords.entry(name, configuration.groups_of(Some(name))).is_some_and(|(key, _)| !keys.contains(key))
    };
    let others: Vec<String> = configuration.select(range).into_iter().flatten().filter(has_other).collect();
    if !args.remove && !others.is_empty() {
        eprintln!("note: a more specific password takes precedence for {}: see `bmc ls`", folded(&others));
    }
    if matches!(&source, Some(Source::Password(password)) if password.is_padded()) {
        note_spaces(&list);
    }
    report(args, &vault, &keys)
}

fn store_list(args: &PasswordArgs, file: &Path, vault: &Vault, directory: &Directory) -> anyhow::Result<()> {
    let place = file.display();
    let bytes = linux::file_head::read(file, MAX_LIST).with_context(|| format!("cannot read {place}"))?;
    ensure!((bytes.len() as u64) < MAX_LIST, "{place} is longer than 16 MiB: split it");
    let text = encoding::decode(&bytes).map_err(|error| anyhow!("{place}:{}: {error}", error.line))?;
    let list =
        password_list::parse(&text, directory).map_err(|(line, why)| anyhow!("{place}:{line}: {why}"))?;
    ensure!(
        !list.is_empty(),
        "{place} has no passwords: write a name, a space and the password on each line"
    );
    let padded =
        fold(list.iter().filter(|(_, password)| password.is_padded()).map(|(name, _)| name.as_str()));
    let is_spaced = |password: &Password| !password.is_padded() && password.has_space();
    let spaced = fold(list.iter().filter(|(_, password)| is_spaced(password)).map(|(name, _)| name.as_str()));
    if !spaced.is_empty() {
        eprintln!(
            "note: the password of {spaced} has several words: a user or a comment must not be on its line"
        );
    }
    let keys = list.keys().cloned().collect();
    vault.change(|passwords| {
        passwords.0.extend(list.into_iter().map(|(name, password)| (name, Source::Password(password))));
        Ok(())
    })?;
    if !padded.is_empty() {
        note_spaces(&padded);
    }
    report(args, vault, &keys)
}

fn note_spaces(list: &str) {
    eprintln!(
        "note: the password of {list} begins or ends with a space: if that is a mistake, store it again"
    );
}

/// Says which entries have changed.
fn report(args: &PasswordArgs, vault: &Vault, keys: &BTreeSet<String>) -> anyhow::Result<()> {
    let file = vault.passwords_path();
    if args.target.common.json {
        return print_json(&json!({ "entries": keys, "removed": args.remove, "file": file }));
    }
    let done = match args.command {
        None if args.remove => "removed the password of",
        None => "stored the password of",
        Some(_) => {
            eprintln!("note: the command has not run yet: `bootfabric power status` tries it");
            "stored the password command of"
        }
    };
    print_line(&format!("{done} {} in {}", fold(keys.iter().map(String::as_str)), file.display()))
}

fn read_password(list: &str) -> anyhow::Result<Password> {
    let stdin = std::io::stdin();
    let mut line = String::new();
    if stdin.is_terminal() {
        let _hidden = Mode::hidden()?;
        eprint!("BMC password of {list}: ");
        stdin.read_line(&mut line)?;
        // A typing error would count as a failed login on every BMC.
        let mut again = String::new();
        eprint!("Again: ");
        stdin.read_line(&mut again)?;
        ensure!(line == again, "the two passwords differ: nothing was changed");
    } else {
        let mut bytes = Vec::new();
        stdin.take(MAX_INPUT).read_to_end(&mut bytes).context("cannot read the password")?;
        line = encoding::decode(&bytes)
            .ok()
            .context("cannot read the password: it must be UTF-8 text")?
            .into_owned();
    }
    Password::try_from(line).map_err(anyhow::Error::msg)
}

/// The key of a BMC, and the one that is pinned for it.
struct Keys {
    present: String,
    pinned: Option<String>,
}

fn trust(args: &TrustArgs) -> anyhow::Result<()> {
    let bmcs = Bmcs::open(&args.target)?;
    let names = bmcs.select(&args.range)?;
    let results = args.pace.each(&names, &|name| {
        let bmc = bmcs.configuration.bmc(name).ok_or(Failure::NoBmc)?;
        if bmc.protocol == Protocol::Ipmi {
            return Ok(None);
        }
        let present = present_key(bmc, args.pace.timeout())?;
        let pinned = match &bmc.fingerprint {
            Some(configured) if *configured != present => return Err(Failure::WrongFingerprint),
            Some(configured) => Some(configured.clone()),
            None => bmcs.vault.pinned(bmc).unwrap_or_else(|_| Some("damaged".to_owned())),
        };
        Ok(Some(Keys { present, pinned }))
    });
    let machines = || names.iter().zip(&results);
    let mut new = Vec::new();
    for (name, result) in machines() {
        if let Ok(Some(keys)) = result
            && keys.pinned.as_ref() != Some(&keys.present)
        {
            new.push((name, keys));
        }
    }
    let mut has_changed = false;
    for (name, Keys { present, pinned }) in &new {
        if let Some(pinned) = pinned {
            eprintln!("{name}: the key has changed\n  from {pinned}\n  to   {present}");
            has_changed = true;
        }
    }
    ensure!(!has_changed || args.yes || confirm("Send passwords to the new keys?")?, "nothing was changed");
    for (name, keys) in new {
        if let Some(bmc) = bmcs.configuration.bmc(name) {
            bmcs.vault.pin(bmc, &keys.present, true)?;
        }
    }
    if args.target.common.json {
        let machines = machines().map(|(name, result)| {
            let keys = result.as_ref().ok().and_then(Option::as_ref);
            let present = keys.map(|keys| &keys.present);
            let before = keys.and_then(|keys| keys.pinned.as_ref());
            json!({ "name": name, "fingerprint": present, "before": before, "error": error_json(result) })
        });
        print_json(&json!({ "machines": machines.collect::<Vec<_>>() }))?;
    } else {
        let describe = |keys: &Option<Keys>| match keys {
            None => "IPMI has no certificate".to_owned(),
            Some(Keys { present, pinned }) if pinned.as_ref() == Some(present) => "unchanged".to_owned(),
            Some(_) => "pinned".to_owned(),
        };
        let texts = machines().map(|(name, result)| (name, result.as_ref().map(describe)));
        lines(texts).iter().try_for_each(|line| print_line(line))?;
    }
    verdict(&names, &results, excuses(&args.target, &names, &results))
}

fn list(args: &ListArgs) -> anyhow::Result<()> {
    let Bmcs { configuration, vault } = &Bmcs::open(&args.target)?;
    let passwords = vault.passwords()?;
    let mut machines = Vec::new();
    let mut table = Table::titled(&["NAME", "PROTOCOL", "ADDRESS", "USER", "PASSWORD-OF", "PINNED-KEY"]);
    for name in configuration.select(&args.range).map_err(anyhow::Error::msg)? {
        let Some(bmc) = configuration.bmc(&name) else { continue };
        let entry = passwords.entry(&name, configuration.groups_of(Some(&name))).map(|(key, _)| key.as_str());
        let pinned = || vault.pinned(bmc).unwrap_or_else(|_| Some("damaged".to_owned()));
        let key = bmc.fingerprint.clone().or_else(pinned).filter(|_| bmc.protocol == Protocol::Redfish);
        machines.push(json!({
            "name": name, "protocol": bmc.protocol, "address": bmc.address, "port": bmc.port, "user": bmc.user,
            "password_of": entry, "fingerprint": key,
        }));
        let entry = entry.unwrap_or("-");
        let key = key.as_deref().unwrap_or("-");
        table.row(&[&name, &bmc.protocol.name(), &bmc.authority(), &bmc.user, &entry, &key]);
    }
    if args.target.common.json {
        return print_json(&json!({ "machines": machines }));
    }
    ensure!(
        !machines.is_empty(),
        "no machine of `{}` has a BMC: set bmc.address in the configuration",
        args.range
    );
    print_table(&table)
}
