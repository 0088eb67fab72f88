//! Follows boot scripts as iPXE does on a BIOS (its `core/exec.c` and `image/script.c`).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use model::families::number_in;

use super::boot::Boot;
use super::dhcp::Lease;
use super::{DEADLINE, http};

/// A kernel that a script has started.
pub(super) struct Started {
    pub(super) kernel: Vec<u8>,
    pub(super) line: String,
    /// The node that has sent it.
    pub(super) source: Ipv4Addr,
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
    boot: &'a Boot,
    settings: BTreeMap<String, String>,
    loaded: Option<Started>,
}

/// Runs the boot file of `lease`. Returns `None` if iPXE gives up.
///
/// # Errors
/// If a script has a command or a label that does not exist, or if the machine is powered off.
pub(super) fn run(boot: &Boot, lease: &Lease) -> anyhow::Result<Option<Started>> {
    let mut settings = vec![
        ("netX/mac", boot.mac.to_string()),
        ("buildarch", "i386".to_owned()),
        ("platform", "pcbios".to_owned()),
    ];
    if !boot.uses_ipv6 {
        settings.extend([
            ("netX/ip", lease.address.addr().to_string()),
            ("netX/netmask", lease.address.netmask().to_string()),
            ("netX/gateway", lease.router.map(|router| router.to_string()).unwrap_or_default()),
        ]);
    }
    let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let mut ipxe = Ipxe { boot, settings, loaded: None };
    let mut script = vec![format!("chain --replace {}", lease.file)];
    let mut at = 0;
    while let Some(line) = script.get(at) {
        ensure!(boot.is_on(), "the machine is off");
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
        match words[..] {
            [] | ["imgfree", _] => {}
            ["imgfree"] => self.loaded = None,
            ["set", name, ref value @ ..] => _ = self.settings.insert(name.into(), value.join(" ")),
            ["clear", name] => _ = self.settings.remove(name),
            ["echo", ref text @ ..] => self.boot.note(text.join(" ")),
            ["sleep", seconds] => std::thread::sleep(Duration::from_secs(seconds.parse()?)),
            ["isset", value] => return Ok((!value.is_empty()).into()),
            ["iseq", one, other] => return Ok((one == other).into()),
            ["goto", label] => return Ok(Next::Goto(label.into())),
            ["exit", ..] => return Ok(Next::Exit),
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
        let at = words.iter().position(|word| word.contains("://")).context("there is no URL")?;
        let timeout = match words[..at].iter().find_map(|word| word.strip_prefix("--timeout=")) {
            Some(millis) => Duration::from_millis(millis.parse()?),
            // iPXE would wait for ever.
            None => 2 * DEADLINE,
        };
        let url = words[at];
        let body = match http::get(&self.boot.host, url, timeout) {
            Ok(body) => body,
            Err(error) => {
                self.boot.note(format!("{url}: {error:#}"));
                return Ok(Next::Failed);
            }
        };
        self.boot.note(format!("{url}: {} bytes", body.len()));
        match command {
            "chain" if body.starts_with(b"#!ipxe") => return Ok(Next::Chain(String::from_utf8(body)?)),
            "chain" => return Ok(Next::Failed),
            "kernel" => {
                let source = number_in(http::split(url)?.0.ip());
                self.loaded = Some(Started { kernel: body, line: words[at + 1..].join(" "), source });
            }
            _ => {}
        }
        Ok(Next::Succeeded)
    }
}
