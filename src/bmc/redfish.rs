//! The Redfish requests for power, with the vendors' quirks (DMTF DSP0266). Has no I/O of its own.
//!
//! Every request carries the password by Basic authentication: a BMC runs out of sessions when clients do not log out.

mod boot;
mod nics;
mod response;

use std::time::Duration;

use serde_json::{Value, json};

use self::response::NEW_PASSWORD;
pub(crate) use self::response::Response;
use crate::failure::{Failure, quoted};
use crate::http::Request;
use crate::identify::Hardware;
use crate::power::{Controller, State};

/// The collection of machines.
const SYSTEMS: &str = "/redfish/v1/Systems";
/// The action that switches a machine.
const RESET: &str = "#ComputerSystem.Reset";
/// Most redirections of one request.
const MAX_REDIRECTS: u32 = 3;
/// How often a request is repeated while a BMC is busy, and the pause before each time.
const MAX_RETRIES: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long one command waits in all for a BMC that sends `Retry-After`. An iDRAC asks for 30 s at a time.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// Most polls of a Redfish task. After that, the caller checks the state of the machine instead.
const MAX_TASK_READS: u32 = 10;
/// Most members of a collection that are read.
const MAX_MEMBERS: usize = 256;
/// Longest path or entity tag that a BMC may name, in bytes.
const MAX_TOKEN: usize = 1024;

