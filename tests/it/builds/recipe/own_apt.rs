//! What a build takes from the computer that it runs on: apt's proxies, sources and keys, and the temporary directory.
//!
//! Each build sees a directory of the test as `/etc/apt`. The distribution is that of [`super::cache`].

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use serde_json::Value;
use testkit::parts::{self, User, done, has, json_of, refused};

use super::cache::BASE;
use crate::builds::drivers::vendor::{self, PASSWORD, package};

/// The header for the user `site` with [`PASSWORD`].
const AUTHORIZED: &str = "Proxy-Authorization: Basic c2l0ZTptYWRlLXVwLXdvcmQ=";
const RECIPE: &str = "name = 'a'\nsuite = 'vendor'\nvariant = 'essential'\ndate = 2020-01-01\n";

/// Gives the packages in `repo` the layout of an archive with the suite `vendor` and the component `main`.
const ARCHIVE: &str = r#"export GNUPGHOME=$PWD/gnupg
trap 'gpgconf --kill gpg-agent' EXIT
list=main/binary-$(dpkg --print-architecture)/Packages
mkdir -p "repo/dists/vendor/${list%/*}"; cd repo/dists/vendor; cp ../../Packages "$list"
printf 'Codename: vendor\nDate: %s\nSHA256:\n %s %s %s\n' "$(date -Ru)" "$(sha256sum <"$list" | cut -c-64)" "$(wc -c <"$list")" "$list" |
    gpg -q --clearsign >InRelease"#;

/// A server on the loopback interface with the files of a directory. As a proxy, it has them for the host
/// `archive.invalid` only, and needs a password.
struct Server {
    host: String,
    /// What each request has asked for: a path, or an address if it was meant for a proxy.
    targets: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn new(files: PathBuf) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self { host: listener.local_addr().unwrap().to_string(), targets: Arc::default() };
        let targets = Arc::clone(&server.targets);
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| answer(&stream, &files, &targets));
        });
        server
    }

    /// Returns the targets since the last call, one on each line.
    fn take_targets(&self) -> String {
        std::mem::take(&mut *self.targets.lock().unwrap()).join("\n")
    }
}

fn answer(mut stream: &TcpStream, files: &Path, targets: &Mutex<Vec<String>>) {
    let head: Vec<String> =
        BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let target = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    targets.lock().unwrap().push(target.to_owned());
    let is_allowed = target.starts_with('/') || head.iter().any(|line| line == AUTHORIZED);
    let path = target.trim_start_matches("http://archive.invalid").trim_start_matches('/');
    let (status, body) = match fs::read(files.join(path)) {
        _ if !is_allowed => ("407 Proxy Authentication Required", Vec::new()),
        Ok(body) => ("200 OK", body),
        Err(_) => ("404 Not Found", Vec::new()),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    let _ = stream.write_all(&[head.as_bytes(), &body].concat());
}

/// A computer whose `/etc/apt` a test writes, and the server of its distribution.
struct AptClient {
    user: User,
    server: Server,
}

impl AptClient {
    fn new() -> Self {
        let user = User::new();
        parts::make(&user.path(""));
        let computer = Self { server: Server::new(user.path("repo")), user };
        computer.user.shell(&format!("V=1; {BASE}"));
        package(&computer.user.path("repo"), "extra", "base", &[]);
        vendor::sign(&computer.user.path(""));
        computer.user.shell(ARCHIVE);
        computer.user.shell("mkdir -p apt/trusted.gpg.d tmp; cp vendor.gpg apt/trusted.gpg.d");
        done(&computer.run("true", "init"));
        computer
    }

    /// Writes the file `name` of `/etc/apt`.
    fn set(&self, name: &str, text: &str) {
        self.user.write(&format!("apt/{name}"), text);
    }

    fn set_proxy(&self, password: &str) {
        let proxy = format!("Acquire::http::Proxy \"http://site:{password}@{}/\";", self.server.host);
        self.set("apt.conf.d/90proxy", &format!("{proxy}\nacquire::http::proxy {{ 127.0.0.1 DIRECT; }};\n"));
    }

    /// Runs the program as `sudo` would, without the variables for proxies, and after the shell's command `first`.
    fn run(&self, first: &str, words: &str) -> Output {
        let script = format!("mount --bind apt /etc/apt; {first}; exec ./bootfabric {words} --fabric fabric");
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-euc", &script]).current_dir(self.user.path(""));
        command.env_clear().env("PATH", "/usr/bin:/bin:/usr/sbin:/sbin").env("TMPDIR", self.user.path("tmp"));
        command.env("BOOTFABRIC_STATE", self.user.path("state")).output().unwrap()
    }

    /// Builds [`RECIPE`] with `more` lines.
    fn build_after(&self, first: &str, more: &str) -> Output {
        self.user.write("a.toml", format!("{RECIPE}{more}"));
        let words = "image build a.toml --json --fast --kernel kernel --modules virtio_net --no-shell --no-firmware \
                     --program /bin/busybox --loader undionly.kpxe=loader --loader snponly.efi=loader";
        let output = self.run(first, words);
        assert!(!String::from_utf8_lossy(&output.stderr).contains(PASSWORD), "{output:?}");
        output
    }

    fn build(&self, more: &str) -> Value {
        json_of(&self.build_after("true", more))
    }

    /// Unpacks the newest version into `root`, and checks that neither it nor the cache has the password.
    fn unpack(&self) {
        done(&self.run("true", "image export a -o root.tar"));
        assert_eq!(self.user.shell(&format!("grep -rl {PASSWORD} root.tar fabric || true")), "");
        self.user.shell("rm -rf root; mkdir root; tar -xf root.tar -C root; rm root.tar");
    }
}

#[test]
fn a_build_uses_the_proxies_of_apt_and_keeps_them_to_itself() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let computer = AptClient::new();
    computer.set("sources.list", "deb http://archive.invalid vendor main\n");
    computer.set_proxy(PASSWORD);
    let direct = format!("repositories = ['deb http://{}/ /']\n", computer.server.host);
    computer.build(&format!("{direct}commands = ['grep -q {PASSWORD} /etc/apt/apt.conf.d/*']"));
    let targets = computer.server.take_targets();
    has(&targets, &["http://archive.invalid/dists/vendor/InRelease", "http://archive.invalid/base.deb"]);
    assert!(targets.lines().any(|target| target == "/InRelease"), "{targets}");
    computer.unpack();
    assert_eq!(computer.user.shell("grep -rli proxy root/etc || true"), "");

    let login = format!("http://site:{PASSWORD}@{}", computer.server.host);
    computer.set("apt.conf.d/90proxy", &format!("Acquire::http::Proxy::archive.invalid \"{login}\";\n"));
    assert_eq!(computer.build(&direct)["reused_system"], true);

    computer.set_proxy(&format!("not-{PASSWORD}"));
    has(&refused(&computer.build_after("true", "")), &["the proxy refuses access"]);
}

