//! `bootfabric image build`: an image from a recipe, a root filesystem or a container image.

use std::path::Path;

use anyhow::Context;
use fabric::trust::Arch;
use image::accounts::Accounts;
use image::build::{BuildRequest, Built, build_with, check, check_kernel};
use image::build_store::BuildStore;
use image::oci::{self, ImageSource, Platform};
use image::options::Options;
use image::recipe::cache::Cache;
use image::recipe::make::{Caching, make_cached};
use image::recipe::{Recipe, make};
use image::secure_boot::{self, Keys};
use image::shim::ShimSource;
use image::update::Update;
use image::versions::{self, Version};
use image::{KernelSource, RootSource};
use model::arch;
use model::kernel_features::modes::WantedMode;
use model::text::Printable;
use operator::publish::Fabric;

use super::derived::Derived;
use super::parts::{self, Parts};
use super::progress::Bars;
use super::proposed::{self, FabricFacts};
use super::report::{self, Report};
use super::{add, default_version, last_version, print_what_boots};
use crate::cli::owners;
use crate::cli::propose::Draft;
use crate::cli::session::Session;
use crate::cli::target::TargetArgs;

#[derive(Debug, clap::Args)]
#[command(
    override_usage = "bootfabric image build [OPTIONS] <SOURCE>",
    after_help = "\
Sources:
  NAME.toml                      a recipe: suite or base, packages, files
  DIR, FILE.tar[.gz|.xz|.zst]    a root filesystem with an init
  oci:DIR[:TAG]                  an OCI image layout
  oci-archive:FILE[:TAG]         the same in a tar
  docker-archive:FILE[:TAG]      the output of `docker save`
  docker://[HOST/]NAME[:TAG]     an image in a registry (needs skopeo)

Sets of modules: virtio (virtual machines), pc (PCs, servers, hypervisors),
storage (disks). Repeat --kernel for a kernel that comes in several packages.
For a container image, --arch can name a variant, such as amd64/v2.

A recipe has a field for each option of the image. From any other source, the
next version keeps the options of the last, except --kernel, --program and
--fast. With -v the build lists all parts, and repeats earlier warnings.

Examples:
  bootfabric image build base.toml
  bootfabric image build base.toml --arch arm64
  bootfabric image build root.tar --kernel linux-image.deb --name debian

docs/02-images/02-recipes.md describes recipes and kernels, and
docs/02-images/05-containers.md the other sources."
)]
pub(super) struct BuildArgs {
    /// Recipe, root filesystem or container image
    source: ImageSource,
    /// Name of the image [default: the recipe's]
    #[arg(long)]
    name: Option<String>,
    /// Version [default: the recipe's, else the next number]
    #[arg(long)]
    version: Option<String>,
    /// amd64 or arm64 [default: recipe's, else this one]
    #[arg(long)]
    arch: Option<Platform>,
    /// Boot under Secure Boot with the factory's keys
    #[arg(long)]
    shim: bool,
    /// Keep the user and group ids of this version
    #[arg(long, value_name = "IMAGE")]
    ids_from: Option<String>,
    /// Do not keep the ids of a recipe's last version
    #[arg(long, conflicts_with = "ids_from")]
    new_ids: bool,
    /// Keep no option of the last version
    #[arg(long)]
    defaults: bool,
    /// Build from nothing: reuse no earlier work
    #[arg(long)]
    no_cache: bool,
    /// Allow a registry without TLS
    #[arg(long)]
    plain_http: bool,
    /// Publish keys and passwords that anybody can read
    #[arg(long)]
    allow_private_keys: bool,
    #[command(flatten)]
    facts: FabricFacts,
    #[command(flatten)]
    parts: Parts,
    #[command(flatten)]
    target: TargetArgs,
}

