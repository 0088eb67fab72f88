//! A vendor of drivers: its packages, and a signed repository on the loopback interface that needs a password.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use testkit::parts::run;

pub(crate) const PASSWORD: &str = "made-up-word";
/// The header for the user `site` with this password.
const AUTHORIZED: &str = "Authorization: Basic c2l0ZTptYWRlLXVwLXdvcmQ=";

/// Signs the packages in `repo`, and exports the key in both forms.
const PUBLISH: &str = r#"mkdir -p repo; mkdir -p -m 700 gnupg; export GNUPGHOME=$PWD/gnupg
trap 'gpgconf --kill gpg-agent' EXIT
[ -e vendor.gpg ] || gpg -q --batch --passphrase '' --quick-gen-key vendor@example.org ed25519 sign
gpg --export >vendor.gpg; gpg --export --armor >vendor.pub
cd repo
for file in *.deb; do
    [ -e "$file" ] || continue
    dpkg-deb -f "$file"; printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' "$file" "$(wc -c <"$file")" "$(sha256sum <"$file" | cut -c-64)"
done >Packages
printf 'Codename: vendor\nDate: %s\nSHA256:\n %s %s Packages\n' "$(date -Ru)" "$(sha256sum <Packages | cut -c-64)" "$(wc -c <Packages)" |
    gpg -q --clearsign >InRelease"#;

/// Writes a file and the directories above it.
pub(crate) fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Builds the package `name` with these `files` in the directory `into`.
pub(crate) fn package(into: &Path, name: &str, depends: &str, files: &[(&str, &str)]) {
    let tree = tempfile::tempdir().unwrap();
    let control = format!(
        "Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: vendor@example.org\nDepends: {depends}\nDescription: test\n"
    );
    for (path, text) in files.iter().chain(&[("DEBIAN/control", control.as_str())]) {
        write(&tree.path().join(path), text);
    }
    fs::create_dir_all(into).unwrap();
    let script = "chmod 755 \"$0\" \"$0\"/DEBIAN/* && dpkg-deb --root-owner-group -b \"$0\" \"$1\"";
    run(Command::new("sh").args(["-c", script]).arg(tree.path()).arg(into.join(format!("{name}.deb"))));
}

/// Lists and signs the packages that are in `repo` of `directory` now.
pub(crate) fn sign(directory: &Path) {
    run(Command::new("sh").args(["-euc", PUBLISH]).current_dir(directory));
}

/// A repository that is served until the test ends.
pub(crate) struct Repository {
    /// `127.0.0.1:PORT`.
    pub(crate) host: String,
    served: Arc<Mutex<Vec<String>>>,
}

impl Repository {
    /// Serves the packages in `repo` of `directory`, and writes the key there as `vendor.gpg` and `vendor.pub`.
    pub(crate) fn publish(directory: &Path) -> Self {
        sign(directory);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let repository = Self { host: listener.local_addr().unwrap().to_string(), served: Arc::default() };
        let files = directory.join("repo");
        let served = Arc::clone(&repository.served);
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| answer(&stream, &files, &served));
        });
        repository
    }

    /// Whether apt has fetched the list of packages since the last call. It does so only if it trusts the signature.
    pub(crate) fn was_trusted(&self) -> bool {
        std::mem::take(&mut *self.served.lock().unwrap()).iter().any(|name| name == "Packages")
    }
}

fn answer(mut stream: &TcpStream, files: &Path, served: &Mutex<Vec<String>>) {
    let head: Vec<String> =
        BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1)).map_or_default(PathBuf::from);
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let (status, body) = match fs::read(files.join(&name)) {
        _ if !head.iter().any(|line| line == AUTHORIZED) => ("401 Unauthorized", Vec::new()),
        Ok(body) => {
            served.lock().unwrap().push(name);
            ("200 OK", body)
        }
        Err(_) => ("404 Not Found", Vec::new()),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    let _ = stream.write_all(&[head.as_bytes(), &body].concat());
}
