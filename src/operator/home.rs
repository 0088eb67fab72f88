//! The fabric's directory on an operator's machine: keys, and the store with images and settings.
//!
//! | path | what |
//! |---|---|
//! | `keys/` | root key, operator key, trust root |
//! | `store/` | blobs, signed releases, signed settings |
//! | `store/marks.json` | the marks that boots have ended; in no backup |
//! | `store/peers.json` | addresses of other nodes; in no backup and no copy |
//! | `store/site-server.json` | the DHCP server that the node has yielded to; in no backup and no copy |
//! | `store/shells/` | the changes of `image shell` that are not saved yet; in no backup and no copy |
//! | `store/warnings/` | the warnings of each image's last build; in no backup |
//! | `copies.json` | which configuration each of the operator's copies was |
//! | `fabric.toml` | the public [`description`] of the fabric; in no backup |
//! | `secret-command.json` | the last `--secret-command`; in no backup and no copy |
//! | `bmc/` | passwords and pinned keys of BMCs; in no backup and no copy |
//! | `proposers/` | the refused proposals of each proposer; in no backup and no copy |
//! | `cache/` | the verified heads and the list of machines of a large fabric; in no backup and no copy |
//! | `recipe-cache/` | the installed systems of recipes; in no backup and no copy |
//!
//! Booted machines have no such directory. `restore` recreates it from a `backup`, or by a `download` from them.

pub mod address;
pub mod backup;
mod copies;
pub mod description;
pub mod gaps;
pub mod peers;
pub mod proposers;
pub mod restore;
pub mod secret_command;
pub mod secret_files;
pub mod service;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use fabric::id::Hash;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{KeyDir, Operator, Settings, TrustRoot};
use model::settings;

use crate::cache::Cache;
use crate::publish::{Fabric, Signer, publish};

/// Starts a progress bar with a title and a total of bytes. Call the returned function with the bytes done so far.
pub type Bars<'a> = &'a dyn Fn(&str, u64) -> Box<dyn Fn(u64)>;

/// Environment variable with the fabric's directory, for commands without `--fabric`.
const DIRECTORY: &str = "BOOTFABRIC_DIR";

/// The default directory of root.
const ROOT_DEFAULT_DIR: &str = "/var/lib/bootfabric";

/// The default directory of other users, below their home directory.
const USER_DEFAULT_DIR: &str = ".local/share/bootfabric";

/// Name of the directory with the passwords of BMCs.
const BMC: &str = "bmc";

/// Name of the directory with the files of each proposer.
const PROPOSERS: &str = "proposers";

/// Name of the directory of the [`Cache`].
const CACHE: &str = "cache";

/// Name of the directory with the installed systems of recipes.
const RECIPE_CACHE: &str = "recipe-cache";

/// The directory of the store with the changes of `image shell`.
pub const SHELLS: &str = "shells";

/// The file in the store's directory that remembers the site's DHCP server.
pub const SITE_SERVER: &str = "site-server.json";

/// The fabric's directory.
#[derive(Debug, Clone)]
pub struct Home(PathBuf);

impl Home {
    /// Returns the directory at `path`. The default is that in `BOOTFABRIC_DIR`. Without it, root gets that of the
    /// [`service`] or `/var/lib/bootfabric`, and other users one below their data directory.
    ///
    /// # Errors
    /// If no directory is given, and there is no `HOME` or the service's settings cannot be read.
    pub fn at(path: Option<&Path>) -> anyhow::Result<Self> {
        let variable = || std::env::var_os(DIRECTORY).filter(|path| !path.is_empty()).map(PathBuf::from);
        if let Some(path) = path.map(Path::to_owned).or_else(variable) {
            return Ok(Self(path));
        }
        if nix::unistd::geteuid().is_root() {
            return Ok(Self(service::directory()?.unwrap_or_else(|| ROOT_DEFAULT_DIR.into())));
        }
        // The XDG Base Directory Specification ignores an empty or relative path.
        if let Some(data) = std::env::var_os("XDG_DATA_HOME").filter(|data| Path::new(data).is_absolute()) {
            return Ok(Self(Path::new(&data).join("bootfabric")));
        }
        let home = std::env::var_os("HOME");
        let home = home.context("no HOME in the environment: name the directory with --fabric DIR")?;
        Ok(Self(Path::new(&home).join(USER_DEFAULT_DIR)))
    }

