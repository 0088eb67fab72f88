//! `bootfabric lab try`: tests that an image boots before real machines use it.
//!
//! The image is built, or copied from a fabric, with the rights of the user. Then this command starts itself in a sandbox,
//! with `--inside`, and boots the machines there. `--site` adds a *site*: a simulated existing network with its own DHCP server.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use fabric::store::{Store, StoreOptions};
use fabric::trust::{Arch, Release};
use image::versions;
use lab::boot_watch::Failure;
use lab::capacity::require_memory;
use lab::daemon::Daemon;
use lab::page::page;
use lab::rehearsal::{
    Attempt, IN_SITE, Rehearsal, WITH_DISPLAY, WITH_FACTORY_KEYS, WITH_SECURE_BOOT, first_machine,
    network_lines, topology,
};
use lab::sandbox::{Prerequisites, STOPPED, WorkDir};
use lab::site::Report;
use lab::topology::Topology;
use lab::topology::devices::{Disk, NicModel, check_disks};
use lab::topology::families::Network;
use lab::topology::needs::{self, Feature};
use lab::verdict::{junit, site_case, verdict};
use model::foreign::Manifest;
use model::root_memory;
use model::secure_boot::{self, SHIM, SIGNED_IMAGE};
use operator::home::Home;
use operator::publish::Fabric;

use super::client::{NAME, SOCKET};
use super::{prepare, site};
use crate::cli::output::{print_json, print_line};
use crate::cli::time;
use crate::cli::{runtime, until_stopped};

/// The fabric's directory in the working directory.
const HOME: &str = "fabric";
/// The topology file in the working directory.
const TOPOLOGY: &str = "lab.toml";
/// The reports in the working directory.
const JUNIT: &str = "junit.xml";
const REPORT: &str = "report.html";
/// The option that skips confirmation: lab commands run non-interactively.
const YES: &str = "--yes";
/// Name of an image that is built for the lab.
const IMAGE: &str = "try";
/// Minimum machine memory, and the allowance for the running system on top of the image, in MiB.
const LEAST_MIB: u64 = 1024;
const SYSTEM_MIB: u64 = 384;
/// The copies of a foreign image that a machine may hold: that of iPXE, that of the kernel, and two for unpacking it.
const FOREIGN_COPIES: u64 = 4;
/// How long machines run with `--site`, in lease times. Above 1, to catch a node that confirms its lease only at its start.
const LEASE_TIMES: f64 = 1.25;

/// The option of `image build` that adds a shim.
const WITH_SHIM: &str = "--shim";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Boots a BIOS machine from this computer, then a UEFI machine from the first
machine alone. Exits with status 0 only if both become healthy. Needs neither
root nor KVM, but takes a few minutes without KVM.

IMAGE is any `image build` source, with build options after `--`, or
NAME[@VERSION][/ARCH] from your fabric. A foreign image needs --expect.
An image for arm64 gets two arm64 machines.

Examples:
  bootfabric lab try base.toml
  bootfabric lab try base.toml -- --arch arm64
  bootfabric lab try debian@7 --from 6 --health 'systemctl is-active slurmd'
  bootfabric lab try memtest --expect Memtest86+
  bootfabric lab try docker://registry.lab/base:12 -- --kernel linux-image.deb")]
