//! `bootfabric config import`: converts a list of machines from another tool.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use config::configuration::folder::Folder;
use config::configuration::{Problem, Problems, Subnet, one_text, stored};
use config::import::files::Disk;
use config::import::subnets::Subnets;
use config::import::{format, list};
use fabric::trust::{MAX_CONFIGURATION, Settings, encode_configuration};
use ipnet::Ipv4Net;
use model::settings::configuration_files;
use model::text::Printable;
use operator::publish::Fabric;
use operator::request::Checks;

use super::{Roots, review};
use crate::cli::output::{print_json, print_line};
use crate::cli::target::TargetArgs;

/// Largest file in MiB. A nodes.conf of 10,000 machines has about 4.
const MAX_FILE: u64 = 16;

/// Options of `config import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The configuration goes to standard output, and what was not carried over to
standard error. Passwords are never carried over. Nothing is signed.
  bootfabric config import delivery.csv >cluster/nodes.toml
  bootfabric config import /etc/dhcp/dhcpd.conf >cluster/nodes.toml
  bootfabric config set cluster

The content shows the format: a CSV list, Kea's kea-dhcp4.conf, ISC's dhcpd.conf
or dhcpd.leases, dnsmasq's configuration or dhcp-hostsfile, /etc/ethers, an
Ansible inventory in INI or YAML, or Warewulf's nodes.conf. Included files are
read too. For a DHCP server's file, the result leaves the addresses to that
server, and boots only the listed machines.

Fields of a list: name, mac, address, group, rack, image, kernel-args, bmc,
bmc-mac, bmc-user, bmc-port, bmc-protocol. Titles and cells show which column
has which.
  --column mac=\"LAN2 MAC\"   takes the column with this title
  --column name=3           takes the third column
  --column address=         takes no column
  --only Role=Server        takes only these rows
In an Ansible inventory, --column names a variable.
See docs/08-integrations/10-import.md and docs/08-integrations/09-warewulf.md.

Exit status: 1 if the file has errors. The other machines are still printed.")]
pub(super) struct Args {
    /// A list of machines, in one of the formats below
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// User for the BMCs that have none in the file
    #[arg(long, value_name = "USER")]
    bmc_user: Option<String>,
    /// Read a field from the column with this title or number; repeatable
    #[arg(long, value_name = "FIELD=TITLE")]
    column: Vec<list::Choice>,
    /// Read only the rows with this value in a column; repeatable
    #[arg(long, value_name = "TITLE=VALUE")]
    only: Vec<list::Filter>,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    let fabric = args.target.open()?;
    let settings = fabric.settings()?;
    let routed = routed_subnets(&fabric, &settings);
    let networks =
        routed.iter().map(|subnet| Ipv4Net::new(subnet.network.address(), subnet.network.prefix()));
    let subnets = Subnets {
        own: Ipv4Net::new(settings.subnet.network, settings.subnet.prefix)?,
        routed: &networks.collect::<Result<Vec<_>, _>>()?,
    };
    let file = args.file.display().to_string();
    let text = read(&args.file)?;
    let mut draft = format::read(&format::Input {
        path: &args.file,
        text: &text,
        disk: &OwnDisk,
        subnets,
        columns: &args.column,
        filters: &args.only,
        bmc_user: args.bmc_user.as_deref(),
    })?;
    let active = configuration_files(&fabric.store, &settings).unwrap_or_default();
    draft.leave_addresses_to_server(&stored::as_written(&active), subnets.own);
    let imported = draft.finish(subnets, |text| check(text, &routed, &fabric, &settings))?;
    if args.target.common.json {
        print_json(&imported)?;
    } else {
        print_line(imported.configuration.trim_end())?;
        for note in &imported.notes {
            eprintln!("note: {file}: {}", Printable::line(note));
        }
        for remark in &imported.not_carried_over {
            let label = if remark.is_error { "error" } else { "not carried over" };
            let file = remark.file.as_ref().unwrap_or(&file);
            let line = format!("{label}: {file}:{}: {remark}", remark.line);
            eprintln!("{}", Printable::line(&line));
        }
    }
    let errors = imported.not_carried_over.iter().filter(|remark| remark.is_error).count();
    let machines = imported.machines;
    ensure!(errors == 0, "{machines} machine(s) imported, but {file} has {errors} error(s): correct them");
    ensure!(machines > 0, "{file} lists no machine");
    eprintln!("{machines} machine(s) imported");
    Ok(())
}

