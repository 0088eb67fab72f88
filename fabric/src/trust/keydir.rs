//! Creates and reads an operator's key files. A *grant* is the root key's certificate for an operator key.
//!
//! | file | mode | content |
//! |---|---|---|
//! | `root.key` | 0600 | `bootfabric root key 1` and the secret seed |
//! | `root.pub` | 0644 | the trust root |
//! | `operator.key` | 0600 | `bootfabric operator key 1` and the secret seed |
//! | `operator.grant` | 0644 | `bootfabric operator grant 1` and the grant |
//!
//! Each file is one line of text with the value in hexadecimal. No key is ever lost: a replaced operator key stays
//! as `operator.key.FINGERPRINT`. `root.key` may be moved to a safe place once the operators have their grants.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::error::TrustError;
use super::grant::{Grant, MAX_GRANT, Operator};
use super::key::{KEY, OperatorId, OperatorKey, RootKey, TrustRoot};
use crate::whole_file;

/// Longest key file: a label and the longest value in hexadecimal (bytes).
const MAX_FILE: u64 = 128 + 2 * MAX_GRANT as u64;

struct Kind {
    file: &'static str,
    what: &'static str,
    label: &'static str,
    secret: bool,
    /// What to do if the file is missing.
    remedy: &'static str,
}

const ROOT: Kind = Kind {
    file: "root.key",
    what: "root key",
    label: "bootfabric root key 1",
    secret: true,
    remedy: "name the place where you keep it with --root-key FILE",
};
const TRUST_ROOT: Kind = Kind {
    file: "root.pub",
    what: "trust root",
    label: "bootfabric trust root 1",
    secret: false,
    remedy: "copy it from a backup or from another operator. `bootfabric key accept` and `key replace` write it too",
};
const OPERATOR: Kind = Kind {
    file: "operator.key",
    what: "operator key",
    label: "bootfabric operator key 1",
    secret: true,
    remedy: "ask for one with `bootfabric key request`, or create one with the root key and `bootfabric key replace NAME`. \
             `bootfabric init` is for a new fabric only",
};
const GRANT: Kind = Kind {
    file: "operator.grant",
    what: "operator grant",
    label: "bootfabric operator grant 1",
    secret: false,
    remedy: "`bootfabric key request` shows how to get it",
};

/// A directory of key files, mode 0700.
#[derive(Debug, Clone)]
pub struct KeyDir {
    path: PathBuf,
    /// Whether a secret key that other users may read is refused.
    checks_modes: bool,
}