/// Builds the image, and signs it or writes it into the `draft` of a proposal.
pub(super) fn run(args: BuildArgs, draft: Option<Draft>) -> anyhow::Result<()> {
    let source = args.source;
    if draft.is_none() {
        // Fail before the build if this computer has no key to sign it.
        args.target.home()?.operator()?;
    }
    let mut recipe = match &source {
        ImageSource::Root(path)
            if path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("toml")) =>
        {
            Some(Recipe::open(path)?)
        }
        _ => None,
    };
    let of_recipe = |field: fn(&Recipe) -> Option<&String>| recipe.as_ref().and_then(field).cloned();
    let name = args.name.or_else(|| of_recipe(|recipe| recipe.name.as_ref()));
    let name = name.context("the image needs a name: use --name, or `name` in a recipe")?;
    let session = Session::new(&args.target, false);
    let destination = args.facts.open(&session, draft.is_some())?;
    let fabric = &destination.fabric;
    let platform = args.arch.unwrap_or(recipe.as_ref().map_or(arch::OWN, |recipe| recipe.arch).into());
    let arch = platform.arch;
    anyhow::ensure!(
        platform.variant.is_none() || !matches!(source, ImageSource::Root(_)),
        "only container images have variants such as {platform}: use --arch {}",
        arch::debian(arch)
    );
    secure_boot::check_arch(fabric, arch)?;
    let version = args.version.or_else(|| of_recipe(|recipe| recipe.version.as_ref()));
    let has_version = version.is_some();
    let version = match version {
        Some(version) => version,
        None => default_version(fabric, &name, arch)?,
    };
    let _temporary = image::gather_temporary_files()?;
    let mut build_store = BuildStore::create(fabric)?;
    let mut options = args.parts.options(args.shim);
    if let Some(recipe) = &recipe {
        options.fill_from(recipe.options.clone());
    }
    let last = last_version(fabric, &name, arch)?;
    if args.no_cache {
        build_store.reuse_nothing();
    }
    build_store.ids_from = match &args.ids_from {
        Some(selector) => Some(named_accounts(fabric, selector, arch)?),
        None if recipe.is_some() && !args.new_ids => last_accounts(fabric, &name, arch)?,
        None => None,
    };
    if let Some(recipe) = &mut recipe {
        recipe.arch = arch;
        recipe.shim |= args.shim;
    }
    let bars = Bars::default();
    let private = destination.is_private;
    // These checks run before the source is opened or installed, which can take minutes.
    let check_version = |cmdline: &str| {
        let published =
            last.as_ref().and_then(|last| last.release.as_ref()).map_or("", |release| &release.cmdline);
        for warning in image::inputs::check_arguments(cmdline, published, args.allow_private_keys)? {
            eprintln!("Warning: {warning}");
        }
        if draft.is_none() {
            secure_boot::check(fabric, &Keys::of(&args.target.home()?), cmdline)?;
        }
        versions::check_new(fabric, &name, &version, arch)?;
        versions::check_kind(fabric, &name, false)
    };
    let mut kept = None;
    let mut made = if let Some(recipe) = &recipe
        && let Some(from) = &recipe.from
    {
        let update = Update {
            name: Some(name.clone()),
            version: version.clone(),
            allows_secrets: args.allow_private_keys,
            ..Update::default()
        };
        let derived = Derived::check(fabric, recipe, from, options, update)?;
        check_version(derived.cmdline())?;
        let (built, modules) = derived.build(fabric, &build_store, &bars)?;
        NewImage { built, modules, wants_shell: false, reused_system: false }
    } else {
        if let Some(last) = last.as_ref().filter(|_| !args.defaults) {
            kept = follow(last, &mut options, recipe.is_some(), &build_store);
        }
        let wanted = options.root_mode.unwrap_or(WantedMode::Any);
        let work = build_store.directory()?;
        let pending = RootSource::Tar(work.join("root.tar"));
        let mut shim = ShimSource::None;
        if options.shim {
            shim = ShimSource::Distribution(recipe.is_some().then(|| make::downloads(&work)));
        }
        image::shim::check(&shim, &options.loaders, arch)?;
        let mut request = parts::request(options, name.clone(), version.clone(), arch, pending, private)?;
        request.allows_secrets = args.allow_private_keys;
        check_parts(&request)?;
        check_version(&request.cmdline)?;
        if recipe.is_some() || !matches!(source, ImageSource::Root(_)) {
            check_kernel(&request, wanted)?;
        }
        let mut variant_note = None;
        let mut reused_system = false;
        if let Some(recipe) = recipe {
            let cache = Cache::at(destination.cache.clone());
            reused_system = install(recipe, &mut request, &work, &cache, !args.no_cache, &bars)?;
        } else {
            let opened = oci::open_for(&platform, &source, &work, args.plain_http, &bars)?;
            request.root = opened.root;
            variant_note = opened.note;
        }
        let mut built = build_with(&request, wanted, &shim, &fabric.trust_root, &build_store, &bars)?;
        built.notes.extend(variant_note);
        NewImage { built, modules: request.modules, wants_shell: request.shell, reused_system }
    };
    if let Some(draft) = draft {
        for warning in report::warnings(&made.built, &made.modules, made.wants_shell, private) {
            eprintln!("{warning}");
        }
        return proposed::write(draft, &build_store, &made.built.release, has_version);
    }
    let id = add(&session, &build_store, &mut made.built.release, None, &bars)?;
    let NewImage { built, modules, wants_shell, reused_system } = made;
    let report = Report { id, built: &built, modules: &modules, last: last.as_ref(), wants_shell };
    if args.target.common.json {
        let mut value = report.json()?;
        value["reused_system"] = reused_system.into();
        value["kept_options"] = kept.unwrap_or_default().into();
        session.print_json(&value)?;
    }
    report.print(&args.target)?;
    print_what_boots(&args.target, id)
}

