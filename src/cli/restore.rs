//! `bootfabric restore`: recovers a fabric from a backup or from a running machine.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use fabric::trust::{KeyDir, Operator, Settings};
use model::calendar::utc;
use model::settings;
use node::recover::download;
use operator::home::restore::{Restore, read_key_files};
use operator::home::{Home, backup, gaps};
use operator::publish::Fabric;

use super::backup::{bar, labels, list, warn_of_lost};
use super::output::{print_json, print_line};

#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("source").args(["file", "peer"]).required(true).multiple(true),
    after_help = "\
Examples:
  bootfabric restore lab.backup                      needs no running machine
  bootfabric restore --keys /mnt/keys --peer 10.77.0.23
  bootfabric restore lab.backup --peer 10.77.0.23    the backup, then newer data

Machines keep only the images that they need; the command names missing versions.
It never overwrites keys or a fabric. An old backup does not undo later changes:
`bootfabric up` fetches them from the machines."
)]
pub(crate) struct Args {
    /// File from `bootfabric backup`
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// IP address of a running machine, with or without a port
    #[arg(long, value_name = "ADDRESS", value_parser = parse_peer)]
    peer: Option<SocketAddr>,
    /// Copy of the directory `keys` [default: the fabric's]
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    keys: Option<PathBuf>,
    /// Restore the rest of a backup that lacks something
    #[arg(long, requires = "file")]
    allow_missing: bool,
    /// The fabric's directory [default: see `init --help`]
    #[arg(long, value_name = "DIR")]
    fabric: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_peer(text: &str) -> Result<SocketAddr, String> {
    let port = Settings::default_for_bare_switch("").swarm_port;
    let peer = text.parse().or_else(|_| text.parse::<IpAddr>().map(|address| SocketAddr::new(address, port)));
    peer.map_err(|_| "expected an IP address, like 10.77.0.23, fd77::a4d:17 or [fd77::a4d:17]:7744".into())
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let home = Home::at(args.fabric.as_deref())?;
    let mut restore = Restore::begin(&home)?;
    let (trust_root, created, operator) = match &args.file {
        Some(file) => {
            let (trust_root, created) = backup::unpack(file, &mut restore, &bar)?;
            (trust_root, created, None)
        }
        None => {
            let operator = add_keys(args.keys.as_deref(), &home, &restore)?;
            (operator.trust_root(), None, Some(operator))
        }
    };
    if let Some(peer) = args.peer {
        let operator = match operator {
            Some(operator) => operator,
            None => restore.keys().operator()?,
        };
        super::runtime()?.block_on(download(restore.store(), &operator, peer, &bar))?;
    }
    // A gap is something that a head names and the store lacks.
    let gaps = gaps::of_store(restore.store(), trust_root)?;
    // With --peer, the download has checked the configuration, and no better source exists for other gaps.
    if let Some(file) = &args.file
        && args.peer.is_none()
        && !args.allow_missing
    {
        let remedy = "nothing was restored. Use another backup, or add --peer ADDRESS to fetch that from a running \
                      machine. --allow-missing restores the rest";
        gaps::refuse_lost(&gaps, &format!("the backup {}", file.display()), remedy)?;
    }
    let fabric = restore.finish(trust_root)?;
    super::target::describe(&home, &fabric);
    warn_of_lost(&gaps, "the restored fabric");
    report(args, &home, &fabric, created)
}

/// Adds the keys in `path`, by default those of `home`, and returns their operator.
fn add_keys(path: Option<&Path>, home: &Home, restore: &Restore) -> anyhow::Result<Operator> {
    let Some(path) = path else {
        let own = home.keys();
        let missing =
            format!("there are no keys in {}: name your copy of them with --keys DIR", own.path().display());
        ensure!(home.has_keys(), missing);
        return Ok(own.operator()?);
    };
    let inside = path.join("keys");
    let keys = KeyDir::backup(if inside.is_dir() { &inside } else { path });
    ensure!(keys.path().is_dir(), "{} is not a directory: --keys takes your copy of `keys`", path.display());
    let operator = keys.operator().with_context(|| format!("cannot use the keys in {}", path.display()))?;
    restore.add_keys(operator.trust_root(), &read_key_files(keys.path())?)?;
    Ok(operator)
}

fn report(args: &Args, home: &Home, fabric: &Fabric, created: Option<u64>) -> anyhow::Result<()> {
    let settings = fabric.settings()?;
    let (complete, missing) = labels(fabric)?;
    let history = settings::earlier_settings(&fabric.store, &fabric.trust_root)?.len();
    if let Ok(operator) = home.operator()
        && let Err(error) = fabric.heads.check_key(operator.grant().operator(), operator.grant().name())
    {
        eprintln!("Warning: this directory cannot sign: {error}");
    }
    if args.json {
        return print_json(&serde_json::json!({
            "fabric": home.path(), "trust_root": fabric.trust_root, "settings": settings, "history": history,
            "versions": complete, "missing": missing, "backup_created": created.map(utc),
        }));
    }
    let kind = if settings.private { "" } else { "open " };
    print_line(&format!("restored {kind}fabric `{}` in {}", settings.name, home.path().display()))?;
    if let Some(created) = created {
        print_line(&format!("backup         of {}", utc(created)))?;
    }
    print_line(&format!(
        "configuration  {}, with {} earlier",
        settings.generation,
        history.saturating_sub(1)
    ))?;
    print_line(&format!("images         {}", list(&complete)))?;
    if !missing.is_empty() {
        let why = if args.peer.is_some() { "no machine that answered kept" } else { "the backup lacks" };
        print_line(&format!("missing        {}", list(&missing)))?;
        print_line(&format!(
            "               {why} these. If no other administrator has them, `image rm` removes them from the whole fabric"
        ))?;
    }
    if home.keys().has_root_key() {
        print_line(&format!("The root key is in {}: keep it offline.", home.keys().path().display()))?;
    }
    print_line(match args.peer {
        Some(_) => "Next: start the node with `bootfabric up`.",
        None => {
            "Next: start the node with `bootfabric up`. It fetches later changes; wait for that before you sign any."
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_either_family_and_may_have_a_port() {
        for (typed, meant) in [
            ("172.20.0.9", "172.20.0.9:7744"),
            ("fd12::ac14:9", "[fd12::ac14:9]:7744"),
            ("[fd12::ac14:9]:7000", "[fd12::ac14:9]:7000"),
        ] {
            assert_eq!(parse_peer(typed).unwrap().to_string(), meant);
        }
        assert!(parse_peer("fd12::/64").is_err());
    }
}
