//! Gives machines that have just been admitted their encrypted files.

use std::time::Duration;

use anyhow::ensure;
use config::configuration::names::fold;
use operator::plan::set_config::encryption::awaits_key;
use operator::request::Request;

use crate::cli::session::Session;
use crate::cli::target::TargetArgs;
use crate::cli::wait;

/// How long an admitted machine may take to join, and to publish its key.
const KEY_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the `joining` machines have published their keys, and encrypts all files for the keys of members.
///
/// # Errors
/// If a key has not arrived. The other machines have their files then.
pub(in crate::cli) fn encrypt_for(session: &Session, joining: &[String]) -> anyhow::Result<()> {
    let late = wait_for_keys(&session.target, joining)?;
    // The node may have had no peer when the command began.
    session.catch_up_again();
    session.sign(Request::EncryptAgain)?;
    ensure!(late.is_empty(), "no key has arrived from {late}");
    Ok(())
}

/// Returns the machines whose keys have not arrived in time, as a range.
fn wait_for_keys(target: &TargetArgs, machines: &[String]) -> anyhow::Result<String> {
    let fabric = target.open()?;
    if machines.is_empty() {
        return Ok(String::new());
    }
    let mut is_announced = false;
    wait::until(&target.node, |watch| {
        let presence = target.presence(&fabric)?;
        let names = machines.iter().map(String::as_str);
        let late = fold(names.filter(|machine| awaits_key(&fabric, &presence, machine)));
        if late.is_empty() || watch.waited() >= KEY_TIMEOUT {
            return Ok(Some(late));
        }
        if !is_announced {
            eprintln!(
                "Waiting up to {} s for the keys of {late}, to encrypt their files.",
                KEY_TIMEOUT.as_secs()
            );
            is_announced = true;
        }
        Ok(None)
    })
}
