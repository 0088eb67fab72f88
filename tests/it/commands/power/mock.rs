//! Redfish BMCs on loopback, each with the quirks of one vendor.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::{Value, json};
use testkit::operator::Operator;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{self, ServerConfig, ServerConnection, StreamOwned};

/// The password, with all that could break a file or a shell.
pub const PASSWORD: &str = r#"s3 "c\r:e#t$'"#;
/// `admin` and the password in Base64.
const LOGIN: &str = "Basic YWRtaW46czMgImNccjplI3QkJw==";
const SYSTEMS: &str = "/redfish/v1/Systems";
const TARGET: &str = "BootSourceOverrideTarget";
const ENABLED: &str = "BootSourceOverrideEnabled";
pub const MODE: &str = "BootSourceOverrideMode";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Vendor {
    /// Like Supermicro, shows the mode `Legacy` until it gets one, and ignores a network boot without a mode.
    Plain,
    /// Redirects, is busy after each change, refuses the boot mode, and takes no boot settings while it is on.
    Hpe,
    /// Needs its entity tag without `W/`, and the boot mode.
    Ami,
    /// Has a settings resource, and refuses entity tags.
    Dell,
    /// Has a settings resource without the override.
    Lenovo,
    /// Accepts a network boot, and leaves it disabled.
    Forgetful,
    /// Has two systems, and only `ForceOn`.
    Blades,
    /// Lists its GPU board as the first system, and has no boot mode.
    Gpu,
    /// Refuses everything, and repeats the password.
    Talkative,
    /// Wants a new password first, and says so outside the object `error`.
    Unpacked,
}

pub struct State {
    pub vendor: Vendor,
    pub key: Arc<ServerConfig>,
    pub is_on: bool,
    /// What the machine did: `off`, `on`, or `on:pxe`.
    pub did: Vec<&'static str>,
    /// The requests that it has received, and how many had a wrong password.
    pub requests: usize,
    pub wrong: usize,
    /// The connections that have carried a request.
    pub connections: usize,
    /// The members of the Redfish collection `EthernetInterfaces`.
    pub nics: Vec<Value>,
    /// The addresses and link states under the network adapter of its chassis.
    pub ports: Vec<(&'static str, &'static str)>,
    /// The statuses of its next answers, once it has reported that the machine is off.
    pub troubles: Vec<u16>,
    has_reported_off: bool,
    /// The object `Boot` that it shows.
    pub boot: Value,
    /// Each boot mode that it has accepted.
    pub modes: Vec<String>,
    is_busy: bool,
}

pub struct Mock {
    pub port: u16,
    state: Arc<Mutex<State>>,
}

/// The kinds of TLS that BMCs have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tls {
    /// TLS 1.2 with an RSA key.
    Usual,
    /// TLS 1.3 with an elliptic curve.
    New,
    /// A certificate of an old version, which only curl accepts.
    Outdated,
}

/// Makes a new key with a self-signed certificate. Also returns its fingerprint, as openssl computes it.
pub fn key(operator: &Operator, tls: Tls) -> (Arc<ServerConfig>, String) {
    let kind = if tls == Tls::New { "ec -pkeyopt ec_paramgen_curve:P-256" } else { "rsa:2048" };
    let script = format!(
        "openssl req -x509 -newkey {kind} -nodes -subj /CN=bmc -keyout key.pem -outform DER -out certificate && \
         openssl pkcs8 -topk8 -nocrypt -in key.pem -outform DER -out key && \
         openssl pkey -in key.pem -pubout -outform DER | openssl dgst -sha256 -binary | base64"
    );
    let fingerprint = format!("sha256//{}", operator.shell(&script).trim());
    (server(operator, "certificate", tls), fingerprint)
}

/// Returns a server that signs with the newest key, and shows the certificate in this file, whether they match or not.
pub fn server(operator: &Operator, certificate: &str, tls: Tls) -> Arc<ServerConfig> {
    let [mut certificate, key] = [certificate, "key"].map(|name| std::fs::read(operator.path(name)).unwrap());
    if tls == Tls::Outdated {
        // The version follows the headers of two sequences (RFC 5280, section 4.1).
        assert_eq!(certificate[8..13], [0xa0, 3, 2, 1, 2]);
        certificate[12] = 1;
    }
    let version = if tls == Tls::New { &rustls::version::TLS13 } else { &rustls::version::TLS12 };
    #[expect(deprecated, reason = "a BMC has no post-quantum key exchange")]
    let provider = rustls::crypto::ring::default_provider();
    let key = provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(key).into()).unwrap();
    let key = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.into()], key));
    let config = ServerConfig::builder_with_provider(provider.into());
    let config = config.with_protocol_versions(&[version]).unwrap().with_no_client_auth();
    Arc::new(config.with_cert_resolver(Arc::new(key)))
}