/// A new image, with what the report says about its build.
struct NewImage {
    built: Built,
    modules: Vec<String>,
    wants_shell: bool,
    reused_system: bool,
}

/// Checks the parts of `request` that do not depend on the root filesystem.
fn check_parts(request: &BuildRequest) -> anyhow::Result<()> {
    check(request)?;
    let loaders = request.loaders.iter().map(|loader| (loader.name.as_str(), loader.path.as_path()));
    for doubt in image::inputs::doubts(&request.program, loaders)? {
        eprintln!("Warning: {doubt}");
    }
    Ok(())
}

/// Installs a recipe, and sets the root and the kernel of `request`. Returns whether it reused a system of the `cache`.
fn install(
    mut recipe: Recipe,
    request: &mut BuildRequest,
    work: &Path,
    cache: &Cache,
    reuse: bool,
    bars: &Bars,
) -> anyhow::Result<bool> {
    if request.kernel.is_some() {
        recipe.kernel = None;
    }
    let caching = Caching { cache, reuse, warn: &|error| eprintln!("Warning: {error:#}") };
    let (made, reused) = make_cached(&recipe, work, &caching, bars)?;
    if reused {
        eprintln!("Reused the installed system: its packages have not changed.");
    } else {
        eprintln!("Installed the packages from nothing.");
    }
    request.root = RootSource::Tar(made.root);
    request.kernel = request.kernel.take().or(made.kernel.map(KernelSource::Directory));
    Ok(reused)
}

/// Fills unset `options` from the `last` version, and returns the inherited ones as flags.
/// A recipe must state all its options, so it inherits none, and only gets a warning.
fn follow(last: &Version, options: &mut Options, is_recipe: bool, place: &BuildStore) -> Option<Vec<String>> {
    let label = last.label();
    let Some(release) = &last.release else {
        eprintln!("Warning: this store lacks {label}, so the build cannot know the options of that version.");
        return None;
    };
    let earlier = Options::of_version(release, place).unwrap_or_else(|error| {
        eprintln!("Warning: of the options of {label}, the build knows only --cmdline: {error:#}.");
        Options::of_release(release)
    });
    let mut with_earlier = options.clone();
    let taken = with_earlier.fill_from(earlier);
    if taken.is_empty() {
        return None;
    }
    let list = taken.join(", ");
    if is_recipe {
        eprintln!(
            "Warning: this version lacks what {label} was built with: {}. If machines need that, add its fields to the \
             recipe (docs/02-images/02-recipes.md).",
            Printable::line(&list)
        );
        return None;
    }
    eprintln!("Keeps from {label}: {}. To drop that, add --defaults.", Printable::line(&list));
    *options = with_earlier;
    Some(taken)
}

/// Returns the version that `selector` names, and its accounts. Prefers the architecture `arch`.
fn named_accounts(fabric: &Fabric, selector: &str, arch: Arch) -> anyhow::Result<(String, Accounts)> {
    let found = versions::find_built(fabric, &format!("{selector}/{arch}"));
    let (version, _) = found.or_else(|_| versions::find_built(fabric, selector))?;
    let root = owners::open(fabric, version.id)?;
    let root = root.with_context(|| {
        format!(
            "--ids-from needs the root of {}, which this store lacks: build on a computer that has it",
            version.label()
        )
    })?;
    Ok((version.label(), root.accounts))
}

/// Returns the newest version of the image `name` whose root is in this store, and its accounts.
fn last_accounts(fabric: &Fabric, name: &str, arch: Arch) -> anyhow::Result<Option<(String, Accounts)>> {
    let mut all = versions::list(fabric)?;
    all.retain(|version| version.name == name && version.arch == arch.to_string() && !version.is_foreign());
    for version in &all {
        let root = owners::open(fabric, version.id);
        let root = root.with_context(|| {
            format!("cannot read the ids of {} (--new-ids builds without them)", version.label())
        })?;
        if let Some(root) = root {
            return Ok(Some((version.label(), root.accounts)));
        }
    }
    if !all.is_empty() {
        eprintln!(
            "Warning: this store has no root of `{name}`, so users and groups may get other ids than before."
        );
    }
    Ok(None)
}