    /// Returns its path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns its keys.
    #[must_use]
    pub fn keys(&self) -> KeyDir {
        KeyDir::new(self.0.join("keys"))
    }

    /// Directory of its store.
    #[must_use]
    pub fn store_path(&self) -> PathBuf {
        self.0.join("store")
    }

    /// Returns the directory with the passwords and pinned keys of BMCs.
    #[must_use]
    pub fn bmc_path(&self) -> PathBuf {
        self.0.join(BMC)
    }

    /// Returns the directory with the installed systems of recipes.
    ///
    /// # Errors
    /// If there is no fabric here.
    pub fn recipe_cache(&self) -> anyhow::Result<PathBuf> {
        self.require()?;
        Ok(self.0.join(RECIPE_CACHE))
    }

    /// Returns its cache, which is valid for `trust_root`.
    #[must_use]
    pub fn cache(&self, trust_root: TrustRoot) -> Cache {
        Cache::new(self.0.join(CACHE), trust_root)
    }

    /// Opens its store.
    ///
    /// # Errors
    /// If there is no fabric here, or the store is in use or damaged.
    pub fn store(&self) -> anyhow::Result<Store> {
        self.require()?;
        Ok(Store::open(&self.store_path(), StoreOptions::default())?)
    }

    /// Returns the public key of its fabric.
    ///
    /// # Errors
    /// If there is no fabric here.
    pub fn trust_root(&self) -> anyhow::Result<TrustRoot> {
        self.require()?;
        Ok(self.keys().trust_root()?)
    }

    /// Returns the operator's key.
    ///
    /// # Errors
    /// If there is none here.
    pub fn operator(&self) -> anyhow::Result<Operator> {
        self.require()?;
        Ok(self.keys().operator()?)
    }

    fn require(&self) -> anyhow::Result<()> {
        if self.keys().path().is_dir() {
            return Ok(());
        }
        self.refuse_store_without_keys()?;
        if let Some(other) = self.sudo_hint() {
            bail!("there is no fabric in {}, but {other}", self.0.display());
        }
        bail!(
            "there is no fabric in {}: create one with `bootfabric init`, recover one with `bootfabric restore`, or name \
             another directory with --fabric",
            self.0.display()
        )
    }

    /// Describes the fabric that the same person has made with sudo, or without it, and how to use that one.
    fn sudo_hint(&self) -> Option<String> {
        if !nix::unistd::geteuid().is_root() {
            let root_has_one =
                self.0.ends_with(USER_DEFAULT_DIR) && Self(ROOT_DEFAULT_DIR.into()).keys().path().is_dir();
            return root_has_one
                .then(|| format!("root has one in {ROOT_DEFAULT_DIR}: run this command with sudo"));
        }
        let user = std::env::var("SUDO_USER").ok().filter(|_| self.0 == Path::new(ROOT_DEFAULT_DIR))?;
        // Only new versions of sudo set this variable. A static program finds no users of LDAP by their names.
        let home = match std::env::var_os("SUDO_HOME") {
            Some(home) => PathBuf::from(home),
            None => nix::unistd::User::from_name(&user).ok()??.dir,
        };
        let other = Self(home.join(USER_DEFAULT_DIR));
        let path = shlex::try_quote(other.0.to_str()?).ok()?;
        other.has_keys().then(|| format!("{user} has one: add `--fabric {path}`"))
    }

    fn refuse_store_without_keys(&self) -> anyhow::Result<()> {
        ensure!(
            !self.has_content()?,
            "{} holds a fabric but not its keys: copy your backup of them to {}",
            self.0.display(),
            self.keys().path().display()
        );
        Ok(())
    }

    /// Whether there is any file among its keys.
    pub fn has_keys(&self) -> bool {
        std::fs::read_dir(self.keys().path()).is_ok_and(|mut files| files.next().is_some())
    }