impl Mock {
    pub fn start(vendor: Vendor, key: &Arc<ServerConfig>, is_on: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mode = match vendor {
            Vendor::Plain => Some("Legacy"),
            Vendor::Gpu => None,
            _ => Some("UEFI"),
        };
        let key = Arc::clone(key);
        let did = Vec::new();
        let state = State {
            vendor,
            key,
            is_on,
            did,
            requests: 0,
            wrong: 0,
            connections: 0,
            nics: Vec::new(),
            ports: Vec::new(),
            troubles: Vec::new(),
            has_reported_off: false,
            boot: json!({ TARGET: "None", ENABLED: "Disabled", MODE: mode }),
            modes: Vec::new(),
            is_busy: false,
        };
        let mock = Self { port: listener.local_addr().unwrap().port(), state: Arc::new(Mutex::new(state)) };
        let state = Arc::clone(&mock.state);
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| drop(serve(stream, &state)));
        });
        mock
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

fn serve(stream: TcpStream, state: &Mutex<State>) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    let connection = ServerConnection::new(Arc::clone(&state.lock().unwrap().key))?;
    let mut stream = BufReader::new(StreamOwned::new(connection, stream));
    for number in 0.. {
        let lines: Vec<String> =
            stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let Some(first) = lines.first() else { break };
        let header = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        let mut body = vec![0; header("Content-Length").unwrap_or("0").parse()?];
        stream.read_exact(&mut body)?;
        let words: Vec<&str> = first.split(' ').collect();
        let mut state = state.lock().unwrap();
        state.requests += 1;
        state.connections += usize::from(number == 0);
        let (status, body) = if header("Authorization") == Some(LOGIN) {
            state.answer(
                words[0],
                words[1],
                header("If-Match"),
                &serde_json::from_slice(&body).unwrap_or_default(),
            )
        } else {
            state.wrong += 1;
            (401, Value::Null)
        };
        let vendor = state.vendor;
        let body = body.to_string();
        drop(state);
        let rest = match vendor {
            Vendor::Hpe => {
                format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len())
            }
            Vendor::Ami => format!("\r\n{body}"),
            _ => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
        };
        let headers = format!("ETag: W/\"7\"\r\nLocation: {SYSTEMS}/\r\nRetry-After: 1");
        stream.get_mut().write_all(format!("HTTP/1.1 {status} Mock\r\n{headers}\r\n{rest}").as_bytes())?;
        // One ends each response by closing the connection, and one closes it without notice.
        if matches!(vendor, Vendor::Ami | Vendor::Blades) {
            break;
        }
    }
    Ok(stream.get_mut().flush()?)
}

fn link(path: &str) -> Value {
    json!({ "@odata.id": path })
}

fn members(paths: impl Iterator<Item = String>) -> (u16, Value) {
    (200, json!({ "Members": paths.map(|path| link(&path)).collect::<Vec<_>>() }))
}

fn refusal(status: u16, message: &str) -> (u16, Value) {
    (status, json!({ "error": { "@Message.ExtendedInfo": [{ "Message": message }] } }))
}

impl State {
    fn answer(&mut self, method: &str, path: &str, tag: Option<&str>, body: &Value) -> (u16, Value) {
        use Vendor::*;
        if self.has_reported_off && !self.troubles.is_empty() {
            return refusal(self.troubles.remove(0), "not now");
        }
        self.has_reported_off |= !self.is_on && path == "/systems/own";
        let list = |count: usize| members((0..count).map(|number| format!("{path}/{number}")));
        let number = || path.rsplit('/').next().unwrap().parse::<usize>().unwrap();
        match (method, path, self.vendor) {
            (_, _, Talkative) => refusal(403, &format!("{PASSWORD} has expired")),
            (_, _, Unpacked) => {
                let message = json!({ "MessageId": "Base.1.8.PasswordChangeRequired", "Message": "too old" });
                (403, json!({ "@Message.ExtendedInfo": [message] }))
            }
            ("GET", SYSTEMS, Hpe) => (308, Value::Null),
            ("GET", "/systems/other", Blades) => (200, self.system()),
            ("GET", "/systems/other", Gpu) => (200, json!({ "PowerState": "On" })),
            ("GET", SYSTEMS, Blades | Gpu) => {
                members(["/systems/other".into(), "/systems/own".into()].into_iter())
            }
            ("GET", SYSTEMS | "/redfish/v1/Systems/", _) => members(["/systems/own".into()].into_iter()),
            ("GET", "/systems/own", _) => (200, self.system()),
            ("GET", "/settings", Lenovo) => (200, json!({ "Boot": { "BootOrder": ["Boot0001"] } })),
            ("GET", "/settings", _) => (200, json!({ "Boot": self.boot })),
            ("GET", "/interfaces", _) => list(self.nics.len()),
            ("GET", "/chassis", _) => (200, json!({ "NetworkAdapters": link("/adapters") })),
            ("GET", "/adapters", _) => members(["/adapter".into()].into_iter()),
            ("GET", "/adapter", _) => {
                (200, json!({ "NetworkDeviceFunctions": link("/functions"), "NetworkPorts": link("/ports") }))
            }
            ("GET", "/functions" | "/ports", _) => list(self.ports.len()),
            ("GET", _, _) if path.starts_with("/interfaces/") => (200, self.nics[number()].clone()),
            ("GET", _, _) if path.starts_with("/functions/") => {
                (200, json!({ "Ethernet": { "MACAddress": self.ports[number()].0 } }))
            }
            ("GET", _, _) if path.starts_with("/ports/") => {
                let (mac, link) = self.ports[number()];
                (200, json!({ "AssociatedNetworkAddresses": [mac], "LinkStatus": link }))
            }
            ("PATCH", _, _) if path == if self.vendor == Dell { "/settings" } else { "/systems/own" } => {
                self.patch(tag, &body["Boot"])
            }
            ("POST", "/reset", _) if tag.is_none() => self.reset(body["ResetType"].as_str().unwrap()),
            ("GET", _, _) => refusal(404, "not found"),
            _ => refusal(405, "not allowed"),
        }
    }