impl KeyDir {
    /// Refers to the directory `path`, which need not exist yet.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), checks_modes: true }
    }

    /// Refers to a copy of the keys whose files may have any mode, as on a USB stick.
    #[must_use]
    pub fn backup(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), checks_modes: false }
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the keys of a new fabric: a root key, and an operator key that it grants to `operator_name`.
    ///
    /// # Errors
    /// [`TrustError::KeyExists`] if there is any key file already, [`TrustError::Io`], [`TrustError::Random`],
    /// [`TrustError::Invalid`] for a name that is not allowed.
    pub fn init(&self, operator_name: &str) -> Result<Operator, TrustError> {
        for kind in [ROOT, TRUST_ROOT, OPERATOR, GRANT] {
            self.refuse_existing(&kind)?;
        }
        let root = RootKey::generate()?;
        let operator = OperatorKey::generate()?;
        let grant = root.grant(operator.public(), operator_name)?;
        self.create()?;
        self.write(&ROOT, root.seed())?;
        self.write(&TRUST_ROOT, root.public().as_bytes())?;
        self.write(&OPERATOR, operator.seed())?;
        self.write(&GRANT, grant.bytes())?;
        Operator::new(operator, grant)
    }

    /// Reads the trust root.
    ///
    /// # Errors
    /// [`TrustError`] naming the file and what to do.
    pub fn trust_root(&self) -> Result<TrustRoot, TrustError> {
        Ok(TrustRoot::from_bytes(self.read_array(&TRUST_ROOT)?))
    }

    /// Reads the operator key and its grant, and verifies them with the trust root.
    ///
    /// # Errors
    /// [`TrustError`] naming the file and what to do.
    pub fn operator(&self) -> Result<Operator, TrustError> {
        let key = OperatorKey::from_bytes(&self.read_array(&OPERATOR)?);
        let grant = Grant::decode(&self.read(&GRANT)?)?;
        grant.verify(&self.trust_root()?, "operator key")?;
        Operator::new(key, grant)
    }

    /// Whether the root key is in this directory.
    #[must_use]
    pub fn has_root_key(&self) -> bool {
        self.has(&ROOT)
    }

    /// Reads the root key from `place`, a file of any mode or a directory of keys; by default from this directory.
    ///
    /// # Errors
    /// [`TrustError`] naming the file and what to do; [`TrustError::Invalid`] if this directory is of another fabric.
    pub fn root_key(&self, place: Option<&Path>) -> Result<RootKey, TrustError> {
        let seed = match place {
            None => self.read_array(&ROOT)?,
            Some(place) if place.is_dir() => Self::backup(place).read_array(&ROOT)?,
            Some(file) => to_array(read_file(file, &ROOT, false)?, file, &ROOT)?,
        };
        let root = RootKey::from_bytes(&seed);
        self.check_fabric(root.public(), ROOT.what)?;
        Ok(root)
    }

    /// Returns the public half of the operator key. Creates the key if there is none; it needs a grant to sign.
    ///
    /// # Errors
    /// [`TrustError`] naming the file and what to do.
    pub fn request(&self) -> Result<OperatorId, TrustError> {
        if !self.has(&OPERATOR) {
            self.create()?;
            self.write(&OPERATOR, OperatorKey::generate()?.seed())?;
        }
        Ok(OperatorKey::from_bytes(&self.read_array(&OPERATOR)?).public())
    }

    /// Stores the grant of the operator key, and the trust root that signed it.
    ///
    /// # Errors
    /// [`TrustError`] if the grant is forged, is for another key or fabric, or differs from a stored one.
    pub fn accept(&self, grant: Grant) -> Result<Operator, TrustError> {
        self.check_fabric(grant.root(), GRANT.what)?;
        let operator = Operator::new(OperatorKey::from_bytes(&self.read_array(&OPERATOR)?), grant)?;
        self.add_trust_root(operator.trust_root())?;
        if self.read(&GRANT).ok().as_deref() != Some(operator.grant().bytes()) {
            self.refuse_existing(&GRANT)?;
            self.write(&GRANT, operator.grant().bytes())?;
        }
        Ok(operator)
    }

    /// Creates an operator key that `root` grants to `name`. The previous key and its grant get other file names.
    ///
    /// # Errors
    /// [`TrustError`] if `root` is of another fabric, `name` is not allowed, or a file cannot be written.
    pub fn replace_operator(&self, root: &RootKey, name: &str) -> Result<Operator, TrustError> {
        self.check_fabric(root.public(), ROOT.what)?;
        let key = OperatorKey::generate()?;
        let grant = root.grant(key.public(), name)?;
        self.create()?;
        self.add_trust_root(root.public())?;
        // The old files get the old key's fingerprint as a suffix. If that key is unreadable, the new key's is unique too.
        let old =
            self.read_array(&OPERATOR).map_or(key.public(), |seed| OperatorKey::from_bytes(&seed).public());
        // Written first, so that a full disk leaves the old key in its place.
        let next = tempfile::tempdir_in(&self.path).map_err(|source| self.io("write", "", source))?;
        Self::new(next.path()).write(&OPERATOR, key.seed())?;
        Self::new(next.path()).write(&GRANT, grant.bytes())?;
        for kind in [GRANT, OPERATOR].iter().filter(|kind| self.has(kind)) {
            let aside = self.path.join(format!("{}.{}", kind.file, old.fingerprint()));
            fs::rename(self.path.join(kind.file), aside)
                .map_err(|source| self.io("rename", kind.file, source))?;
        }
        for kind in [OPERATOR, GRANT] {
            fs::rename(next.path().join(kind.file), self.path.join(kind.file))
                .map_err(|source| self.io("rename", kind.file, source))?;
        }
        File::open(&self.path)
            .and_then(|keys| keys.sync_all())
            .map_err(|source| self.io("write", "", source))?;
        Operator::new(key, grant)
    }

    /// Refuses the trust root `theirs` if this directory has another one; `what` names where it comes from.
    fn check_fabric(&self, theirs: TrustRoot, what: &'static str) -> Result<(), TrustError> {
        match self.has(&TRUST_ROOT).then(|| self.trust_root()).transpose()? {
            Some(ours) if ours != theirs => {
                let theirs = theirs.fingerprint();
                let path = self.path.display();
                let ours = ours.fingerprint();
                let why =
                    format!("it belongs to the fabric {theirs}, but {path} belongs to the fabric {ours}");
                Err(TrustError::Invalid { what, why })
            }
            _ => Ok(()),
        }
    }

    fn add_trust_root(&self, root: TrustRoot) -> Result<(), TrustError> {
        if self.has(&TRUST_ROOT) { Ok(()) } else { self.write(&TRUST_ROOT, root.as_bytes()) }
    }

    fn create(&self) -> Result<(), TrustError> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created.map_err(|source| self.io("create", "", source))
    }

    fn has(&self, kind: &Kind) -> bool {
        self.refuse_existing(kind).is_err()
    }

    fn refuse_existing(&self, kind: &Kind) -> Result<(), TrustError> {
        let path = self.path.join(kind.file);
        match path.symlink_metadata() {
            Ok(_) => Err(TrustError::KeyExists { what: kind.what, path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(TrustError::Io { action: "stat", path, source }),
        }
    }

    fn write(&self, kind: &Kind, value: &[u8]) -> Result<(), TrustError> {
        let line = format!("{} {}\n", kind.label, hex::encode(value));
        let mode = if kind.secret { 0o600 } else { 0o644 };
        whole_file::create(&self.path.join(kind.file), line.as_bytes(), mode)
            .map_err(|source| self.io("write", kind.file, source))
    }

    fn read(&self, kind: &Kind) -> Result<Vec<u8>, TrustError> {
        read_file(&self.path.join(kind.file), kind, self.checks_modes)
    }

    fn read_array(&self, kind: &Kind) -> Result<[u8; KEY], TrustError> {
        to_array(self.read(kind)?, &self.path.join(kind.file), kind)
    }

    fn io(&self, action: &'static str, file: &str, source: io::Error) -> TrustError {
        TrustError::Io { action, path: self.path.join(file), source }
    }
}

fn read_file(path: &Path, kind: &Kind, checks_mode: bool) -> Result<Vec<u8>, TrustError> {
    let what = kind.what;
    let failed = |action, source| TrustError::Io { action, path: path.into(), source };
    let file = File::open(path).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => TrustError::NoKey { what, path: path.into(), remedy: kind.remedy },
        _ => failed("open", source),
    })?;
    let mode = file.metadata().map_err(|source| failed("stat", source))?.mode() & 0o7777;
    if checks_mode && kind.secret && mode & 0o077 != 0 {
        return Err(TrustError::Exposed { what, path: path.into(), mode });
    }
    let mut text = String::new();
    file.take(MAX_FILE).read_to_string(&mut text).map_err(|source| failed("read", source))?;
    // An editor may have added a byte order mark.
    let line = text.trim_start_matches('\u{feff}').trim();
    let value = line.strip_prefix(kind.label).and_then(|rest| hex::decode(rest.trim_start()).ok());
    value.ok_or_else(|| TrustError::BadKeyFile { what, path: path.into() })
}

fn to_array(value: Vec<u8>, path: &Path, kind: &Kind) -> Result<[u8; KEY], TrustError> {
    value.try_into().map_err(|_| TrustError::BadKeyFile { what: kind.what, path: path.into() })
}
