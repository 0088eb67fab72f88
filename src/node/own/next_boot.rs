//! What this machine boots by kexec: the release that operators chose for it, and the kernel command line.
//!
//! Chooses the release, fetches its kernel and first stage, and writes the line. The caller loads it and reboots.
//!
//! The line is the one that a boot script would contain now. The arguments of a line that no boot script wrote (a loader's,
//! a unified kernel image's) are kept.

use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use config::release::find_release;
use fabric::content::BlobRef;
use fabric::id::{BlobId, ObjectId};
use fabric::trust::Release;
use linux::{efi, kexec, memory};
use machine::carry::room::{self, Load};
use machine::carry::{self, Carried};
use machine::disk::slots::Slots;
use model::families::Families;
use model::foreign::{self, once};
use model::identity::KeepIdentity;
use model::kernel_cmdline::installed::is_of_loader;
use model::kernel_cmdline::sealed::{self, NotEnrolled};
use model::kernel_cmdline::{Parsed, words};
use model::secure_boot::{self, SIGNED_KERNEL};
use pxe::dhcp::host::ClientLease;
use serde::{Deserialize, Serialize};

use super::disk::own_slots;
use crate::content::choice::Catalog;
use crate::content::fetch::{Fetcher, Role};
use crate::content::once::pending;
use crate::serve::script::Script;
use crate::serve::script::peers::boot_peers;
use crate::subjects::{ActiveSettings, KnownRelease, Member, NOT_KNOWN, Options, Reader, Shared};

/// Timeout of the download of kernel and first stage, some 30 MB.
const BLOBS_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of the whole request.
pub const TIMEOUT: Duration = Duration::from_secs(240);
/// Maximum length of the kernel command line: `COMMAND_LINE_SIZE` of x86, less the terminating NUL.
const MAX_LINE: usize = 2047;

/// A release that is ready to boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextBoot {
    /// Id of the release.
    pub release: ObjectId,
    /// Name of the release.
    pub name: String,
    /// Version of the release.
    pub version: String,
    /// Generation of the release.
    pub generation: u64,
    /// Whether the release is running already.
    pub runs: bool,
    /// The kernel.
    pub kernel: StoredFile,
    /// The first stage.
    pub first_stage: StoredFile,
    /// The kernel command line.
    pub line: String,
    /// The root, if the store has all of it. `load` passes it to the new kernel if there is enough memory.
    #[serde(default)]
    pub root: Option<StoredFile>,
    /// Whether the node keeps its key across the kexec: as a member of a private fabric, or for a lasting identity.
    #[serde(default)]
    pub keeps_key: bool,
}

/// A blob in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// The blob's hash.
    pub blob: BlobId,
    /// The file that holds the blob.
    pub path: PathBuf,
}

impl StoredFile {
    pub(super) fn of(blob: &fabric::store::Blob) -> Self {
        Self { blob: blob.id(), path: blob.path() }
    }

    /// Opens the file and checks its hash: memory may have become damaged since its download.
    pub(super) fn open(&self) -> anyhow::Result<File> {
        let path = self.path.display();
        let mut file = File::open(&self.path).with_context(|| format!("cannot open {path}"))?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(&file).with_context(|| format!("cannot read {path}"))?;
        let computed = BlobId(hasher.finalize().into());
        ensure!(computed == self.blob, "{path} hashes to {computed}: the store or the memory is damaged");
        file.rewind()?;
        Ok(file)
    }
}

impl NextBoot {
    /// Loads the next boot into the running kernel; a reboot by kexec starts it. `state` is the node's state directory.
    pub fn load(&self, state: &Path) -> anyhow::Result<()> {
        self.load_with_step(state, None)
    }

