//! Sends Redfish requests, only to a BMC with the pinned TLS key: over one open connection, or else with curl.
//!
//! BMCs have self-signed certificates, so names and authorities are not checked. The key of each connection is compared
//! after its handshake, before anything is sent.

use std::time::Duration;

use config::configuration::bmc::Bmc;
use fabric::http_client::{self, Error};

use crate::curl;
use crate::failure::Failure;
use crate::http::Request;
use crate::redfish::{Https, Response};
use crate::tls::Connection;
use crate::vault::{Password, Vault};

/// The HTTPS client for one BMC. Reuses one connection, or falls back to curl.
pub(crate) struct Transport<'a> {
    bmc: &'a Bmc,
    timeout: Duration,
    open: Option<Connection>,
    needs_curl: bool,
}

impl<'a> Transport<'a> {
    pub(crate) fn new(bmc: &'a Bmc, timeout: Duration) -> Self {
        Self { bmc, timeout, open: None, needs_curl: false }
    }

    /// Takes the open connection, or makes one. Returns `None` if the BMC needs curl.
    fn connection(&mut self) -> Result<Option<Connection>, Failure> {
        if self.open.is_none() && !self.needs_curl {
            self.open = Connection::open(self.bmc, self.timeout)?;
            self.needs_curl = self.open.is_none();
        }
        Ok(self.open.take())
    }

    /// Returns the fingerprint of the key that the BMC has now. Sends no request.
    pub(crate) fn present_key(&mut self) -> Result<String, Failure> {
        self.open = self.connection()?;
        match &self.open {
            Some(connection) => Ok(connection.fingerprint.clone()),
            None => curl::fingerprint(self.bmc, self.timeout),
        }
    }

    /// Sends a request if the BMC has the key `fingerprint`, and returns the response.
    fn exchange(&mut self, fingerprint: &str, login: &str, request: Request<'_>) -> Result<String, Failure> {
        let is_reused = self.open.is_some();
        // A BMC with several keys may show the pinned one only to curl, which compares it too.
        let Some(mut connection) = self.connection()?.filter(|open| open.fingerprint == fingerprint) else {
            self.needs_curl = true;
            return curl::exchange(self.bmc, fingerprint, login, request, self.timeout);
        };
        let authority = self.bmc.authority();
        match http_client::block_on(self.timeout, request.send(&mut connection.http, &authority, login)) {
            Ok(response) => {
                self.open = Some(connection);
                Ok(response)
            }
            Err(Error::Timeout) => Err(Failure::timeout(self.timeout)),
            Err(Error::TooLong(_)) => Err(Failure::not_a_bmc()),
            Err(error) => {
                // A BMC may serve only one connection at a time.
                drop(connection);
                match error {
                    // curl accepts more deviations from HTTP than hyper, such as chunks that end in a bare LF.
                    Error::InvalidRequest(_) | Error::InvalidResponse(_) => {
                        let response = curl::exchange(self.bmc, fingerprint, login, request, self.timeout);
                        self.needs_curl = response.is_ok();
                        response.map_err(|_| Failure::not_a_bmc())
                    }
                    // BMCs close idle connections. Each request names the state that it wants, so it can be sent twice.
                    _ if is_reused => self.exchange(fingerprint, login, request),
                    _ => Err(Failure::NoAnswer("the connection broke".to_owned())),
                }
            }
        }
    }
}

/// The HTTPS client for one BMC, with the fingerprint that its key must have and the password.
pub(crate) struct TrustedBmc<'a> {
    pub(crate) transport: Transport<'a>,
    pub(crate) vault: &'a Vault,
    pub(crate) password: &'a Password,
    pub(crate) fingerprint: String,
}

impl Https for TrustedBmc<'_> {
    fn send(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        let password = self.password.expose();
        let login = format!("{}:{password}", self.transport.bmc.user);
        let text = self.transport.exchange(&self.fingerprint, &login, request)?;
        Ok(Response::parse(&text).ok_or_else(Failure::not_a_bmc)?.without(password))
    }

    fn recall(&mut self) -> Option<String> {
        self.vault.system(self.transport.bmc, &self.fingerprint)
    }

    fn remember(&mut self, path: &str) {
        // If the path cannot be stored, the next command only takes longer.
        let _ = self.vault.set_system(self.transport.bmc, &self.fingerprint, path);
    }

    fn pause(&mut self, time: Duration) {
        std::thread::sleep(time);
    }
}
