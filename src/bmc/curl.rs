//! Sends a Redfish request with `curl`: the fallback for BMCs with outdated TLS, or with responses that hyper rejects.
//!
//! curl compares the BMC's TLS key with the pinned one after the handshake, before it sends anything.

use std::process::Command;
use std::time::Duration;

use config::configuration::bmc::{Bmc, FINGERPRINT, is_fingerprint};
use linux::tool::CURL;

use crate::child::{self, Output};
use crate::failure::{Failure, quoted};
use crate::http::Request;

/// curl's exit status for a key that is not the pinned one.
const OTHER_KEY: i32 = 90;

/// Returns a command that ignores the user's `.curlrc` and proxies, and talks only to the key `fingerprint`.
fn command(fingerprint: &str) -> Result<Command, Failure> {
    let mut command = CURL.command().map_err(Failure::local)?;
    command.args(["--disable", "--silent", "--show-error", "--globoff", "--http1.1", "--insecure"]);
    command.args(["--pinnedpubkey", fingerprint]);
    Ok(command)
}

/// Returns the fingerprint of the key that a BMC has now. Sends no request.
pub(crate) fn fingerprint(bmc: &Bmc, timeout: Duration) -> Result<String, Failure> {
    // No key has this hash. curl names the one that it found instead.
    let mut command = command(&format!("{FINGERPRINT}{}=", "A".repeat(43)))?;
    command.arg("--verbose").arg(format!("https://{}/", bmc.authority()));
    let output = child::run(command, "", timeout)?;
    if output.code != Some(OTHER_KEY) {
        return Err(failure(&output));
    }
    let mut hashes =
        output.stderr.lines().filter_map(|line| Some(line.split_once("public key hash: ")?.1.trim()));
    let found = hashes.rfind(|hash| is_fingerprint(hash)).map(str::to_owned);
    found.ok_or_else(|| {
        Failure::Local("curl does not print the key of the BMC: set bmc.fingerprint".to_owned())
    })
}

fn failure(output: &Output) -> Failure {
    let silent = |why: &str| Failure::NoAnswer(why.to_owned());
    let why = quoted(output.stderr.lines().rfind(|line| line.starts_with("curl: ")).unwrap_or("curl failed"));
    match output.code {
        Some(6) => silent("its name is unknown"),
        Some(7) => silent("no connection"),
        Some(18 | 28 | 52 | 55 | 56) => silent("the connection broke"),
        Some(35) => Failure::Handshake(why),
        _ => Failure::Refused(format!("{why}: check bmc.address and bmc.port")),
    }
}

/// Sends a request if the BMC has the key `fingerprint`, and returns the response. `login` is `USER:PASSWORD`.
pub(crate) fn exchange(
    bmc: &Bmc,
    fingerprint: &str,
    login: &str,
    request: Request<'_>,
    timeout: Duration,
) -> Result<String, Failure> {
    let mut options = vec![
        ("url", format!("https://{}{}", bmc.authority(), request.path)),
        ("user", login.to_owned()),
        ("request", request.method.to_owned()),
    ];
    options.extend(request.fields().into_iter().map(|(name, value)| ("header", format!("{name}: {value}"))));
    options.extend(request.body.map(|body| ("data-raw", body.to_string())));
    let line = |(name, value): &(&str, String)| {
        format!("{name} = \"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""))
    };
    let mut command = command(fingerprint)?;
    command.args(["--include", "--config", "-"]);
    let output = child::run(command, &options.iter().map(line).collect::<String>(), timeout)?;
    match output.code {
        Some(OTHER_KEY) if bmc.fingerprint.is_some() => Err(Failure::WrongFingerprint),
        Some(OTHER_KEY) => Err(Failure::KeyChanged),
        Some(0) => Ok(output.stdout),
        _ => Err(failure(&output)),
    }
}