    /// Loads the next boot with the encoded `step` in a rollout, which the node in the new kernel continues from.
    pub(crate) fn load_with_step(&self, state: &Path, step: Option<&[u8]>) -> anyhow::Result<()> {
        let kernel = self.kernel.open()?;
        let mut first_stage = self.first_stage.open()?;
        let key = Options::key_file(state);
        let mut carried = self.carried(&key, step);
        let load = measure(&kernel, &first_stage)?;
        let available = memory::available()?;
        load.check(available)?;
        carried.root = carried
            .root
            .filter(|root| root.metadata().is_ok_and(|root| load.can_carry(root.len(), available)));
        let initramfs = carry::archive(state, &mut first_stage, carried);
        let initramfs = initramfs.context("cannot build the initramfs for kexec")?;
        kexec::load(&kernel, &initramfs, &self.line)
    }

    /// Returns what the first stage of this release gets. `key` is the file of the node's key.
    pub(super) fn carried<'a>(&'a self, key: &'a Path, step: Option<&'a [u8]>) -> Carried<'a> {
        Carried {
            root: self.root.as_ref().map(|root| root.path.as_path()),
            kernel: &self.kernel.path,
            first_stage: &self.first_stage.path,
            key: self.keeps_key.then_some(key),
            step,
        }
    }
}

/// Reads the sizes of what kexec will load from the files of the kernel and the first stage.
fn measure(mut kernel: &File, first_stage: &File) -> std::io::Result<Load> {
    let mut header = Vec::new();
    kernel.take(room::HEADER).read_to_end(&mut header)?;
    kernel.rewind()?;
    Ok(Load::new(kernel.metadata()?.len(), first_stage.metadata()?.len()).with_header(&header))
}

/// Checks that this machine can restart by kexec. `has_slots` says whether its disk has room for two versions.
pub(crate) fn check_running(state: &Path, has_slots: bool) -> anyhow::Result<()> {
    check_booted(&sealed::booted(state)?, has_slots)
}

/// Returns the kernel of `release` that kexec accepts on this machine.
pub(crate) fn kernel_of(release: &Release) -> anyhow::Result<(&BlobRef, Role<'static>)> {
    let Release { name, version, .. } = release;
    let state = efi::SecureBoot::of_this_machine();
    anyhow::ensure!(
        state != efi::SecureBoot::Shim || model::shim::of(release).is_some(),
        "{name}@{version} has no shim, and this machine has Secure Boot with the factory's keys: build it with --shim"
    );
    if state != efi::SecureBoot::Whole {
        return Ok((&release.kernel, Role::Kernel));
    }
    match secure_boot::loader(release, SIGNED_KERNEL) {
        Some(signed) => Ok((signed, Role::Loader(SIGNED_KERNEL))),
        None => {
            anyhow::bail!(
                "{name}@{version} is not signed, and this machine has Secure Boot: `bootfabric secure-boot sign \
                 {name}@{version}` makes a signed version"
            )
        }
    }
}

/// Prepares this machine's next boot. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BootPlanner {
    pub(crate) options: Arc<Options>,
    pub(crate) fetcher: Fetcher,
    pub(crate) catalog: Catalog,
    pub(crate) members: Reader<Arc<[Member]>>,
    pub(crate) lease: Reader<ClientLease>,
}

impl BootPlanner {
    /// Finds what this machine would boot now, and fetches its kernel and first stage.
    /// `image` is `NAME` or `NAME@VERSION`; by default the machine boots what it would boot from the network.
    pub(crate) async fn next_boot(&self, image: Option<String>) -> anyhow::Result<NextBoot> {
        self.next_boot_with(image, &self.active_arguments()?).await
    }

