//! The BMCs of the machines that one command names: logs in to each, and works on many at once.
//!
//! Only one request at a time goes to a BMC. A password that it has refused is not sent to it again.

use std::collections::HashMap;
use std::process::{ChildStdin, ChildStdout};
use std::time::Duration;

use config::configuration::Configuration;
use config::configuration::bmc::{Bmc, Protocol};
use parking_lot::Mutex;

use crate::failure::Failure;
use crate::https::{Transport, TrustedBmc};
use crate::ipmi::Ipmi;
use crate::ipmitool::{Console, ConsoleOptions, Ipmitool};
use crate::power::Controller;
use crate::redfish::Redfish;
use crate::vault::{self, Password, Source, Vault};

/// Some machines with their BMCs and passwords.
pub struct Fleet {
    vault: Vault,
    timeout: Duration,
    logins: HashMap<String, Result<(Bmc, Password), Failure>>,
    /// For each BMC, the users and passwords that it has refused. Locked while the BMC is in use.
    refused: HashMap<String, Mutex<Vec<(String, Password)>>>,
    /// The machines whose keys were pinned.
    pinned: Mutex<Vec<String>>,
}

impl Fleet {
    /// Looks up the BMCs and passwords of `names`. Each different password command runs once, and one after another.
    pub fn new(
        vault: Vault,
        configuration: &Configuration,
        names: &[String],
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let passwords = vault.passwords()?;
        let mut asked = HashMap::new();
        let mut login = |name: &str| -> Result<(Bmc, Password), Failure> {
            let bmc = configuration.bmc(name).ok_or(Failure::NoBmc)?;
            let (_, source) =
                passwords.entry(name, configuration.groups_of(Some(name))).ok_or(Failure::NoPassword)?;
            let password = match source {
                Source::Password(password) => password.clone(),
                Source::Command(command) => asked
                    .entry(command.replace("{name}", name))
                    .or_insert_with_key(|command| vault::ask(command).map_err(Failure::local))
                    .clone()?,
            };
            Ok((bmc.clone(), password))
        };
        let logins: HashMap<_, _> = names.iter().map(|name| (name.clone(), login(name))).collect();
        let refused = logins.values().flatten().map(|(bmc, _)| (bmc.authority(), Mutex::default())).collect();
        Ok(Self { vault, timeout, logins, refused, pinned: Mutex::default() })
    }

    fn login(&self, name: &str) -> Result<&(Bmc, Password), Failure> {
        self.logins.get(name).ok_or(Failure::NoBmc)?.as_ref().map_err(Clone::clone)
    }

    /// Does `work` with the BMC of the machine `name`.
    pub fn with<T>(
        &self,
        name: &str,
        work: impl FnOnce(&mut dyn Controller) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (bmc, password) = self.login(name)?;
        let mut refused = self.refused.get(&bmc.authority()).ok_or(Failure::NoBmc)?.lock();
        let login = (bmc.user.clone(), password.clone());
        if refused.contains(&login) {
            return Err(Failure::Login);
        }
        let result = work(&mut *self.controller(name, bmc, password)?);
        if matches!(result, Err(Failure::Login)) {
            refused.push(login);
        }
        result
    }

    fn controller<'a>(
        &'a self,
        name: &str,
        bmc: &'a Bmc,
        password: &'a Password,
    ) -> Result<Box<dyn Controller + 'a>, Failure> {
        let timeout = self.timeout;
        Ok(match bmc.protocol {
            Protocol::Ipmi => {
                Box::new(Ipmi { sessions: Ipmitool { bmc, password, timeout }, cipher: bmc.cipher })
            }
            Protocol::Redfish => {
                let mut transport = Transport::new(bmc, timeout);
                let fingerprint = self.key_of(name, bmc, &mut transport)?;
                Box::new(Redfish::new(
                    TrustedBmc { transport, vault: &self.vault, password, fingerprint },
                    bmc.system.clone(),
                ))
            }
        })
    }

    /// Returns the fingerprint of the TLS key that the BMC must have before it gets the password.
    /// If none is configured or pinned, pins the BMC's current key on disk first (trust on first use).
    fn key_of(&self, name: &str, bmc: &Bmc, transport: &mut Transport<'_>) -> Result<String, Failure> {
        if let Some(configured) = &bmc.fingerprint {
            return Ok(configured.clone());
        }
        let pinned = || self.vault.pinned(bmc).map_err(Failure::local);
        if let Some(pinned) = pinned()? {
            return Ok(pinned);
        }
        self.vault.pin(bmc, &transport.present_key()?, false).map_err(Failure::local)?;
        self.pinned.lock().push(name.to_owned());
        // Read the pin back: a concurrent command may have pinned a key first.
        pinned()?.ok_or(Failure::KeyChanged)
    }

    /// Returns the machines whose keys were pinned since the last call.
    pub fn newly_pinned(&self) -> Vec<String> {
        std::mem::take(&mut self.pinned.lock())
    }

    /// Opens the serial console of the machine `name`. Also returns its input and output.
    pub fn console(
        &self,
        name: &str,
        options: ConsoleOptions,
    ) -> Result<(Console, ChildStdin, ChildStdout), Failure> {
        let (bmc, password) = self.login(name)?;
        Console::open(Ipmitool { bmc, password, timeout: self.timeout }, options)
    }
}

/// Returns the fingerprint of the TLS key that a BMC has now. Needs no password.
pub fn present_key(bmc: &Bmc, timeout: Duration) -> Result<String, Failure> {
    Transport::new(bmc, timeout).present_key()
}

/// Calls `work` for each name, in at most `limit` threads. Returns the results in the order of the names.
pub fn each<T: Send>(names: &[String], limit: usize, work: &(dyn Fn(&str) -> T + Sync)) -> Vec<T> {
    let results: Vec<Mutex<Option<T>>> = names.iter().map(|_| Mutex::default()).collect();
    let left = Mutex::new(names.iter().zip(&results));
    let worker = || {
        let next = || left.lock().next();
        while let Some((name, result)) = next() {
            *result.lock() = Some(work(name));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..limit.min(names.len()) {
            // If a thread cannot be started, the work only takes longer.
            let _ = std::thread::Builder::new().spawn_scoped(scope, worker);
        }
        worker();
    });
    results.iter().filter_map(|result| result.lock().take()).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[test]
    fn exactly_the_limit_works_at_once_and_the_order_stays() {
        let names: Vec<String> = (0..30).map(|number| number.to_string()).collect();
        let together = Barrier::new(3);
        let busy = AtomicUsize::new(0);
        let work = |name: &str| {
            assert!(busy.fetch_add(1, SeqCst) < 3);
            together.wait();
            busy.fetch_sub(1, SeqCst);
            name.to_owned()
        };
        assert_eq!(each(&names, 3, &work), names);
    }
}
