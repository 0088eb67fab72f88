//! The keys of Secure Boot, as files among the fabric's other keys.
//!
//! | file, after `secure-boot-` | content | needed for |
//! |---|---|---|
//! | `db.key`, or `db.uri` with a PKCS#11 URI | the key that signs images | each new version |
//! | `KEK.key` | the key that signs changes of `db` and `dbx` | enrolment, revocation |
//! | `PK.key` | the key that signs changes of `KEK` | nothing after its creation |
//! | `db.crt`, `KEK.crt`, `PK.crt` | their certificates | |
//! | `KEK.auth`, `PK.auth` | the updates that enrol these two | enrolment |

use std::ffi::OsStr;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use fabric::id::Hash;
use fabric::whole_file;
use linux::efi::signatures::{self, Entry};
use linux::tool::{OPENSSL, SBSIGN, SBVERIFY, SIGN_LIST};
use operator::home::Home;

/// Lifetime of the certificates. Firmware ignores it, but kexec refuses a signature that was made after its end.
const DAYS: &str = "7300";

/// What a key is for, by the name of its UEFI variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The platform key.
    Pk,
    /// The key exchange key.
    Kek,
    /// The key that signs images.
    Db,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 3] = [Self::Pk, Self::Kek, Self::Db];
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pk => "PK",
            Self::Kek => "KEK",
            Self::Db => "db",
        })
    }
}

/// A key that signs images and stays in a PKCS#11 token.
#[derive(Debug, Clone)]
pub struct Token {
    /// The PKCS#11 URI of the key (RFC 7512).
    pub uri: String,
    /// The file with the key's certificate.
    pub certificate: PathBuf,
}

/// The signed updates that enrol the keys.
#[derive(Debug, Clone)]
pub struct Enrolment(pub Vec<(Role, Vec<u8>)>);

/// The keys in one directory.
#[derive(Debug, Clone)]
pub struct Keys {
    directory: PathBuf,
    /// The private KEK, if it is kept elsewhere.
    kek: Option<PathBuf>,
}

impl Keys {
    /// Returns the keys of a fabric's directory, whether they exist or not.
    #[must_use]
    pub fn of(home: &Home) -> Self {
        Self { directory: home.keys().path().to_owned(), kek: None }
    }

    /// Takes the private KEK from the file `kek`, if one is named.
    #[must_use]
    pub fn with_kek(self, kek: Option<PathBuf>) -> Self {
        Self { kek, ..self }
    }

    /// Returns the file of a key with this ending.
    #[must_use]
    pub fn file(&self, role: Role, ending: &str) -> PathBuf {
        self.directory.join(format!("secure-boot-{role}.{ending}"))
    }

    /// Whether the keys were created. Their private parts may be elsewhere.
    #[must_use]
    pub fn exist(&self) -> bool {
        self.file(Role::Db, "crt").exists()
    }

    /// Creates the keys of the fabric `name`, and replaces no file.
    ///
    /// # Errors
    /// If a program is missing, the token cannot sign, or one of the files exists.
    pub fn create(&self, name: &str, token: Option<&Token>) -> anyhow::Result<()> {
        SBSIGN.find()?;
        let work =
            tempfile::tempdir_in(&self.directory).context("cannot write to the directory of the keys")?;
        let new = Self { directory: work.path().to_owned(), kek: None };
        for role in Role::ALL {
            match token.filter(|_| role == Role::Db) {
                Some(token) => new.use_token(token)?,
                None => new.generate(role, name)?,
            }
        }
        for role in [Role::Pk, Role::Kek] {
            let update =
                new.sign_update(Role::Pk, &role.to_string(), &[Entry::Certificate(new.certificate(role)?)])?;
            fs::write(new.file(role, "auth"), update)?;
        }
        new.try_signing()?;
        let mut files = fs::read_dir(work.path())?
            .map(|entry| Ok(entry?.file_name()))
            .collect::<anyhow::Result<Vec<_>>>()?;
        // The file that `exist` looks for comes last.
        files.sort_by_cached_key(|name| self.directory.join(name) == self.file(Role::Db, "crt"));
        if let Some(old) = files.iter().map(|name| self.directory.join(name)).find(|path| path.exists()) {
            anyhow::bail!(
                "{} exists already: restore the other files of these keys, or move it away",
                old.display()
            );
        }
        for (done, name) in files.iter().enumerate() {
            let path = self.directory.join(name);
            if let Err(error) = whole_file::create(&path, &fs::read(work.path().join(name))?, 0o600) {
                files.iter().take(done).try_for_each(|name| fs::remove_file(self.directory.join(name)))?;
                return Err(error).with_context(|| format!("cannot write {}", path.display()));
            }
        }
        Ok(())
    }

