//! A card whose ROM is iPXE: gets a lease, downloads the boot script and executes it, until a kernel would start.
//!
//! Knows the commands that boot scripts use. Any other stops the benchmark.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::dhcp;
use crate::field::Machine;

/// What the firmware has loaded.
#[derive(Default)]
pub(crate) struct Booted {
    /// The kernel, the first stage, and perhaps a header for the kernel.
    pub(crate) files: Vec<Vec<u8>>,
    line: Vec<String>,
}

impl Booted {
    /// Returns the files that Linux would still have, by the names that they have after kexec.
    pub(crate) fn kept(&self) -> impl Iterator<Item = (&str, &Vec<u8>)> {
        let files =
            [("kernel", "initrd=kernel"), ("first-stage", "retain_initrd")].into_iter().zip(&self.files);
        files
            .filter(|((_, by), _)| self.line.iter().any(|word| word == by))
            .map(|((name, _), file)| (name, file))
    }

    /// Returns the value of a kernel argument.
    pub(crate) fn argument(&self, name: &str) -> Option<&str> {
        self.line.iter().rev().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Boots a machine. The thread must be in its namespace.
pub(crate) fn boot(machine: &Machine<'_>) -> Booted {
    let platform = std::env::var("PLATFORM").unwrap_or_else(|_| "pcbios".to_owned());
    let file = dhcp::configure(machine);
    let settings = [
        ("netX/mac", machine.host.mac().to_string()),
        ("buildarch", "i386".to_owned()),
        ("platform", platform),
    ];
    let mut ipxe = Ipxe {
        machine,
        settings: settings.map(|(name, value)| (name.to_owned(), value)).into(),
        script: vec![format!("chain {file}")],
        next: 0,
        loaded: Booted::default(),
    };
    loop {
        assert!(Instant::now() < machine.deadline, "{} got no kernel", machine.host.name());
        let line = ipxe.script.get(ipxe.next).expect("the script has ended").clone();
        ipxe.next += 1;
        match ipxe.line(&line) {
            Status::Booted => return ipxe.loaded,
            Status::Failed => panic!("{}: the script failed at `{line}`", machine.host.name()),
            Status::Done | Status::Jumped => {}
        }
    }
}

/// The result of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Done,
    Failed,
    Jumped,
    Booted,
}

struct Ipxe<'a> {
    machine: &'a Machine<'a>,
    settings: BTreeMap<String, String>,
    script: Vec<String>,
    next: usize,
    loaded: Booted,
}

impl Ipxe<'_> {
    /// Executes the commands of a line, which `||` and `&&` separate.
    fn line(&mut self, line: &str) -> Status {
        if line.starts_with(['#', ':']) {
            return Status::Done;
        }
        let mut status = Status::Done;
        let mut runs = true;
        let mut words = Vec::new();
        for word in line.split_whitespace().chain([";"]) {
            if !matches!(word, "||" | "&&" | ";") {
                words.push(self.expand(word));
                continue;
            }
            if runs {
                status = self.command(&words.iter().map(String::as_str).collect::<Vec<_>>());
            }
            if matches!(status, Status::Jumped | Status::Booted) {
                break;
            }
            runs = (word == "||") == (status == Status::Failed);
            words.clear();
        }
        status
    }

    fn expand(&self, word: &str) -> String {
        let Some((before, rest)) = word.split_once("${") else { return word.to_owned() };
        let (name, after) = rest.split_once('}').unwrap();
        format!("{before}{}{}", self.settings.get(name).map_or("", String::as_str), self.expand(after))
    }

    fn command(&mut self, words: &[&str]) -> Status {
        match *words {
            [] | ["echo", ..] => {}
            ["set", name, value] => drop(self.settings.insert(name.to_owned(), value.to_owned())),
            ["clear", name] => drop(self.settings.remove(name)),
            ["isset", value] => return if value.is_empty() { Status::Failed } else { Status::Done },
            ["iseq", one, other] => return if one == other { Status::Done } else { Status::Failed },
            ["sleep", seconds] => std::thread::sleep(Duration::from_secs(seconds.parse().unwrap())),
            ["imgfree"] => self.loaded = Booted::default(),
            ["goto", label] => {
                self.next = self.script.iter().position(|line| *line == format!(":{label}")).expect(label);
                return Status::Jumped;
            }
            ["imgargs", "kernel", ref line @ ..] => {
                self.loaded.line = line.iter().map(|&word| word.to_owned()).collect();
            }
            ["boot"] => return Status::Booted,
            [command @ ("chain" | "kernel" | "initrd"), ..] => {
                return self.load(command, words).unwrap_or(Status::Failed);
            }
            _ => panic!("unknown command {words:?}"),
        }
        Status::Done
    }

    fn load(&mut self, command: &str, words: &[&str]) -> io::Result<Status> {
        let at = words.iter().position(|word| word.starts_with("http://")).expect("a URL");
        let timeout = words[..at].iter().find_map(|word| word.strip_prefix("--timeout="));
        let timeout = timeout.map(|millis| Duration::from_millis(millis.parse().unwrap()));
        if command == "chain" {
            let mut script = Vec::new();
            download(self.machine, words[at], timeout, &mut script)?;
            self.script = script.lines().collect::<Result<_, _>>()?;
            self.next = 0;
            return Ok(Status::Jumped);
        }
        let mut file = Vec::new();
        download(self.machine, words[at], timeout, &mut file)?;
        self.loaded.files.push(file);
        self.loaded.line.extend(words[at + 1..].iter().map(|&word| word.to_owned()));
        Ok(Status::Done)
    }
}

/// Downloads `url` into `output`, and returns its length. Fails after `timeout` without data.
pub(crate) fn download(
    machine: &Machine<'_>,
    url: &str,
    timeout: Option<Duration>,
    output: &mut impl Write,
) -> io::Result<u64> {
    let (host, path) = url.strip_prefix("http://").and_then(|rest| rest.split_once('/')).expect(url);
    let mut request = || {
        let mut stream =
            TcpStream::connect(if host.contains(':') { host.into() } else { format!("{host}:80") })?;
        stream.set_read_timeout(timeout.or(Some(machine.deadline - machine.powered_on)))?;
        let head = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: iPXE/1.21.1\r\n\r\n");
        stream.write_all(head.as_bytes())?;
        let mut answer = BufReader::with_capacity(256 * 1024, stream);
        let head = (&mut answer).lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let head = head.collect::<io::Result<Vec<_>>>()?;
        if !head.first().is_some_and(|status| status.starts_with("HTTP/1.1 200")) {
            return Err(io::Error::other(head.first().cloned().unwrap_or_default()));
        }
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let length: u64 = length.expect("a Content-Length");
        machine.note(&format!("begins {url}"));
        let received = io::copy(&mut answer.take(length), output)?;
        if received == length { Ok(length) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    };
    let result = request();
    match &result {
        Ok(_) => machine.note(&format!("loaded {url}")),
        Err(error) => machine.note(&format!("failed {url}: {error}")),
    }
    result
}