    /// Like [`Self::next_boot`], with these `arguments` in place of those of the active configuration.
    pub(super) async fn next_boot_with(
        &self,
        image: Option<String>,
        arguments: &str,
    ) -> anyhow::Result<NextBoot> {
        let booted = sealed::booted(&self.options.state)?;
        // The task `upgrade` reports a disk that cannot be read.
        let slots = own_slots(&self.options, self.fetcher.store.path()).await.unwrap_or_default();
        check_booted(&booted, slots.is_some())?;
        let running = self.running()?;
        let arch = running.release.arch;
        if let Some(foreign) = self.foreign(image.as_deref()).await? {
            anyhow::bail!(
                "{foreign} is a foreign image, which starts only through the firmware: use `bootfabric node reboot`"
            );
        }
        let id = match &image {
            Some(image) => self.fetcher.swarm.heads(|heads| find_release(heads, image, Some(arch)))?,
            None => self.catalog.read(|choice| choice.own_release(self.options.mac))??,
        };
        let known = self.fetcher.release(id).await?;
        let runs = id == running.id;
        let fresh = self.line_with(id, &known.release, &booted, arguments)?;
        if let Some(slots) = slots {
            let line =
                format!("{fresh} {} {}", slots.label.arguments, disk_arguments(slots.clone(), id).await?);
            // The store outlasts the reboot.
            return Ok(NextBoot { runs, root: None, ..self.fetch(&known, line).await? });
        }
        let line = next_line(&booted, &running.release.cmdline, &fresh);
        Ok(NextBoot { runs, ..self.fetch(&known, line).await? })
    }

    /// Returns `image` if it is a third-party image. It defaults to what this machine would boot from the network.
    async fn foreign(&self, image: Option<&str>) -> anyhow::Result<Option<String>> {
        let mut orders = pending(&self.fetcher.swarm).await;
        self.catalog.read(|choice| {
            if let Some(image) = image {
                return foreign::is_image(choice.heads, image).then(|| image.to_owned());
            }
            let listed = choice.settings.own_name.as_deref();
            let order = orders.remove(&once::head(&once::machine(listed, self.options.mac)));
            order
                .map(|order| order.image)
                .or(choice.foreign_image(listed, self.options.mac).map(str::to_owned))
        })
    }

    /// Returns the release that this machine runs.
    pub(super) fn running(&self) -> anyhow::Result<Shared<KnownRelease>> {
        self.fetcher.releases.own.get().context("this node does not know its own release yet: try again")
    }

    /// Fetches the kernel and the first stage of a release, to boot them with `line`.
    pub(super) async fn fetch(&self, known: &KnownRelease, line: String) -> anyhow::Result<NextBoot> {
        let id = known.id;
        let release = known.release.clone();
        ensure!(
            !foreign::is_release(&release),
            "{} is a foreign image, which only iPXE starts",
            release.name
        );
        let (kernel, role) = kernel_of(&release)?;
        if role != Role::Kernel {
            self.check_not_revoked(&release)?;
        }
        let fetched = tokio::time::timeout(BLOBS_TIMEOUT, async {
            let kernel = self.fetcher.blob(kernel, role, |_| ());
            let first_stage = self.fetcher.blob(&release.first_stage, Role::FirstStage, |_| ());
            futures::future::try_join(kernel, first_stage).await
        });
        let (kernel, first_stage) = fetched
            .await
            .with_context(|| format!("no node sent the kernel within {} s", BLOBS_TIMEOUT.as_secs()))??;
        ensure!(line.len() <= MAX_LINE, "the kernel command line would be {} characters long", line.len());
        let root = self.fetcher.complete(&release.root);
        Ok(NextBoot {
            release: id,
            runs: false,
            kernel: StoredFile::of(&kernel),
            first_stage: StoredFile::of(&first_stage),
            root: root.map(|root| StoredFile::of(&root)),
            keeps_key: self.options.private
                || machine::identity::read(&self.options.state).is_some_and(|own| own.source.is_derived()),
            line,
            name: release.name,
            version: release.version,
            generation: release.generation,
        })
    }

    /// Returns the kernel command line that a boot script would contain for this machine.
    /// A lease from the site's DHCP server decides netmask and router. From the present line `booted`, it keeps
    /// `bootfabric.not-enrolled`, and the router if neither the lease nor the configuration names one.
    pub(super) fn fresh_line(&self, id: ObjectId, release: &Release, booted: &str) -> anyhow::Result<String> {
        self.line_with(id, release, booted, &self.active_arguments()?)
    }