pub(super) struct Args {
    /// Recipe, root filesystem, container image, or NAME@VERSION
    image: String,
    /// Health check command
    #[arg(long, value_name = "COMMAND", default_value = "", hide_default_value = true)]
    health: String,
    /// Text that a foreign image prints on its console
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["health", "from", "secure_boot"])]
    expect: Option<String>,
    /// Boot this version, then upgrade with a rollout
    #[arg(long, value_name = "VERSION")]
    from: Option<String>,
    /// Extra options for `rollout start`
    #[arg(long, value_name = "OPTIONS", requires = "from", allow_hyphen_values = true)]
    rollout: Option<String>,
    /// Memory of each machine in MiB [default: as needed]
    #[arg(long, value_name = "MIB")]
    memory: Option<u32>,
    /// virtio, e1000e or vmxnet3
    #[arg(long, value_name = "MODEL", default_value_t)]
    card: NicModel,
    /// Add a disk, like nvme:4G or sata:1G:SERIAL
    #[arg(long = "disk", value_name = "DISK")]
    disks: Vec<Disk>,
    /// Give the UEFI machine Secure Boot and a TPM
    #[arg(long, conflicts_with = "card")]
    secure_boot: bool,
    /// Give it Secure Boot with the factory's keys
    #[arg(long, conflicts_with_all = ["card", "secure_boot"])]
    factory_keys: bool,
    /// Boot beside a site's DHCP server, and check the leases
    #[arg(long, conflicts_with = "expect")]
    site: bool,
    /// ipv4, both or ipv6
    #[arg(long, value_name = "KIND", value_enum, default_value_t, hide_possible_values = true)]
    network: Network,
    /// Timeout for becoming healthy
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = time::seconds)]
    patience: u32,
    /// Write a JUnit report
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Write an HTML report: verdict, times and consoles
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Keep the lab after a failure, until Ctrl-C
    #[arg(long)]
    keep_on_failure: bool,
    /// Keep consoles and events in DIR
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// The fabric's directory [default: see `init --help`]
    #[arg(long, value_name = "DIR")]
    fabric: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Boot the lab of this directory: the caller has made the namespaces
    #[arg(long, value_name = "DIR", hide = true)]
    inside: Option<PathBuf>,
    /// The fabric's directory there
    #[arg(long, value_name = "DIR", hide = true)]
    home_inside: Option<PathBuf>,
    /// The image in that fabric, with its version and architecture
    #[arg(long, value_name = "IMAGE", hide = true, requires = "inside")]
    version_inside: Option<String>,
    /// Options for `bootfabric image build`
    #[arg(last = true, value_name = "OPTIONS")]
    build: Vec<String>,
}

pub(super) fn run(args: &Args) -> anyhow::Result<()> {
    if let Some(work) = &args.inside {
        return rehearse(args, work);
    }
    // Fail early if a report cannot be written.
    for path in [&args.junit, &args.report].into_iter().flatten() {
        let file = File::options().create(true).append(true).open(path);
        file.with_context(|| format!("cannot write {}", path.display()))?;
    }
    let done = prepare_and_run(args);
    if let Err(error) = &done {
        report_error(args, &format!("{error:#}"))?;
    }
    let status = done?;
    // The inner command has already printed the reason.
    std::process::exit(status)
}