    /// Whether it has a store with settings or images.
    pub fn has_content(&self) -> anyhow::Result<bool> {
        if !Store::exists(&self.store_path()) {
            return Ok(false);
        }
        let store = Store::open_reader(&self.store_path(), StoreOptions::default())?;
        Ok(!store.heads()?.is_empty() || !store.blobs().is_empty() || !store.signed_heads()?.is_empty())
    }

    /// Refuses `trust_root` if its store holds another fabric, as it may after its keys were lost.
    pub fn check_store(&self, trust_root: &TrustRoot) -> anyhow::Result<()> {
        if Store::exists(&self.store_path()) {
            let store = Store::open_reader(&self.store_path(), StoreOptions::default())?;
            settings::read(&store, trust_root)
                .with_context(|| format!("this key does not fit {}", self.0.display()))?;
        }
        Ok(())
    }

    /// Explains why `init` does not use this directory, if it has keys or a fabric.
    fn refuse_existing(&self) -> anyhow::Result<()> {
        let path = self.0.display();
        ensure!(self.0.is_dir() || !self.0.exists(), "{path} is not a directory: name one with --fabric");
        match (self.keys().trust_root().is_ok() || self.keys().has_root_key(), self.has_content()?) {
            (true, true) => {
                bail!(
                    "there is already a fabric in {path}, and its root.key is never replaced: name another directory with --fabric"
                )
            }
            (true, false) => bail!(
                "{path} already has the keys of a fabric: recover that fabric with `bootfabric restore`, or name another \
                 directory with --fabric"
            ),
            (false, _) => self.refuse_store_without_keys(),
        }
    }

    /// Copies the fabric's directory into the new directory `to`.
    ///
    /// Leaves out the passwords of BMCs, the secret command, the known peers and the cache.
    /// Complete blobs never change, so they are linked if possible.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn copy_to(&self, to: &Path) -> anyhow::Result<()> {
        self.require()?;
        copy(&self.0, to)
    }

    /// Creates a fabric: keys, store, signed settings.
    ///
    /// # Errors
    /// If there is one already (it is never overwritten), or writing fails.
    pub fn init(&self, settings: &Settings) -> anyhow::Result<TrustRoot> {
        settings.check()?;
        self.refuse_existing()?;
        std::fs::create_dir_all(&self.0).with_context(|| format!("cannot make {}", self.0.display()))?;
        let operator = self.keys().init("operator")?;
        let fabric = Fabric::of(self.store()?, operator.trust_root())?;
        let mut signer = Signer::new(&fabric, &operator);
        signer.settings(settings)?;
        publish(&fabric.store, fabric.trust_root, &signer.publication)?;
        Ok(fabric.trust_root)
    }

    /// Signs one more head of a fabric that [`Self::init`] has just created. No node has it yet, and no log.
    ///
    /// # Errors
    /// If the fabric has changed since, or writing fails.
    pub fn add_first_head(&self, name: &str, target: Hash) -> anyhow::Result<()> {
        let operator = self.operator()?;
        let fabric = Fabric::of(self.store()?, operator.trust_root())?;
        anyhow::ensure!(fabric.settings()?.previous.is_none(), "the fabric is not new");
        let mut signer = Signer::new(&fabric, &operator);
        signer.head(name.to_owned(), Some(target))?;
        publish(&fabric.store, fabric.trust_root, &signer.publication).map(drop)
    }
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
        let entry = entry?;
        // Files in `tmp` come and go while a node is running.
        if [
            "tmp",
            BMC,
            PROPOSERS,
            CACHE,
            RECIPE_CACHE,
            peers::FILE,
            SITE_SERVER,
            SHELLS,
            secret_command::FILE,
        ]
        .iter()
        .any(|name| entry.file_name() == *name)
        {
            continue;
        }
        let kind = entry.file_type()?;
        let target = to.join(entry.file_name());
        if kind.is_dir() {
            copy(&entry.path(), &target)?;
        } else if kind.is_file() {
            let never_changes = entry.metadata()?.permissions().mode() & 0o222 == 0;
            if !never_changes || std::fs::hard_link(entry.path(), &target).is_err() {
                std::fs::copy(entry.path(), &target)?;
            }
        }
    }
    Ok(())
}