/// Returns the subnets behind relays that the active configuration has; none if this computer cannot read it.
fn routed_subnets(fabric: &Fabric, settings: &Settings) -> Vec<Subnet> {
    let Ok(active) = fabric.configuration(settings) else { return Vec::new() };
    active.subnets().filter(|subnet| subnet.network != active.link().network).cloned().collect()
}

/// Returns a `[subnet]` section with all that the addresses of machines depend on.
fn section(Subnet { network, ranges, routers, .. }: &Subnet) -> String {
    let pools: Vec<String> = ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
    let routers: Vec<String> = routers.iter().map(ToString::to_string).collect();
    format!(
        "[subnet.\"{}/{}\"]\npools = {pools:?}\nrouters = {routers:?}\n",
        network.address(),
        network.prefix()
    )
}

/// Returns what `config check` finds in `text`, beside the sections of the `routed` subnets.
fn check(
    text: &str,
    routed: &[Subnet],
    fabric: &Fabric,
    settings: &Settings,
) -> anyhow::Result<Vec<Problem>> {
    const NAME: &str = "cluster.toml";
    let too_large = || {
        anyhow::anyhow!(
            "the result is too large: it has {} KiB, and the limit of a configuration is {} KiB. Import fewer \
             machines, or leave out a field like `--column bmc=` and set it for a range of machines",
            text.len() >> 10,
            MAX_CONFIGURATION >> 10
        )
    };
    encode_configuration(&one_text(text)).map_err(|_| too_large())?;
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let sections: String = routed.iter().map(section).collect();
    for (name, content) in [(NAME, text), ("subnets.toml", &sections)] {
        let path = directory.path().join(name);
        std::fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
    }
    let mut problems = match Folder::read(directory.path())
        .and_then(|folder| review(folder, Some(fabric), settings, Checks::default(), &Roots::default()))
    {
        Ok(checked) => {
            let mut faults = [checked.errors, checked.faults].concat();
            // Drop the faults on line 1. That line has no field, and gets the faults that an image has with any configuration.
            faults.retain(|fault| fault.line > 1);
            faults
        }
        Err(error) => error.downcast::<Problems>()?.0,
    };
    // Keep only the problems of the imported text. In a lab, the check adds a file with the lab's own entries.
    problems.retain(|problem| problem.file == NAME);
    Ok(problems)
}

/// The disk of this computer.
struct OwnDisk;

impl Disk for OwnDisk {
    fn read(&self, path: &Path) -> anyhow::Result<String> {
        // A pipe would never end.
        ensure!(path.is_file() || !path.exists(), "{} is not a plain file", path.display());
        read(path)
    }

    fn list(&self, path: &Path) -> Option<Vec<String>> {
        let files = std::fs::read_dir(path).ok()?.flatten().filter(|entry| entry.path().is_file());
        Some(files.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
    }
}

/// Reads the text of a file to import.
fn read(path: &Path) -> anyhow::Result<String> {
    let name = path.display().to_string();
    let bytes =
        linux::file_head::read(path, (MAX_FILE << 20) + 1).with_context(|| format!("cannot read {name}"))?;
    ensure!(bytes.len() as u64 <= MAX_FILE << 20, "{name} is too large: the limit is {MAX_FILE} MiB");
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        bail!("{name} is a workbook: save its sheet as CSV");
    }
    format::decode(&name, &bytes)
}