    fn active_arguments(&self) -> anyhow::Result<String> {
        Ok(self.catalog.settings.get().context(NOT_KNOWN)?.own_boot_args())
    }

    /// As [`Self::fresh_line`], with these `arguments` in place of those of the active configuration.
    pub(super) fn line_with(
        &self,
        id: ObjectId,
        release: &Release,
        booted: &str,
        arguments: &str,
    ) -> anyhow::Result<String> {
        let options = &self.options;
        let active = self.catalog.settings.get().context(NOT_KNOWN)?;
        let ActiveSettings { signed: settings, configuration, own_name, .. } = &*active;
        let address = options.address;
        let name = own_name.as_deref();
        let rack = configuration.rack_of(name, Some(address.addr()));
        // The next node must reach the present peers, so it keeps the family in which this one reaches them.
        let prefix = configuration.families_at(address.addr()).prefix();
        let families =
            if options.families.has_ipv4() { Families::new(prefix, true) } else { options.families };
        let (mut peers, mates) =
            boot_peers(None, &self.members.get(), (options.main_address(), &rack), configuration);
        if peers.is_empty() {
            let port = configuration.ports().http;
            let reachable = options.first_peers.iter().filter(|peer| families.has_ipv4() || peer.is_ipv6());
            peers = reachable.map(|peer| std::net::SocketAddr::new(*peer, port)).collect();
        }
        let more_args = self.fetcher.swarm.heads(KeepIdentity::of).before(arguments);
        let epoch = self.fetcher.swarm.heads(fabric::heads::Heads::epoch);
        let client_lease = self.lease.get();
        let configured = configuration.subnet_of(address.addr()).map(|subnet| subnet.network.prefix());
        let prefix = match &client_lease.lease {
            Some(lease) if lease.terms.is_from_node => configured.unwrap_or(lease.terms.prefix),
            Some(lease) => lease.terms.prefix,
            None => address.prefix_len(),
        };
        let leased_router = client_lease.site_lease().and_then(|lease| lease.terms.router());
        let script = Script {
            release: id,
            epoch,
            arch: release.arch,
            title: String::new(),
            cmdline: &release.cmdline,
            kernel_version: &release.kernel_version,
            has_shim: false,
            more_args: &more_args,
            is_known: self.fetcher.swarm.heads(|heads| active.knows_own(heads, options.mac)),
            name,
            client: address.addr(),
            families,
            prefix,
            gateway: leased_router.or_else(|| configuration.gateway_of(address.addr(), name)),
            peers,
            mates,
            rack: &rack,
            draw: 0,
            swarm_port: settings.swarm_port,
        };
        let mut line = script.kernel_cmdline(options.mac_address(), &gateway_word(booted));
        if let Some(reason) = NotEnrolled::on(booted) {
            line = format!("{line} {}", reason.argument());
        }
        Ok(line)
    }
}

/// Returns the kernel arguments that name the store, and the root of the release `id` if roots are on the disk.
async fn disk_arguments(slots: Slots, id: ObjectId) -> anyhow::Result<String> {
    let read = move || {
        if !slots.has_roots() {
            return Ok(format!("bootfabric.store={}", slots.store()?));
        }
        let missing = "this machine's disk does not have that version yet: `bootfabric config status` shows its problems";
        Ok(slots.find(id)?.context(missing)?.arguments())
    };
    tokio::task::spawn_blocking(read).await?
}

/// Checks that the fabric has booted the machine with the kernel command line `booted`, and that it can get another root.
fn check_booted(booted: &str, has_slots: bool) -> anyhow::Result<()> {
    ensure!(
        words(booted).any(|word| fabric_key(word).is_some()),
        "this machine was not booted by the fabric (no bootfabric.* on its kernel command line)"
    );
    let on_disk = Parsed::read(booted).line.disk.root.is_some();
    ensure!(
        !on_disk || has_slots,
        "its disk has room for only one version: replace its root with bootfabric.disk-wipe=yes \
         (docs/05-storage/05-disks.md), or restart this version with `bootfabric node reboot`"
    );
    Ok(())
}

