//! A Redfish response, and what its errors mean.

use std::time::Duration;

use fabric::http_response::ResponseHead;
use serde_json::Value;

use super::is_token;
use crate::failure::{Failure, quoted};

/// JSON pointers to the error message of a response. The first match wins. OpenBMC may leave out the object `error`.
const MESSAGES: [&str; 4] = [
    "/error/@Message.ExtendedInfo/0/Message",
    "/error/@Message.ExtendedInfo/0/MessageId",
    "/error/message",
    "/@Message.ExtendedInfo/0/Message",
];
/// The message of a BMC whose password has expired, or is still that of the factory.
pub(super) const NEW_PASSWORD: &str = "PasswordChangeRequired";
/// The message of an iDRAC that is not ready. It comes with the status 400.
const NOT_READY: &str = "SWC0700";

/// Returns the error message of a response, or else a task's last message whose severity is not `OK`.
fn message_of(body: &Value) -> Option<&str> {
    let of_task = || {
        let is_good = |message: &Value| message["Severity"] == "OK" || message["MessageSeverity"] == "OK";
        body["Messages"].as_array()?.iter().rfind(|message| !is_good(message))?["Message"].as_str()
    };
    MESSAGES.iter().find_map(|place| body.pointer(place)?.as_str()).or_else(of_task)
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(super) status: u16,
    etag: Option<String>,
    pub(super) location: Option<String>,
    /// How long the BMC asks the client to wait, if it says so in seconds.
    pub(super) retry_after: Option<Duration>,
    message: Option<String>,
    /// Null unless it is JSON.
    pub(super) body: Value,
}

impl Response {
    /// Parses the header and the body of a response, as `curl --include` prints them.
    pub(crate) fn parse(mut text: &str) -> Option<Self> {
        loop {
            let head = ResponseHead::parse(text.as_bytes()).ok()??;
            let body = text.get(head.length..)?;
            let status = head.status;
            if status < 200 {
                text = body;
                continue;
            }
            let field = |name| head.field(name).map(str::to_owned);
            let body: Value =
                serde_json::from_str(&model::encoding::decode_lossy(body.as_bytes())).unwrap_or_default();
            return Some(Self {
                status,
                etag: field("etag"),
                location: field("location"),
                retry_after: field("retry-after")
                    .and_then(|seconds| seconds.parse().ok())
                    .map(Duration::from_secs),
                message: message_of(&body).map(str::to_owned),
                body,
            });
        }
    }

    /// Hides `password` in its error message, in case the BMC repeats it.
    pub(crate) fn without(self, password: &str) -> Self {
        Self { message: self.message.map(|message| message.replace(password, "***")), ..self }
    }

    /// Whether it is an error with the message `id`.
    pub(super) fn says(&self, id: &str) -> bool {
        self.status >= 400 && self.body.to_string().contains(id)
    }

    /// Whether the same request may succeed later.
    pub(super) fn is_busy(&self) -> bool {
        matches!(self.status, 429 | 500 | 502..=504) || self.says(NOT_READY)
    }

    /// Returns the response if its status is 2xx, else a failure with a remedy. `what` completes "the BMC refuses to".
    pub(super) fn success(self, what: &str) -> Result<Self, Failure> {
        let remedy = match self.status {
            200..300 => return Ok(self),
            _ if self.says(NEW_PASSWORD) => {
                "change the password of bmc.user on the BMC's web page, then run `bootfabric bmc password`"
            }
            _ if self.is_busy() => "try again in a few minutes, or reset the BMC",
            403 => "check the role of bmc.user, and the licence of the BMC",
            404 | 405 | 501 => "update its firmware, or set bmc.protocol = \"ipmi\"",
            _ => "try again, or check the event log of the BMC",
        };
        let message = self.message.map_or_default(|message| format!(", {}", quoted(&message)));
        Err(Failure::Refused(format!("the BMC refuses to {what} (HTTP {}{message}): {remedy}", self.status)))
    }

    /// Returns the failure of the task that it describes.
    pub(super) fn failed_task(&self) -> Failure {
        let message = self.message.as_ref().map_or_default(|message| format!(" ({})", quoted(message)));
        Failure::Refused(format!(
            "the BMC has accepted the request, but its task has failed{message}: check the event log of the BMC"
        ))
    }

    pub(super) fn entity_tag(&self) -> Option<&str> {
        self.etag.as_deref().or_else(|| self.body["@odata.etag"].as_str()).filter(|tag| is_token(tag))
    }
}
