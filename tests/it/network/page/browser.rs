//! Debian's Chromium, without a window, in a host of the lab: from there no packet leaves the lab.
//!
//! It speaks the DevTools protocol over two pipes: JSON messages that end with a NUL.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};

use anyhow::{Context, ensure};
use base64::Engine as _;
use netlab::Host;
use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually};

/// Functions that tests call in the page.
const PROBES: &str = include_str!("../../../page/probes.js");
/// Chromium reads descriptor 3 and writes descriptor 4. Root gets no sandbox.
const START: &str = "exec chromium --headless --no-sandbox --no-zygote --disable-gpu --disable-dev-shm-usage \
    --disable-background-networking --disable-component-update --disable-extensions --no-first-run --no-proxy-server \
    --hide-scrollbars --remote-debugging-pipe --user-data-dir=\"$HOME\" about:blank 3<&0 4>&1 </dev/null >\"$HOME/log\" 2>&1";

pub(super) struct Browser {
    process: Child,
    messages: Receiver<Value>,
    last_id: u64,
    session: Option<Value>,
    /// The events of the page so far.
    events: Vec<Value>,
    home: tempfile::TempDir,
}

impl Browser {
    pub(super) fn start(host: &Host) -> anyhow::Result<Self> {
        let home = tempfile::tempdir()?;
        let (sender, messages) = channel();
        let mut command = host.command("sh");
        command.args(["-c", START]).env("HOME", home.path()).env("TMPDIR", home.path());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().context("no output")?);
        std::thread::spawn(move || {
            let mut all = output.split(0).map_while(|bytes| serde_json::from_slice(&bytes.ok()?).ok());
            all.try_for_each(|message| sender.send(message))
        });
        let mut browser = Self { process, messages, last_id: 0, session: None, events: Vec::new(), home };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }))?["targetId"].take();
        let mut session =
            browser.call("Target.attachToTarget", json!({ "targetId": target, "flatten": true }))?;
        browser.session = Some(session["sessionId"].take());
        for domain in ["Page", "Network", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({}))?;
        }
        browser.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": PROBES }))?;
        browser.look(1360, 900, "light")?;
        Ok(browser)
    }

    fn call(&mut self, method: &str, parameters: Value) -> anyhow::Result<Value> {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method });
        request["params"] = parameters;
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        self.process.stdin.as_mut().context("no input")?.write_all(format!("{request}\0").as_bytes())?;
        loop {
            let log = || std::fs::read_to_string(self.home.path().join("log")).unwrap_or_default();
            let mut message =
                self.messages.recv_timeout(TIMEOUT).with_context(|| format!("{method}: {}", log()))?;
            if message["id"] == self.last_id {
                ensure!(message["error"].is_null(), "{request}: {message}");
                return Ok(message["result"].take());
            }
            self.events.push(message);
        }
    }

    /// Sets the size of the window, and `light` or `dark`.
    pub(super) fn look(&mut self, width: u32, height: u32, scheme: &str) -> anyhow::Result<()> {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size)?;
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", features).map(drop)
    }

    pub(super) fn open(&mut self, url: &str) -> anyhow::Result<()> {
        // Chromium ends its requests when a new interface gets its IPv6 address.
        let loaded = eventually("the page to load", TIMEOUT, || {
            self.call("Page.navigate", json!({ "url": url }))
                .ok()
                .filter(|result| result["errorText"].is_null())
        });
        loaded.map(drop)
    }

    /// Returns the value of a JavaScript expression.
    pub(super) fn value(&mut self, expression: &str) -> anyhow::Result<Value> {
        let request = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut result = self.call("Runtime.evaluate", request)?;
        ensure!(result["exceptionDetails"].is_null(), "{expression}: {result}");
        Ok(result["result"]["value"].take())
    }

    /// Waits until an expression is true.
    pub(super) fn until(&mut self, expression: &str) -> anyhow::Result<()> {
        let found =
            eventually(expression, TIMEOUT, || self.value(expression).ok().filter(|value| *value == true));
        found.map(drop).with_context(|| {
            let shown = self.value("document.body.innerText.slice(0, 3000)");
            format!("{:?} {shown:?}", self.errors())
        })
    }

    /// Waits until the element that `selector` finds shows `text`.
    pub(super) fn shows(&mut self, selector: &str, text: &str) -> anyhow::Result<()> {
        self.until(&format!("probes.text({}).includes({})", json!(selector), json!(text)))
    }

    pub(super) fn press(&mut self, key: &str) -> anyhow::Result<()> {
        let (code, text) = match key {
            "Tab" => (9, ""),
            "Enter" => (13, "\r"),
            "Escape" => (27, ""),
            _ if key.len() == 1 => (0, key),
            _ => (0, ""),
        };
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "text": text, "windowsVirtualKeyCode": code });
            self.call("Input.dispatchKeyEvent", event)?;
        }
        Ok(())
    }

    /// Returns the URLs that pages have requested.
    pub(super) fn requests(&self) -> Vec<&str> {
        let sent = self.events.iter().filter(|event| event["method"] == "Network.requestWillBeSent");
        let urls = sent.filter_map(|event| event["params"]["request"]["url"].as_str());
        urls.filter(|url| !url.starts_with("data:")).collect()
    }

    /// Returns exceptions, and violations of the page's policy. Failed requests are none.
    pub(super) fn errors(&self) -> Vec<&Value> {
        let is_error = |event: &&Value| {
            let entry = &event["params"]["entry"];
            event["method"] == "Runtime.exceptionThrown"
                || entry["level"] == "error" && entry["source"] != "network"
        };
        self.events.iter().filter(is_error).collect()
    }

    /// Saves what the window shows as a PNG.
    pub(super) fn screenshot(&mut self, file: &Path) -> anyhow::Result<()> {
        let shot = self.call("Page.captureScreenshot", json!({}))?;
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(shot["data"].as_str().context("no picture")?)
            .map_err(anyhow::Error::msg)?;
        Ok(std::fs::write(file, bytes)?)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium ends with all its processes when its pipe closes.
        drop(self.process.stdin.take());
        if eventually("Chromium to end", TIMEOUT, || self.process.try_wait().ok().flatten()).is_err() {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }
}