/// Returns the name of a fabric argument: `root` for `bootfabric.root=zram`.
fn fabric_key(word: &str) -> Option<String> {
    let key = word.split('=').next()?;
    key.strip_prefix("bootfabric.").map(|name| name.replace('_', "-"))
}

/// Returns the last argument of the line `booted` that names the router, or an empty string.
fn gateway_word(booted: &str) -> String {
    let is_gateway = |word: &&str| fabric_key(word).as_deref() == Some("gateway");
    words(booted).filter(is_gateway).last().unwrap_or_default().to_owned()
}

/// Returns the new kernel command line: `fresh`.
/// If no boot script wrote the line `booted`, its other arguments come first, without those of the running release.
fn next_line(booted: &str, release_words: &str, fresh: &str) -> String {
    let has = |name: &str| words(booted).any(|word| fabric_key(word).as_deref() == Some(name));
    if (has("peers") || has("peers6")) && has("address") && has("release") {
        return fresh.to_owned();
    }
    let left: Vec<&str> = words(release_words).chain(words(fresh)).collect();
    let written: Vec<String> = words(fresh).filter_map(fabric_key).collect();
    let kept = words(booted).filter(|word| {
        let replaced = fabric_key(word).is_some_and(|key| written.contains(&key));
        !is_of_loader(word) && !replaced && !left.contains(word)
    });
    kept.chain([fresh]).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRESH: &str = "console=ttyS0 x=2 bootfabric.release=cd bootfabric.address=10.77.0.5/24 bootfabric.mac=52:54:00:00:00:01 bootfabric.peers=10.77.0.1";

    #[test]
    fn a_boot_script_s_line_is_replaced() {
        let booted = "initrd=first-stage console=ttyS0 x=1 bootfabric.root=zram bootfabric.release=ab \
                      bootfabric.address=10.77.0.5/24 bootfabric.mac=52:54:00:00:00:01 bootfabric.peers=10.77.0.9\n";
        assert_eq!(next_line(booted, "console=ttyS0 x=1", FRESH), FRESH);
    }

    #[test]
    fn the_router_of_the_lease_is_kept() {
        let booted = "quiet bootfabric.gateway=10.77.0.1 bootfabric.gateway=10.77.0.9 bootfabric.mac=52:54:00:00:00:01\n";
        assert_eq!(gateway_word(booted), "bootfabric.gateway=10.77.0.9");
        assert_eq!(gateway_word(FRESH), "");
    }

    #[test]
    fn a_loader_s_line_keeps_its_own_arguments() {
        let booted = "BOOT_IMAGE=/vmlinuz console=ttyS0 x=1 by-hand=\"a b\" bootfabric.mac=52-54-00-00-00-01 \
                      bootfabric.store=12 bootfabric.release=ab\n";
        let next = next_line(booted, "console=ttyS0 x=1", FRESH);
        assert_eq!(next, format!("by-hand=\"a b\" bootfabric.store=12 {FRESH}"));
    }

    #[test]
    fn only_machines_that_the_fabric_booted_into_ram_or_a_slot_can_kexec() {
        let why = |line: &str| check_booted(line, false).err().map(|error| error.to_string());
        assert!(why("BOOT_IMAGE=/vmlinuz root=/dev/sda1").unwrap().contains("not booted by the fabric"));
        for root in
            ["bootfabric.root=disk", "bootfabric.ramdisk_type=disk:0f8fad5b-d9cb-469f-a165-70867728950e"]
        {
            assert!(why(root).unwrap().contains("bootfabric node reboot"), "{root}");
            assert!(check_booted(root, true).is_ok(), "{root}");
        }
        assert_eq!(why("bootfabric.root=zram bootfabric.disk=/dev/vda"), None);
        assert_eq!(why("bootfabric.root=disk bootfabric.root=overlay"), None, "the last value wins");
    }
}
