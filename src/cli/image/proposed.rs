//! `image build` as a proposal: the proposer builds, and the approver signs the result.

use std::io::BufRead;
use std::path::{Path, PathBuf};

use anyhow::Context;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{KeyDir, Release, TrustRoot};
use image::build_store::BuildStore;
use image::secure_boot::{self, Keys};
use image::versions;
use linux::work_dir::WorkDir;
use model::text::Printable;
use model::units::human_bytes;
use operator::home::description::{COPY, Description};
use operator::proposal::{self, Attachment, size_of};
use operator::publish::Fabric;

use super::progress::Bars;
use super::{add, default_version, print_what_boots};
use crate::cli::output::print_line;
use crate::cli::propose::Draft;
use crate::cli::session::Session;

/// The options with which a computer that lacks the fabric builds for it.
#[derive(Debug, clap::Args)]
pub(super) struct FabricFacts {
    /// With --propose: the fabric's file root.pub
    #[arg(long, value_name = "FILE", conflicts_with_all = ["fabric", "store", "ids_from"])]
    trust_root: Option<PathBuf>,
    /// With --trust-root: machines keep their key under Secure Boot
    #[arg(long, requires = "trust_root")]
    private: bool,
}

/// The fabric that an image is built for, as far as this computer knows it.
pub(super) struct Destination {
    pub(super) fabric: Fabric,
    pub(super) is_private: bool,
    /// Where recipes keep their installed systems.
    pub(super) cache: PathBuf,
    /// The directory of an empty store that stands in for the fabric's.
    _stand_in: Option<WorkDir>,
}

/// Reads a copy of a fabric's public key.
fn read_trust_root(file: &Path) -> anyhow::Result<TrustRoot> {
    let directory = file.parent().filter(|_| file.ends_with("root.pub"));
    let directory =
        directory.context("--trust-root: name a copy of the fabric's keys/root.pub, with that file name")?;
    Ok(KeyDir::backup(Path::new(".").join(directory)).trust_root()?)
}

impl FabricFacts {
    /// Opens the fabric, or a stand-in for it.
    pub(super) fn open(&self, session: &Session, is_proposal: bool) -> anyhow::Result<Destination> {
        if let Some(file) = &self.trust_root {
            anyhow::ensure!(is_proposal, "--trust-root builds only a proposal: add --propose FILE");
            return Destination::stand_in(read_trust_root(file)?, self.private);
        }
        let cache = match session.target.home().and_then(|home| home.recipe_cache()) {
            Err(_) if is_proposal => {
                let described = Description::of_checkout()?.with_context(|| {
                    format!(
                        "this computer does not have the fabric: copy fabric.toml from the fabric's directory to {COPY}, \
                         or name it with --trust-root root.pub"
                    )
                })?;
                return Destination::stand_in(described.trust_root, described.private);
            }
            cache => cache?,
        };
        let fabric = session.open()?;
        Ok(Destination { is_private: fabric.settings()?.private, fabric, cache, _stand_in: None })
    }
}

impl Destination {
    /// Returns an empty fabric with this `trust_root`.
    fn stand_in(trust_root: TrustRoot, is_private: bool) -> anyhow::Result<Self> {
        let directory = WorkDir::temporary().context("cannot make a temporary directory")?;
        let store =
            Store::open(directory.path(), StoreOptions { durable: false, ..StoreOptions::default() })?;
        Ok(Self {
            fabric: Fabric::of(store, trust_root)?,
            is_private,
            cache: model::paths::assets_directory().join("recipes"),
            _stand_in: Some(directory),
        })
    }
}

/// Writes a `release` that was built in `place` into a proposal.
/// `has_version` says whether the proposer has named the version. Otherwise the approver's computer chooses it.
pub(super) fn write(
    draft: Draft,
    place: &BuildStore,
    release: &Release,
    has_version: bool,
) -> anyhow::Result<()> {
    eprintln!("Built the image {}: {}.", release.name, human_bytes(size_of(release)));
    let attachment = Attachment::Image { release: Box::new(release.clone()), has_version, has_ipv6: true };
    draft.write_with(Some(attachment), |output| image::proposal::send(place, release, output))
}

/// Reads the blobs of a proposed `release` from `input`, and signs it.
pub(in crate::cli) fn approve(
    session: &Session,
    mut release: Release,
    has_version: bool,
    input: &mut dyn BufRead,
) -> anyhow::Result<()> {
    let target = &session.target;
    let home = target.home()?;
    let fabric = session.open()?;
    if !has_version {
        release.version = default_version(&fabric, &release.name, release.arch)?;
    }
    versions::check_new(&fabric, &release.name, &release.version, release.arch)?;
    secure_boot::check(&fabric, &Keys::of(&home), &release.cmdline)?;
    let _temporary = image::gather_temporary_files()?;
    let place = BuildStore::create(&fabric)?;
    let bars = Bars::default();
    image::proposal::receive(&fabric, &place, &release, input, &bars)?;
    proposal::read_end(input)?;
    let Release { name, version, arch, kernel_version, cmdline, .. } = &release;
    let size = human_bytes(size_of(&release));
    let facts = format!(
        "{name}@{version} for {arch} has {size}, the kernel {kernel_version} and the arguments {cmdline}"
    );
    eprintln!("{}", Printable::line(&facts));
    let id = add(session, &place, &mut release, None, &bars)?;
    if target.common.json {
        return session.print_json(&serde_json::json!({ "id": id, "release": release }));
    }
    print_line(&format!("image {} {}", release.name, release.version))?;
    print_what_boots(target, id)
}
