//! Follows boot scripts as iPXE does (its `core/exec.c` and `image/script.c`).

use std::collections::BTreeMap;
use std::io::Write;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, bail};
use model::families::number_in;
use netlab::Host;

use super::dhcp::Lease;
use super::http;

/// The timeout of a command that has none. iPXE would wait for ever.
const LONGEST: Duration = Duration::from_secs(480);

/// What iPXE needs of its machine.
pub trait Firmware {
    /// Returns its network.
    fn host(&self) -> &Host;
    /// Checks that the script may continue.
    ///
    /// # Errors
    /// If the machine is off.
    fn check_power(&self) -> anyhow::Result<()>;
    /// Prints a line on the console.
    fn print(&self, text: &str);
    /// Returns iPXE's setting `platform`.
    fn platform(&self) -> String {
        "pcbios".to_owned()
    }
    /// Whether the machine needs the content of its initrds.
    fn keeps_initrds(&self) -> bool {
        false
    }
}

/// A kernel that a script has started.
pub struct Started {
    /// The content of the kernel file.
    pub kernel: Vec<u8>,
    /// The files of its initramfs. They are empty unless the machine keeps them.
    pub initrds: Vec<Vec<u8>>,
    /// The kernel command line.
    pub line: String,
    /// The node that has sent the kernel.
    pub source: Ipv4Addr,
}

/// What follows a command.
enum Next {
    Succeeded,
    Failed,
    Goto(String),
    Chain(String),
    Start(Started),
    Exit,
}

impl From<bool> for Next {
    fn from(is_true: bool) -> Self {
        if is_true { Self::Succeeded } else { Self::Failed }
    }
}

struct Ipxe<'a> {
    machine: &'a dyn Firmware,
    settings: BTreeMap<String, String>,
    loaded: Option<Started>,
}

/// Runs the boot file of `lease`. Returns `None` if iPXE gives up.
///
/// # Errors
/// If a script has a command or a label that does not exist, or if the machine is powered off.
pub fn run(machine: &dyn Firmware, lease: &Lease) -> anyhow::Result<Option<Started>> {
    let mut settings = vec![
        ("netX/mac", machine.host().mac().to_string()),
        ("buildarch", "i386".to_owned()),
        ("platform", machine.platform()),
    ];
    if !lease.is_ipv6 {
        settings.extend([
            ("netX/ip", lease.address.addr().to_string()),
            ("netX/netmask", lease.address.netmask().to_string()),
            ("netX/gateway", lease.router.map_or_default(|router| router.to_string())),
        ]);
    }
    let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let mut ipxe = Ipxe { machine, settings, loaded: None };
    let mut script = vec![format!("chain --replace {}", lease.file)];
    let mut at = 0;
    while let Some(line) = script.get(at) {
        machine.check_power()?;
        match ipxe.line(line).with_context(|| format!("in the line `{line}`"))? {
            Next::Succeeded => at += 1,
            Next::Failed | Next::Exit => break,
            Next::Goto(label) => {
                let found = script.iter().position(|line| line.strip_prefix(':') == Some(&label));
                at = found.with_context(|| format!("the script has no label {label}"))?;
            }
            Next::Chain(text) => {
                script = text.lines().map(str::to_owned).collect();
                at = 0;
            }
            Next::Start(started) => return Ok(Some(started)),
        }
    }
    Ok(None)
}

impl Ipxe<'_> {
    /// Runs the commands of a line from left to right. `||` and `&&` look at the last one that ran.
    fn line(&mut self, line: &str) -> anyhow::Result<Next> {
        let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let mut has_succeeded = true;
        let mut runs = !line.starts_with(':');
        let mut command = Vec::new();
        for word in words.chain([";"]) {
            if !matches!(word, "||" | "&&" | ";") {
                command.push(self.expand(word));
                continue;
            }
            if runs {
                match self.command(&command)? {
                    Next::Succeeded => has_succeeded = true,
                    Next::Failed => has_succeeded = false,
                    other => return Ok(other),
                }
            }
            command.clear();
            runs = word == ";" || (word == "&&") == has_succeeded;
        }
        Ok(has_succeeded.into())
    }

    /// Replaces each `${NAME}`. The result stays one word, even if it is empty.
    fn expand(&self, word: &str) -> String {
        let mut word = word.to_owned();
        while let Some((before, rest)) = word.rsplit_once("${")
            && let Some((name, after)) = rest.split_once('}')
        {
            word = format!("{before}{}{after}", self.settings.get(name).map_or("", String::as_str));
        }
        word
    }

    fn command(&mut self, words: &[String]) -> anyhow::Result<Next> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match *words.as_slice() {
            [] | ["imgfree", _] => {}
            ["imgfree"] => self.loaded = None,
            ["set", name, ref value @ ..] => _ = self.settings.insert(name.into(), value.join(" ")),
            ["clear", name] => _ = self.settings.remove(name),
            ["echo", ref text @ ..] => self.machine.print(&text.join(" ")),
            ["sleep", seconds] => std::thread::sleep(Duration::from_secs(seconds.parse()?)),
            ["isset", value] => return Ok((!value.is_empty()).into()),
            ["iseq", one, other] => return Ok((one == other).into()),
            ["goto", label] => return Ok(Next::Goto(label.into())),
            ["exit", ..] => return Ok(Next::Exit),
            ["imgargs", _, ref line @ ..] => {
                self.loaded.iter_mut().for_each(|loaded| loaded.line = line.join(" "));
            }
            ["boot"] => return Ok(self.loaded.take().map_or(Next::Failed, Next::Start)),
            [name @ ("chain" | "kernel" | "initrd" | "imgfetch"), ref rest @ ..] => {
                return self.download(name, rest);
            }
            _ => bail!("this imitation of iPXE lacks the command"),
        }
        Ok(Next::Succeeded)
    }

    /// Runs a command that has options, a URL, and arguments for what it loads.
    fn download(&mut self, command: &str, words: &[&str]) -> anyhow::Result<Next> {
        let mut words = words.iter().copied();
        let mut timeout = LONGEST;
        let url = loop {
            // A name without a server is one for TFTP.
            let Some(word) = words.next() else {
                self.machine.print("a light machine loads files only by HTTP");
                return Ok(Next::Failed);
            };
            if let Some(millis) = word.strip_prefix("--timeout=") {
                timeout = Duration::from_millis(millis.parse()?);
            } else if word.contains("://") {
                break word;
            }
        };
        let mut body = Vec::new();
        let is_read = matches!(command, "chain" | "kernel") || self.machine.keeps_initrds();
        let output: &mut dyn Write = if is_read { &mut body } else { &mut std::io::sink() };
        match http::download(self.machine.host(), url, timeout, output) {
            Ok(length) => self.machine.print(&format!("{url}: {length} bytes")),
            Err(error) => {
                self.machine.print(&format!("{url}: {error:#}"));
                return Ok(Next::Failed);
            }
        }
        match command {
            "chain" if body.starts_with(b"#!ipxe") => return Ok(Next::Chain(String::from_utf8(body)?)),
            "chain" => return Ok(Next::Failed),
            "kernel" => {
                let source = number_in(http::split(url)?.0.ip());
                let line = Vec::from_iter(words).join(" ");
                self.loaded = Some(Started { kernel: body, initrds: Vec::new(), line, source });
            }
            "initrd" if let Some(loaded) = &mut self.loaded => loaded.initrds.push(body),
            _ => {}
        }
        Ok(Next::Succeeded)
    }
}