/// A connection to one BMC.
pub(crate) trait Https {
    /// Sends a request with the password.
    fn send(&mut self, request: Request<'_>) -> Result<Response, Failure>;
    /// Returns the cached path of the machine's Redfish system, which an earlier command has found.
    fn recall(&mut self) -> Option<String>;
    /// Caches the path of the machine's Redfish system, which saves each later command a request.
    fn remember(&mut self, path: &str);
    /// Lets time pass.
    fn pause(&mut self, time: Duration);
}

fn is_token(text: &str) -> bool {
    (1..=MAX_TOKEN).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns the path of a link. Its host is ignored, so that the password never goes to another one.
fn path_of(link: &str) -> Option<&str> {
    let path = match link.strip_prefix("https://").or_else(|| link.strip_prefix("http://")) {
        Some(rest) => rest.get(rest.find('/')?..)?,
        None => link,
    };
    (path.starts_with('/') && is_token(path)).then_some(path)
}

/// Returns the path of the resource that `value` links to.
fn link(value: &Value) -> Option<&str> {
    path_of(value["@odata.id"].as_str()?)
}

fn links(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(link).take(MAX_MEMBERS)
}

/// A BMC that speaks Redfish.
pub(crate) struct Redfish<H> {
    https: H,
    /// The configured `Id` of the machine.
    id: Option<String>,
    /// The path of the machine, once it is known.
    path: Option<String>,
    /// What is left of [`MAX_WAIT`].
    remaining_wait: Duration,
    /// Whether the BMC has accepted the password, and not refused it since.
    knows_password: bool,
    /// Whether this command has set a network boot.
    has_set_boot: bool,
}

impl<H: Https> Redfish<H> {
    pub(crate) fn new(mut https: H, id: Option<String>) -> Self {
        let path = https.recall().filter(|path| path_of(path) == Some(path.as_str()));
        Self { https, id, path, remaining_wait: MAX_WAIT, knows_password: false, has_set_boot: false }
    }

    /// Sends a request. Follows redirections, and waits for a busy BMC.
    fn call(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        let mut path = request.path.to_owned();
        let mut redirects = 0;
        let mut retries = 0;
        loop {
            let response = self.https.send(Request { path: &path, ..request })?;
            self.knows_password |= (200..300).contains(&response.status);
            let asked = response.retry_after.filter(|_| response.is_busy() && !self.remaining_wait.is_zero());
            if let Some(asked) = asked {
                let time = asked.max(RETRY_PAUSE).min(self.remaining_wait);
                self.remaining_wait = self.remaining_wait.saturating_sub(time);
                self.https.pause(time);
                continue;
            }
            match (response.status, response.location.as_deref().and_then(path_of)) {
                _ if response.says(NEW_PASSWORD) => return Ok(response),
                // An iDRAC now and then refuses a good password. One more attempt locks no account.
                (401, _) if self.knows_password => {
                    self.knows_password = false;
                    self.https.pause(RETRY_PAUSE);
                }
                (401, _) => return Err(Failure::Login),
                (301 | 302 | 307 | 308, Some(moved)) if redirects < MAX_REDIRECTS => {
                    moved.clone_into(&mut path);
                    redirects += 1;
                }
                _ if response.is_busy() && retries < MAX_RETRIES => {
                    self.https.pause(RETRY_PAUSE);
                    retries += 1;
                }
                _ => return Ok(response),
            }
        }
    }

    fn get(&mut self, path: &str) -> Result<Response, Failure> {
        self.call(Request { method: "GET", path, body: None, if_match: None })
    }

    /// Sends a request that changes something. If the BMC makes a task of it, this returns the task's outcome.
    fn change(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        let accepted = self.call(request)?;
        let monitor = accepted.location.as_deref().and_then(path_of).or_else(|| link(&accepted.body));
        let Some(monitor) = monitor.filter(|_| accepted.status == 202) else { return Ok(accepted) };
        for _ in 0..MAX_TASK_READS {
            let task = self.get(monitor)?;
            match (task.status, task.body["TaskState"].as_str()) {
                (_, Some("Exception" | "Killed" | "Cancelled")) => return Err(task.failed_task()),
                (_, Some("Completed")) if task.body["TaskStatus"] == "Critical" => {
                    return Err(task.failed_task());
                }
                // Such a task waits for the next boot.
                (_, Some("Pending" | "Suspended")) => break,
                (202, _) | (200, Some("New" | "Starting" | "Running")) => self.https.pause(RETRY_PAUSE),
                // A BMC may forget a task that has ended, or let only an administrator read it.
                (403 | 404 | 410, _) => break,
                _ => return Ok(task),
            }
        }
        Ok(accepted)
    }

    /// Returns the paths of the members of a collection that begins with this `page`. `what` is for errors.
    fn paths(&mut self, mut page: Value, what: &str) -> Result<Vec<String>, Failure> {
        let mut paths = Vec::new();
        loop {
            let known = paths.len();
            for path in links(&page["Members"]).map(str::to_owned) {
                if !paths.contains(&path) {
                    paths.push(path);
                }
            }
            let next = page["Members@odata.nextLink"].as_str().and_then(path_of);
            // Read the next page only if this one has added a member, and the limit is not reached.
            let Some(next) = next.filter(|_| (known + 1..MAX_MEMBERS).contains(&paths.len())) else { break };
            page = self.get(next)?.success(what)?.body;
        }
        Ok(paths)
    }

    /// Returns the path of the machine, and its present resource.
    fn system(&mut self) -> Result<(String, Response), Failure> {
        if let Some(path) = self.path.clone() {
            let system = self.get(&path)?;
            // New firmware may have other paths.
            if system.is_busy() || !matches!(system.status, 400 | 404 | 410) {
                return Ok((path, system.success("describe the machine")?));
            }
        }
        let path = self.choose()?;
        let system = self.get(&path)?.success("describe the machine")?;
        self.https.remember(&path);
        self.path = Some(path.clone());
        Ok((path, system))
    }

    /// Returns the path of the configured system, or else of the only one that can be switched.
    fn choose(&mut self) -> Result<String, Failure> {
        fn id_of(path: &str) -> &str {
            path.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
        }
        const WHAT: &str = "list its systems";
        let first = self.get(SYSTEMS)?.success(WHAT)?.body;
        let paths = self.paths(first, WHAT)?;
        let all: Vec<&str> = paths.iter().map(String::as_str).collect();
        let mut matching = Vec::new();
        for &path in &all {
            let is_matching = match &self.id {
                Some(id) => id == id_of(path),
                None if all.len() == 1 => true,
                // A GPU server lists its GPU board as a system without this action.
                None => self.get(path)?.success("describe a system")?.body["Actions"][RESET].is_object(),
            };
            matching.extend(is_matching.then_some(path));
        }
        if let [path] = matching[..] {
            return Ok(path.to_owned());
        }
        let ids = quoted(&all.into_iter().map(id_of).collect::<Vec<_>>().join(", "));
        Err(Failure::Refused(if ids.is_empty() {
            "the BMC lists no Redfish system: check bmc.address, or set bmc.protocol = \"ipmi\"".to_owned()
        } else {
            format!("set bmc.system to one of the systems of the BMC: {ids}")
        }))
    }
}

fn state_of(system: &Value) -> Result<State, Failure> {
    match system["PowerState"].as_str().unwrap_or_default().to_ascii_lowercase().as_str() {
        "on" | "paused" => Ok(State::On),
        "off" => Ok(State::Off),
        "poweringon" => Ok(State::PoweringOn),
        "poweringoff" => Ok(State::PoweringOff),
        _ => Err(Failure::Refused("the BMC reports no power state: try again, or reset the BMC".to_owned())),
    }
}

impl<H: Https> Controller for Redfish<H> {
    fn state(&mut self) -> Result<State, Failure> {
        state_of(&self.system()?.1.body)
    }

    fn request(&mut self, wanted: State) -> Result<(), Failure> {
        let mut retries = 0;
        loop {
            let (path, Response { body: system, .. }) = self.system()?;
            // Many BMCs refuse a command for the state that the machine has.
            if state_of(&system) == Ok(wanted) {
                return Ok(());
            }
            let action = &system["Actions"][RESET];
            let allowed = action["ResetType@Redfish.AllowableValues"].as_array();
            let allows = |kind: &str| allowed.is_some_and(|all| all.iter().any(|one| one == kind));
            let kind = match wanted {
                State::On if allows("ForceOn") && !allows("On") => "ForceOn",
                State::On => "On",
                _ => "ForceOff",
            };
            let usual = format!("{}/Actions/ComputerSystem.Reset", path.trim_end_matches('/'));
            let path = action["target"].as_str().and_then(path_of).unwrap_or(&usual);
            // iDRAC refuses an action with `If-Match`.
            let body = json!({ "ResetType": kind });
            let response =
                self.change(Request { method: "POST", path, body: Some(&body), if_match: None })?;
            // iLO refuses a command for some seconds after a change.
            if !matches!(response.status, 400 | 409) || retries == MAX_RETRIES {
                return response.success(&format!("switch {wanted}")).map(drop);
            }
            self.https.pause(RETRY_PAUSE);
            retries += 1;
        }
    }

    fn boot_from_network(&mut self, is_bios: bool) -> Result<(), Failure> {
        self.set_network_boot(is_bios)
    }

    fn hardware(&mut self) -> Result<Hardware, Failure> {
        let system = self.system()?.1.body;
        let uuid = system["UUID"].as_str().unwrap_or_default().to_ascii_lowercase();
        Ok(Hardware { nics: self.nics(&system)?, uuid })
    }

    fn pause(&mut self, time: Duration) {
        self.https.pause(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_parsed_after_interim_ones() {
        let text =
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nETag: W/\"7\"\r\n\r\n{\"PowerState\": \"Off\"}";
        let response = Response::parse(text).unwrap();
        assert_eq!((response.entity_tag(), state_of(&response.body)), (Some("W/\"7\""), Ok(State::Off)));
        assert!(Response::parse("SSH-2.0-OpenSSH\r\n").is_none());
    }

    #[test]
    fn no_link_leads_to_another_host_or_breaks_a_line() {
        assert_eq!(path_of("https://other.example/redfish/v1/Systems/1"), Some("/redfish/v1/Systems/1"));
        for link in
            ["@other.example/", ".other.example/", "/a\nurl = \"b\"", "/a b", "", "https://other.example"]
        {
            assert_eq!(path_of(link), None, "{link}");
        }
    }

    /// Gives one answer to every request, and counts them and the pauses.
    struct FixedResponse(&'static str, u32, Duration);

    impl Https for FixedResponse {
        fn send(&mut self, _: Request<'_>) -> Result<Response, Failure> {
            self.1 += 1;
            Ok(Response::parse(self.0).unwrap())
        }
        fn recall(&mut self) -> Option<String> {
            None
        }
        fn remember(&mut self, _: &str) {}
        fn pause(&mut self, time: Duration) {
            self.2 += time;
        }
    }

    #[test]
    fn every_answer_ends_in_a_plain_message_after_few_requests() {
        for (answer, requests, expected) in [
            ("HTTP/1.1 401 No\n\n", 1, "wrong user or password"),
            (
                "HTTP/1.1 403 No\n\n{\"error\": {\"message\": \"a\\u001b[2J\\nb.\"}}",
                1,
                "(HTTP 403, a [2J b): check",
            ),
            ("HTTP/1.1 308 Moved\nLocation: /a\n\n", 4, "HTTP 308"),
            ("HTTP/1.1 503 Busy\n\n", 5, "HTTP 503"),
            ("HTTP/1.1 400 No\n\n{\"error\": {\"message\": \"IDRAC.1.6.SWC0700\"}}", 5, "in a few minutes"),
            (
                "HTTP/1.1 401 No\n\n{\"error\": {\"code\": \"Base.1.8.PasswordChangeRequired\"}}",
                1,
                "change the",
            ),
            ("HTTP/1.1 200 OK\n\n<html>", 1, "no Redfish system"),
            ("HTTP/1.1 200 OK\n\n{\"Members\": [{\"@odata.id\": \"/a\"}]}", 2, "no power state"),
            (
                "HTTP/1.1 200 OK\n\n{\"Members\": [{\"@odata.id\": \"/a/\"}, {\"@odata.id\": \"/b\"}]}",
                3,
                "BMC: a, b",
            ),
        ] {
            let mut bmc = Redfish::new(FixedResponse(answer, 0, Duration::ZERO), None);
            let why = bmc.state().unwrap_err().to_string();
            assert!(why.contains(expected) && bmc.https.1 == requests, "{answer}: {why}, {}", bmc.https.1);
        }
    }

    /// Gives its answers in turn, each to the request whose method and path it names.
    struct Script(Vec<(&'static str, &'static str, Value)>);

    impl Https for Script {
        fn send(&mut self, request: Request<'_>) -> Result<Response, Failure> {
            let (expected, head, body) = self.0.remove(0);
            assert_eq!(format!("{} {}", request.method, request.path), expected);
            Ok(Response::parse(&format!("HTTP/1.1 {head}\n\n{body}")).unwrap())
        }
        fn recall(&mut self) -> Option<String> {
            None
        }
        fn remember(&mut self, _: &str) {}
        fn pause(&mut self, _: Duration) {}
    }

    fn page(member: &str, next: Option<&str>) -> Value {
        json!({"Members": [{"@odata.id": member}], "Members@odata.nextLink": next})
    }

    #[test]
    fn all_pages_of_a_collection_are_read() {
        let nic = |last: u8| json!({"MACAddress": format!("52:54:00:00:00:0{last}"), "LinkStatus": "LinkUp"});
        let script = vec![
            ("GET /redfish/v1/Systems", "200 OK", page("/s/1", Some("/s?$skip=1"))),
            // This page leads to itself.
            ("GET /s?$skip=1", "200 OK", page("/s/2", Some("/s?$skip=1"))),
            ("GET /s?$skip=1", "200 OK", page("/s/2", Some("/s?$skip=1"))),
            ("GET /s/2", "200 OK", json!({"EthernetInterfaces": {"@odata.id": "/n"}})),
            ("GET /n", "200 OK", page("/n/1", Some("/n?$skip=1"))),
            ("GET /n?$skip=1", "200 OK", page("/n/2", None)),
            ("GET /n/1", "200 OK", nic(1)),
            ("GET /n/2", "200 OK", nic(2)),
        ];
        assert_eq!(Redfish::new(Script(script), Some("2".into())).hardware().unwrap().nics.len(), 2);
    }

    #[test]
    fn a_task_that_fails_gives_its_reason() {
        let messages = json!([{"Message": "Started", "Severity": "OK"}, {"Message": "No power budget", "Severity": "Critical"}]);
        for (head, end, expected) in [
            ("200 OK", json!({"TaskState": "Exception", "Messages": messages}), Some("No power budget")),
            ("200 OK", json!({"TaskState": "Completed", "TaskStatus": "Critical"}), Some("has failed")),
            ("405 No", json!({"error": {"message": "Locked"}}), Some("Locked")),
            ("204 Done", Value::Null, None),
            ("404 Gone", Value::Null, None),
        ] {
            let script = vec![
                ("GET /redfish/v1/Systems", "200 OK", page("/s", None)),
                ("GET /s", "200 OK", json!({"PowerState": "Off"})),
                ("POST /s/Actions/ComputerSystem.Reset", "202 Accepted\nLocation: /task", Value::Null),
                ("GET /task", "202 Accepted", json!({"TaskState": "Running"})),
                ("GET /task", head, end),
            ];
            let why = Redfish::new(Script(script), None).request(State::On).err().map(|why| why.to_string());
            assert_eq!(why.is_some(), expected.is_some(), "{why:?}");
            assert!(why.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }

    #[test]
    fn a_busy_bmc_gets_the_time_that_it_asks_for_within_a_bound() {
        for (answer, waits) in [
            ("HTTP/1.1 503 Busy\nRetry-After: 30\n\n", 4),
            ("HTTP/1.1 429 Busy\nRetry-After: 0\n\n", 60),
            ("HTTP/1.1 503 Busy\nRetry-After: 18446744073709551615\n\n", 1),
        ] {
            let mut bmc = Redfish::new(FixedResponse(answer, 0, Duration::ZERO), None);
            assert!(bmc.state().is_err());
            assert_eq!(
                (bmc.https.1, bmc.https.2),
                (waits + MAX_RETRIES + 1, MAX_WAIT + MAX_RETRIES * RETRY_PAUSE)
            );
        }
    }
}