#[test]
fn the_image_gets_the_mirror_list_of_this_computer() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let computer = AptClient::new();
    let host = &computer.server.host;
    let sources =
        "Types: deb\nURIs: mirror+file:///etc/apt/mirrors/debian.list\nSuites: vendor\nComponents: main\n";
    computer.set("sources.list.d/debian.sources", sources);
    let list = format!("http://{host}/gone\tpriority:1\nhttp://site:{PASSWORD}@{host}\n");
    computer.set("mirrors/debian.list", &list);
    computer.build("");
    computer.unpack();

    // The image has no apt, so this computer's reads the image's /etc/apt.
    let update = "mkdir -p lists/partial root/etc/apt/trusted.gpg.d; cp vendor.gpg root/etc/apt/trusted.gpg.d
        unshare --mount sh -euc '
        mount --bind root/etc/apt /etc/apt; unset http_proxy
        apt-get update --error-on=any -o Dir::State::Lists=$PWD/lists -o Dir::Cache=$PWD/lists -o APT::Sandbox::User=root'";
    computer.server.take_targets();
    computer.user.shell(update);
    has(&computer.server.take_targets(), &["/gone/dists/vendor/InRelease", "\n/dists/vendor/main/"]);
}

#[test]
fn a_build_names_the_setting_of_this_computer_that_stops_it() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let computer = AptClient::new();
    let host = &computer.server.host;
    computer.set("sources.list", &format!("deb http://{host} vendor main\n"));
    let noexec = refused(&computer.build_after("mount -t tmpfs -o noexec tmp tmp", ""));
    has(&noexec, &["`noexec`", "TMPDIR", computer.user.path("tmp").to_str().unwrap()]);
    assert_eq!(computer.server.take_targets(), "");

    computer.user.shell("cp /usr/share/keyrings/debian-archive-keyring.gpg apt/trusted.gpg.d/vendor.gpg");
    has(&refused(&computer.build_after("true", "")), &["keyring is too old for `vendor`"]);

    // The proxy gets the requests for Debian's own servers, and has none of their files.
    computer.set("sources.list", &format!("deb http://site:{PASSWORD}@{host}/debian stable main\n"));
    computer.set_proxy(PASSWORD);
    let passed_over = refused(&computer.build_after("true", ""));
    let other = format!("{host}/debian (stable)");
    has(&passed_over, &["no source for `vendor`", &other, "mirror = ", "apt's proxy"]);
}