/// Writes the JUnit and HTML reports of a test that failed before it had a verdict.
fn report_error(args: &Args, why: &str) -> anyhow::Result<()> {
    let failure = Failure { phase: "preparation".into(), why: why.into(), ..Failure::default() };
    let attempts = [Attempt {
        firmware: "lab".to_owned(),
        what: "was prepared".to_owned(),
        seconds: 0,
        failure: Some(failure),
    }];
    for (path, text) in
        [(&args.junit, junit(&args.image, &attempts)), (&args.report, page(&args.image, false, why, &[]))]
    {
        if let Some(path) = path {
            std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    Ok(())
}

/// Builds or copies the image, and boots the machines. Returns the exit status.
fn prepare_and_run(args: &Args) -> anyhow::Result<i32> {
    crate::cli::rollout::commands::check_syntax("--health", &args.health)?;
    ensure!(args.expect.as_ref().is_none_or(|text| !text.trim().is_empty()), "--expect needs a text");
    ensure!(
        !args.site || args.network == Network::Ipv4,
        "the site has only IPv4: leave out --network or --site"
    );
    check_disks(&args.disks).map_err(anyhow::Error::msg)?;
    if is_source(args) && !args.build.iter().any(|word| word.starts_with("--program")) {
        crate::cli::own_program::check()?;
    }
    let prerequisites = Prerequisites::in_sandbox()?;
    prerequisites.require()?;
    let is_arm64 = arch(args) == Some(Arch::Aarch64);
    if is_arm64 {
        check_arm64(args)?;
    }
    let time = match (prerequisites.accelerator.as_str(), args.from.is_some()) {
        _ if is_arm64 => "about five minutes",
        ("kvm", _) => "about a minute",
        (_, false) => "about two minutes, without KVM",
        (_, true) => "about four minutes, without KVM",
    };
    let build =
        if is_source(args) { "Building the image, which takes up to five minutes. Then two" } else { "Two" };
    if args.secure_boot {
        let mut features = vec![Feature::Tpm, Feature::SecureBoot];
        if is_source(args) {
            features.push(Feature::Signing);
        }
        needs::require(&features, image::uki::STUB)?;
    }
    if args.factory_keys {
        needs::require(&[Feature::SecureBoot], image::uki::STUB)?;
    }
    if args.site {
        needs::require(&[Feature::Site], image::uki::STUB)?;
    }
    let more = if args.site { ". The site adds four minutes" } else { "" };
    eprintln!("{build} machines boot, in {time}{more}");
    let work = WorkDir::create(&std::env::temp_dir())?;
    // On the filesystem of the fabric, so that its blobs need not be copied.
    let (copy, home) = if is_source(args) {
        let home = work.path().join(HOME);
        prepare::operate(&home, &["init", "--name", "lab"], &[])?;
        if args.secure_boot {
            prepare::operate(&home, &["secure-boot", "init"], &[])?;
        }
        let mut options = args.build.clone();
        if args.factory_keys && !options.iter().any(|option| option == WITH_SHIM) {
            options.push(WITH_SHIM.to_owned());
        }
        prepare::build(&args.image, IMAGE, &options, Path::new(""), &home)?;
        prepare::clear_cache(&home)?;
        (None, home)
    } else {
        let copy = copy_fabric(args)?;
        let home = copy.path().join(HOME);
        (Some(copy), home)
    };
    let known = Home::at(Some(&home))?;
    let known = Fabric::of(known.store()?, known.trust_root()?)?;
    let wanted = if is_source(args) { IMAGE } else { &args.image };
    let (version, release) = versions::find(&known, wanted)?;
    let image = format!("{}@{}", version.name, version.version);
    if let Some(old) = &args.from {
        versions::find(&known, &format!("{}@{old}/{}", version.name, version.arch))?;
        ensure!(
            *old != version.version,
            "{image} cannot replace itself: specify an older version with --from"
        );
    }
    ensure!(
        !args.secure_boot || secure_boot::loader(&release, SIGNED_IMAGE).is_some(),
        "{image} is not signed for Secure Boot: see `bootfabric secure-boot --help`"
    );
    ensure!(
        !args.factory_keys || secure_boot::loader(&release, SHIM).is_some(),
        "{image} has no shim for the factory's keys: build it with {WITH_SHIM}"
    );
    let has_secure_boot = secure_boot::certificate(&known.heads).is_some();
    drop(known);
    ensure!(
        !(args.factory_keys && has_secure_boot),
        "this fabric signs its images with its own keys, which firmware with the factory's keys refuses: use --secure-boot"
    );
    if has_secure_boot && version.is_foreign() {
        // A foreign image needs Secure Boot off. This changes only the lab's copy of the fabric.
        prepare::operate(&home, &["secure-boot", "off", YES], &[])?;
    }
    let needed = if version.is_foreign() {
        (release.root.size >> 20) * FOREIGN_COPIES + LEAST_MIB
    } else {
        root_memory::needed_mib(&release, release.root_mode).saturating_add(SYSTEM_MIB).max(LEAST_MIB)
    };
    let memory_mib = args.memory.map_or(needed, u64::from);
    let at_once = if version.is_foreign() { 1 } else { 2 };
    require_memory(at_once * memory_mib, "give them less with --memory")?;
    // A rollout changes only machines that are not pinned to a version.
    let booted = if args.from.is_some() { &version.name } else { &image };
    let file = work.path().join(TOPOLOGY);
    let mut text = topology(
        booted,
        release.arch,
        memory_mib,
        args.card,
        &args.disks,
        &args.health,
        args.patience.into(),
    );
    text.insert_str(0, network_lines(args.network));
    if version.is_foreign() {
        text.push_str(WITH_DISPLAY);
    }
    if args.factory_keys {
        text.push_str(WITH_FACTORY_KEYS);
    }
    if args.secure_boot {
        text.push_str(WITH_SECURE_BOOT);
    }
    if args.site {
        text.push_str(IN_SITE);
    }
    std::fs::write(&file, text)?;
    prepare::configure(&Topology::of_fabric(&file, &home)?, &home)?;
    if let Some(old) = &args.from {
        prepare::operate(&home, &["image", "release", &format!("{}@{old}", version.name)], &[])?;
    }

    eprintln!("Booting two machines with {memory_mib} MiB of memory …");
    // Options of this command end where those of the build begin.
    let mut words: Vec<OsString> = std::env::args_os().skip(1).take_while(|word| word != "--").collect();
    words.extend(["--inside".into(), work.path().into(), "--home-inside".into(), home.into()]);
    words.extend(["--version-inside".into(), version.full_label().into()]);
    let status = run_until_stopped(work.command(words)?)?;
    if !work.path().join(REPORT).exists() {
        report_error(args, "the lab stopped early: see its messages")?;
    }
    for (name, path) in [(JUNIT, &args.junit), (REPORT, &args.report)] {
        if let (Some(path), Ok(text)) = (path, std::fs::read(work.path().join(name))) {
            std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    drop((work, copy));
    Ok(status)
}

/// Runs the `command` of a sandbox, and returns its exit status.
fn run_until_stopped(command: std::process::Command) -> anyhow::Result<i32> {
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    let mut ended = None;
    runtime()?.block_on(async {
        let mut child = command.spawn().context("cannot enter the namespaces of the lab")?;
        until_stopped(async { ended = child.wait().await.ok() }).await?;
        // Files must not appear while the directory is removed.
        if ended.is_none() {
            child.kill().await?;
        }
        anyhow::Ok(())
    })?;
    Ok(ended.and_then(|status| status.code()).unwrap_or(STOPPED))
}

/// Returns the architecture of the image; `None` after a mistake, which a later step reports.
fn arch(args: &Args) -> Option<Arch> {
    if !is_source(args) {
        let home = Home::at(args.fabric.as_deref()).ok()?;
        let (_, release) = find_in(&home, &args.image).ok()?;
        return Some(release.arch);
    }
    prepare::arch_of(args.image.as_ref(), &args.build)
}

/// Checks that this computer can run arm64 machines with these options.
fn check_arm64(args: &Args) -> anyhow::Result<()> {
    ensure!(!args.secure_boot, "Secure Boot is not supported on arm64: leave out --secure-boot");
    ensure!(!args.factory_keys, "Secure Boot is not supported on arm64: leave out --factory-keys");
    ensure!(
        args.card == NicModel::default(),
        "the firmware for arm64 can boot only from a virtio NIC: leave out --card"
    );
    needs::require(&[Feature::Arm64], image::uki::STUB)
}

fn find_in(home: &Home, image: &str) -> anyhow::Result<(versions::Version, Release)> {
    let store = Store::open_reader(&home.store_path(), StoreOptions::default())?;
    versions::find(&Fabric::of(store, home.trust_root()?)?, image)
}

/// Whether the image must be built.
fn is_source(Args { image, expect, .. }: &Args) -> bool {
    expect.is_none() && (image.contains(':') || Path::new(image).exists())
}

/// Copies the operator's fabric, which must have the image.
fn copy_fabric(args: &Args) -> anyhow::Result<WorkDir> {
    ensure!(args.build.is_empty(), "{} is built already: leave out the options after --", args.image);
    let fabric = Home::at(args.fabric.as_deref())?;
    let (version, _) = find_in(&fabric, &args.image)?;
    match (version.is_foreign(), &args.expect) {
        (true, None) => bail!(
            "{} is a foreign image: name a text that it prints on its console with --expect",
            args.image
        ),
        (false, Some(_)) => {
            bail!("{} is not a foreign image: check it with --health, not --expect", args.image)
        }
        _ => {}
    }
    let copy = WorkDir::beside(fabric.path())?;
    fabric.copy_to(&copy.path().join(HOME))?;
    Ok(copy)
}

/// Boots the machines and reports the result.
fn rehearse(args: &Args, work: &Path) -> anyhow::Result<()> {
    let home = args.home_inside.as_deref().context("no fabric is given")?;
    let fabric = {
        let home = Home::at(Some(home))?;
        let store = Store::open_reader(&home.store_path(), StoreOptions::default())?;
        Fabric::of(store, home.trust_root()?)?
    };
    let private = fabric.settings()?.private && fabric.heads.admission_id().is_none();
    let topology = Topology::of_fabric(&work.join(TOPOLOGY), home)?;
    let program = std::env::current_exe()?;
    let daemon = Arc::new(Daemon::new(topology, &program, home, args.keep.as_deref())?);
    // Normally members admit the machines, which is part of the test. The lab must do it in a private fabric, and if the
    // configuration has secrets: members then admit no unknown machine.
    if private
        || fabric.configuration(&fabric.settings()?).is_ok_and(|configuration| configuration.has_secrets())
    {
        daemon.admit_all();
    }
    daemon.start_site()?;
    let (version, release) = versions::find(&fabric, args.version_inside.as_ref().unwrap_or(&args.image))?;
    let rollout = args.from.as_ref().map(|_| rollout_words(args, &version.label())).transpose()?;
    let rehearsal = Rehearsal {
        arch: release.arch,
        rollout: rollout.as_deref(),
        timeout: Duration::from_secs(args.patience.into()),
        private,
    };
    let attempts = match &args.expect {
        Some(text) => rehearsal.run_foreign(&daemon, &Manifest::of(&fabric.store, &release)?, text)?,
        None => rehearsal.run(&daemon)?,
    };
    let site = args.site.then(|| judge_site(&daemon, &attempts)).transpose()?;
    let mut cases = attempts.clone();
    cases.extend(site.as_ref().map(site_case));
    let works = cases.iter().all(|case| case.failure.is_none());
    let mut verdict = verdict(&args.image, &attempts, site.as_ref());
    if let Some(rollout) = rollout.filter(|_| works) {
        let words = rollout.iter().map(String::as_str).filter(|word| *word != YES);
        let line = shlex::try_join(words).context("a command must not contain NUL")?;
        verdict.push_str(&format!("\nTo repeat this on your cluster: bootfabric {line}"));
    }
    // The outer command copies the reports: their final paths may not exist in this namespace.
    std::fs::write(work.join(JUNIT), junit(&args.image, &cases))?;
    std::fs::write(work.join(REPORT), page(&args.image, works, &verdict, &daemon.lanes()))?;
    if args.json {
        print_json(
            &serde_json::json!({ "image": args.image, "works": works, "machines": attempts, "site": site }),
        )?;
    } else {
        print_line(&verdict)?;
    }
    if works {
        return Ok(());
    }
    if args.keep_on_failure {
        std::fs::write(work.join(NAME), IMAGE)?;
        let listener = UnixListener::bind(work.join(SOCKET))?;
        eprintln!(
            "The lab keeps running until you press Ctrl-C. In another terminal: `bootfabric lab inspect`, `lab console {0}`, \
             `lab exec {0} -- COMMAND`",
            first_machine(release.arch)
        );
        daemon.serve(&listener, 1)?;
    }
    bail!("{} does not boot correctly", args.image)
}

/// Returns what the site has seen. If the machines are healthy, it first lets them run beyond the end of a lease.
fn judge_site(daemon: &Daemon, attempts: &[Attempt]) -> anyhow::Result<Report> {
    if attempts.iter().any(|attempt| attempt.failure.is_some()) {
        return daemon.site_report();
    }
    eprintln!("Waiting for the machines to renew their leases …");
    site::wait(LEASE_TIMES, || daemon.site_report())
}

/// Returns the command that starts the rollout.
fn rollout_words(args: &Args, image: &str) -> anyhow::Result<Vec<String>> {
    let mut words = ["rollout", "start", image, YES].map(str::to_owned).to_vec();
    words.extend(["--patience".to_owned(), args.patience.to_string()]);
    if !args.health.is_empty() {
        words.extend(["--health".to_owned(), args.health.clone()]);
    }
    let more = shlex::split(args.rollout.as_deref().unwrap_or_default());
    words.extend(more.context("a quotation mark is missing in --rollout")?);
    Ok(words)
}