    fn generate(&self, role: Role, fabric: &str) -> anyhow::Result<()> {
        // A common name has at most 64 characters.
        let subject = format!("/CN=bootfabric {} {role}", fabric.chars().take(48).collect::<String>());
        let mut command = OPENSSL.command()?;
        command.args([
            "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-sha256", "-days", DAYS, "-subj", &subject,
        ]);
        command.arg("-keyout").arg(self.file(role, "key")).arg("-out").arg(self.file(role, "crt"));
        OPENSSL.start(command)?.finish()?;
        // OpenSSL also ends with 0 on a full disk.
        for path in ["key", "crt"].map(|kind| self.file(role, kind)) {
            let is_whole = fs::read(&path)?.ends_with(b"-----\n");
            ensure!(is_whole, "cannot write {}: check the free space of that disk", path.display());
        }
        Ok(())
    }

    fn use_token(&self, Token { uri, certificate }: &Token) -> anyhow::Result<()> {
        ensure!(
            uri.starts_with("pkcs11:"),
            "`{uri}` is no PKCS#11 URI, such as pkcs11:token=cluster;object=db"
        );
        ensure!(
            !uri.contains("pin-value="),
            "other users could read this PIN in the list of processes: write pin-source=file:PATH, or type it when asked"
        );
        let pem = convert(certificate, "PEM")?;
        fs::write(self.file(Role::Db, "crt"), pem)?;
        Ok(fs::write(self.file(Role::Db, "uri"), format!("{uri}\n"))?)
    }

    /// Signs a small program, so that a token which does not work is found before its certificate is enrolled.
    fn try_signing(&self) -> anyhow::Result<()> {
        let work = tempfile::tempdir()?;
        fs::write(work.path().join("stub"), super::stub()?)?;
        self.sign_program(&work.path().join("stub"), &work.path().join("signed"))
    }

    /// Returns a certificate in DER.
    ///
    /// # Errors
    /// If its file is missing or damaged.
    pub fn certificate(&self, role: Role) -> anyhow::Result<Vec<u8>> {
        convert(&self.require(self.file(role, "crt"))?, "DER")
    }

    fn require(&self, path: PathBuf) -> anyhow::Result<PathBuf> {
        ensure!(
            path.exists(),
            "this fabric has Secure Boot, and {} is missing: copy it from the operator who ran `bootfabric secure-boot \
             init`, or from a backup",
            path.display()
        );
        Ok(path)
    }

    /// Checks that a db key in a file belongs to its certificate.
    ///
    /// # Errors
    /// If it cannot sign.
    pub fn check_key(&self) -> anyhow::Result<()> {
        if self.file(Role::Db, "key").exists() { self.try_signing() } else { Ok(()) }
    }

    /// Checks that the db certificate has this hash.
    ///
    /// # Errors
    /// If it is missing, or is another one.
    pub fn check_certificate(&self, certificate: Hash) -> anyhow::Result<()> {
        let path = self.file(Role::Db, "crt");
        ensure!(
            Hash::of(&self.certificate(Role::Db)?) == certificate,
            "{} is not the certificate that this fabric's machines trust: restore the keys from a backup",
            path.display()
        );
        Ok(())
    }

    /// Checks that images can be signed with the certificate that has this hash.
    pub(super) fn check_signer(&self, certificate: Hash) -> anyhow::Result<()> {
        self.check_certificate(certificate)?;
        let path = self.file(Role::Db, "crt");
        if !self.file(Role::Db, "uri").exists() {
            self.require(self.file(Role::Db, "key"))?;
        }
        SBSIGN.find()?;
        let is_valid = OPENSSL.run([
            OsStr::new("x509"),
            "-checkend".as_ref(),
            "0".as_ref(),
            "-in".as_ref(),
            path.as_ref(),
        ]);
        is_valid
            .ok()
            .with_context(|| format!("{} has expired, so kexec would refuse new images", path.display()))
    }