    fn on_command(&self) -> &'static str {
        if self.vendor == Vendor::Blades { "ForceOn" } else { "On" }
    }

    fn system(&self) -> Value {
        let reset = json!({ "target": "/reset", "ResetType@Redfish.AllowableValues": [self.on_command(), "ForceOff"] });
        let mut system = json!({
            "PowerState": if self.is_on { "On" } else { "Off" },
            "UUID": format!("4C4C4544-0042-4D10-8056-{:012X}", self.vendor as u8),
            "Boot": self.boot,
            "Actions": { "#ComputerSystem.Reset": reset },
            "EthernetInterfaces": link("/interfaces"),
            "Links": { "Chassis": [link("/chassis")] },
        });
        if self.vendor == Vendor::Dell {
            system["Manufacturer"] = "Dell Inc.".into();
            system["Boot"] = json!({ TARGET: "None", ENABLED: "Disabled", MODE: self.boot[MODE] });
        }
        if matches!(self.vendor, Vendor::Dell | Vendor::Lenovo) {
            system["@Redfish.Settings"] = json!({ "SettingsObject": link("/settings") });
        }
        system
    }

    fn patch(&mut self, tag: Option<&str>, boot: &Value) -> (u16, Value) {
        match (self.vendor, tag, boot[MODE].as_str()) {
            (Vendor::Hpe, _, _) if self.is_on => refusal(400, "iLO.2.15.UnableToModifyDuringSystemPOST"),
            (Vendor::Plain, _, None) => (200, Value::Null),
            (Vendor::Ami, None, _) => refusal(428, "no tag"),
            (Vendor::Ami, Some("W/\"7\""), _) | (Vendor::Dell, Some(_), _) => refusal(412, "wrong tag"),
            (Vendor::Ami, _, None | Some("Legacy")) | (Vendor::Hpe | Vendor::Gpu, _, Some(_)) => {
                refusal(400, "wrong fields")
            }
            (vendor, _, mode) => {
                self.modes.extend(mode.map(str::to_owned));
                self.boot[TARGET] = boot[TARGET].clone();
                if vendor != Vendor::Forgetful {
                    self.boot[ENABLED] = boot[ENABLED].clone();
                }
                // Dell changes the mode during the next boot.
                if let Some(mode) = mode.filter(|_| vendor != Vendor::Dell) {
                    self.boot[MODE] = mode.into();
                }
                (200, Value::Null)
            }
        }
    }

    fn reset(&mut self, kind: &str) -> (u16, Value) {
        if std::mem::take(&mut self.is_busy)
            || kind != if self.is_on { "ForceOff" } else { self.on_command() }
        {
            return refusal(400, "InvalidOperationForSystemState");
        }
        self.is_on = !self.is_on;
        self.is_busy = self.vendor == Vendor::Hpe;
        let boots_pxe = self.is_on && self.boot[TARGET] == "Pxe" && self.boot[ENABLED] == "Once";
        if boots_pxe {
            self.boot[ENABLED] = "Disabled".into();
        }
        self.did.push(if boots_pxe {
            "on:pxe"
        } else if self.is_on {
            "on"
        } else {
            "off"
        });
        (200, Value::Null)
    }
}
