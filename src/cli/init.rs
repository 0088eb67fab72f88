//! `bootfabric init`: creates a fabric.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::Context;
use fabric::trust::{AdmissionKey, Settings, Subnet};
use ipnet::Ipv4Net;
use linux::interface::parse_cidr;
use model::identity::KeepIdentity;
use model::identity::policy::Admit;
use model::ports::{self, Ports};
use model::secure_boot::CERTIFICATE_HEAD;
use operator::home::Home;
use operator::publish::Fabric;

use super::output::{print_json, print_line};

/// The note for a new fabric whose machines would wait for admission after each reboot.
const RETURNING: &str = "\
Note: a machine waits to be admitted again after each reboot through its firmware,
even if it has a TPM. To let machines return unattended, choose one of these:
  bootfabric secure-boot init              they keep a key while Secure Boot is on
  bootfabric member keep-identity always   the same without it, on a trusted switch
  admit = \"listed\" in the configuration    for machines with neither TPM nor UEFI";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The default directory is /var/lib/bootfabric for root, else
~/.local/share/bootfabric. BOOTFABRIC_DIR sets another: in the environment, or
for root in the service's settings, /etc/default/bootfabric.

The directory holds the fabric's keys: anyone who can read them can sign images.
Daily work needs keys/operator.key only; keep keys/root.key in a safe place.
`bootfabric backup` saves it, without BMC passwords and the secret command.

Bare machines get their addresses from the pool. The default suits a dedicated
switch; on an existing network, specify its subnet and an unused range.

Only members get images and configuration; kernel, first stage and loaders are
public. A member admits each machine that it sees boot from the network. With
--private an operator does, and `admit` in the configuration changes that later.

A machine that keeps its key across reboots is admitted only once. With `auto`
it does so while Secure Boot is on. See `member keep-identity --help`.")]
pub(crate) struct Args {
    /// The fabric's directory
    #[arg(long, value_name = "DIR")]
    fabric: Option<PathBuf>,
    /// Name of the fabric
    #[arg(long, default_value = "fabric")]
    name: String,
    /// Subnet of the machines
    #[arg(long, value_name = "A.B.C.D/N", requires = "pool", value_parser = parse_cidr)]
    subnet: Option<Ipv4Net>,
    /// Addresses for machines
    #[arg(long, value_name = "FIRST-LAST", requires = "subnet", value_parser = parse_pool)]
    pool: Option<(Ipv4Addr, Ipv4Addr)>,
    /// TCP port of every node's HTTP service
    #[arg(long, value_name = "PORT", default_value_t = ports::HTTP, value_parser = parse_port)]
    http_port: u16,
    /// Let only an operator admit machines
    #[arg(long)]
    private: bool,
    /// Keep machines' keys: always, never
    #[arg(long, value_name = "WHEN", default_value = "auto", hide_possible_values = true)]
    keep_identity: KeepIdentity,
    /// Sign images for UEFI Secure Boot
    #[arg(long)]
    secure_boot: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_pool(text: &str) -> Result<(Ipv4Addr, Ipv4Addr), String> {
    let error = || format!("`{text}` is not a range of addresses, like 10.77.0.16-10.77.0.239");
    let (first, last) = text.split_once('-').ok_or_else(error)?;
    Ok((first.trim().parse().map_err(|_| error())?, last.trim().parse().map_err(|_| error())?))
}

fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.trim().parse().map_err(|_| format!("`{text}` is not a port, like 7780"))?;
    Ports::default().check_http(port)
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let home = Home::at(args.fabric.as_deref())?;
    let mut settings = Settings::default_for_bare_switch(&args.name);
    if let (Some(subnet), Some((first, last))) = (args.subnet, args.pool) {
        settings.subnet = Subnet { network: subnet.network(), prefix: subnet.prefix_len() };
        settings.pool_first = first;
        settings.pool_last = last;
    }
    // Every new fabric is for members only. `--private` only decides who admits them: see `admit` below.
    settings.private = true;
    settings.http_port = args.http_port;
    let trust_root = home.init(&settings)?;
    home.describe(trust_root, &settings)?;
    let admit = if args.private { Admit::Operator } else { Admit::Members };
    home.add_first_head(Admit::HEAD, admit.target())?;
    if admit == Admit::Members {
        for (name, target) in AdmissionKey::generate()?.heads() {
            home.add_first_head(&name, target)?;
        }
    }
    if args.keep_identity != KeepIdentity::default() {
        home.add_first_head(KeepIdentity::HEAD, args.keep_identity.target())?;
    }
    if args.secure_boot {
        let remedy = "the fabric is created, but without Secure Boot: repeat `bootfabric secure-boot init`";
        let fabric = Fabric::of(home.store()?, trust_root)?;
        let certificate = super::secure_boot::prepare_keys(&home, &fabric, None).context(remedy)?;
        drop(fabric);
        home.add_first_head(CERTIFICATE_HEAD, certificate)?;
    }
    if args.json {
        let mut settings = serde_json::to_value(&settings)?;
        // `docs/10-reference/03-json.md` shows this field.
        settings["machines"] = serde_json::Value::Null;
        return print_json(
            &serde_json::json!({ "fabric": home.path(), "trust_root": trust_root, "settings": settings }),
        );
    }
    print_line(&format!("created fabric `{}` in {}", settings.name, home.path().display()))?;
    print_line(&format!("trust root  {trust_root}"))?;
    print_line(&format!(
        "addresses   {} to {} in {} ({} machines)",
        settings.pool_first,
        settings.pool_last,
        settings.subnet,
        settings.pool_size()
    ))?;
    if settings.http_port != ports::HTTP {
        print_line(&format!("HTTP port   {}", settings.http_port))?;
    }
    print_line(if args.private {
        "members     only machines admitted by `bootfabric member admit`"
    } else {
        "members     the machines that boot from it"
    })?;
    if args.keep_identity != KeepIdentity::default() {
        print_line(&format!(
            "identity    {}",
            super::member::meaning_of(args.keep_identity, settings.private)
        ))?;
    }
    if args.private && args.keep_identity == KeepIdentity::Auto && !args.secure_boot {
        eprintln!("{RETURNING}");
    }
    if args.keep_identity == KeepIdentity::Always {
        eprintln!("{}", super::member::WITHOUT_SECURE_BOOT);
    }
    if args.secure_boot {
        print_line(
            "images      signed for Secure Boot; `bootfabric secure-boot enrol` puts the keys into firmware",
        )?;
    }
    print_line("Next: build an image with `bootfabric image build`, then boot machines with `bootfabric up`.")
}