    /// Writes the program `unsigned` with a signature to `signed`.
    pub(super) fn sign_program(&self, unsigned: &Path, signed: &Path) -> anyhow::Result<()> {
        let certificate = self.file(Role::Db, "crt");
        // With the operator's environment, which may name the token's module and its settings.
        let mut command = Command::new(SBSIGN.find()?);
        let remedy = match fs::read_to_string(self.file(Role::Db, "uri")) {
            Ok(uri) => {
                command.args(["--engine", "pkcs11", "--key", uri.trim()]);
                "cannot sign with the token: is it plugged in, and is libengine-pkcs11-openssl installed?"
            }
            Err(_) => {
                command.arg("--key").arg(self.file(Role::Db, "key"));
                "cannot sign with the db key"
            }
        };
        command
            .arg("--cert")
            .arg(&certificate)
            .arg("--output")
            .arg(signed)
            .arg(unsigned)
            .stdout(Stdio::null());
        SBSIGN.start(command)?.finish().context(remedy)?;
        let verified = SBVERIFY.run([Path::new("--cert"), &certificate, signed]);
        verified.context("the db key does not belong to its certificate")
    }

    /// Returns the updates that enrol the keys. `roms` allow the option ROMs of PCI cards.
    ///
    /// # Errors
    /// If the private KEK or another file is missing.
    pub fn enrolment(&self, roms: &[Entry]) -> anyhow::Result<Enrolment> {
        let db = [&[Entry::Certificate(self.certificate(Role::Db)?)], roms].concat();
        let mut updates = vec![(Role::Db, self.sign_update(Role::Kek, "db", &db)?)];
        for role in [Role::Kek, Role::Pk] {
            updates.push((role, fs::read(self.require(self.file(role, "auth"))?)?));
        }
        Ok(Enrolment(updates))
    }

    /// Returns the update that makes firmware refuse the program with this hash.
    ///
    /// # Errors
    /// If the private KEK is missing, or is not this fabric's.
    pub fn revocation(&self, hash: Hash) -> anyhow::Result<Vec<u8>> {
        self.sign_update(Role::Kek, "dbx", &[Entry::Hash(*hash.as_bytes())])
    }

    /// Signs an update of the UEFI `variable`. An update of `dbx` appends, and any other update replaces the variable.
    fn sign_update(&self, signer: Role, variable: &str, entries: &[Entry]) -> anyhow::Result<Vec<u8>> {
        let key =
            self.kek.clone().filter(|_| signer == Role::Kek).unwrap_or_else(|| self.file(signer, "key"));
        ensure!(
            key.exists(),
            "this needs the private {signer}, and {} is missing: name it with --kek",
            key.display()
        );
        let certificate = self.require(self.file(signer, "crt"))?;
        // sign-efi-sig-list does not check that key and certificate match, and only the firmware would refuse the result.
        let public = OPENSSL
            .filter(&["pkey", "-pubout"], &key)
            .with_context(|| format!("cannot read {}", key.display()))?;
        ensure!(
            public == OPENSSL.filter(&["x509", "-pubkey", "-noout"], &certificate)?,
            "{} is not the {signer} of this fabric",
            key.display()
        );
        let work = tempfile::tempdir()?;
        let list = work.path().join("list");
        let update = work.path().join("update");
        fs::write(&list, signatures::encode(entries))?;
        let mut command = SIGN_LIST.command()?;
        command.args((variable == "dbx").then_some("-a")).arg("-k").arg(key).arg("-c").arg(certificate);
        command.arg(variable).arg(list).arg(&update);
        SIGN_LIST.start(command)?.finish()?;
        Ok(fs::read(update)?)
    }
}

/// Reads a certificate in PEM or DER, and returns it in the `format` PEM or DER.
pub(super) fn convert(path: &Path, format: &str) -> anyhow::Result<Vec<u8>> {
    OPENSSL.find()?;
    fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?;
    let read = |from| OPENSSL.filter(&["x509", "-inform", from, "-outform", format], path);
    read("PEM")
        .or_else(|_| read("DER"))
        .ok()
        .with_context(|| format!("{} is no X.509 certificate", path.display()))
}
