//! Entry point for `tests/fuzz`. The program does not call it.

use std::io::Cursor;
use std::time::Duration;

use fabric::http_client::{Connection, block_on};

use crate::failure::Failure;
use crate::http::Request;
use crate::power::{Controller, State};
use crate::redfish::{Https, Redfish, Response};

/// Timeout of an exchange. None waits, because its response is in memory.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A BMC that answers each request with the next of these HTTP responses.
struct Replay<'a>(&'a [&'a [u8]]);

impl Https for Replay<'_> {
    fn send(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        // A response must not send the password to another host, or add a line to a request.
        assert!(request.path.starts_with('/') && request.path.bytes().all(|byte| byte.is_ascii_graphic()));
        assert!(!request.fields().iter().any(|(_, value)| value.contains(char::is_control)));
        let bytes = self.0.split_off_first().copied().unwrap_or_default();
        let exchange = async {
            let stream = tokio::io::join(Cursor::new(bytes.to_vec()), tokio::io::sink());
            request.send(&mut Connection::new(stream).await?, "bmc", "user:password").await
        };
        // The output of curl reaches the parser without passing hyper.
        let text =
            block_on(TIMEOUT, exchange).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
        Response::parse(&text).ok_or_else(Failure::not_a_bmc)
    }

    fn recall(&mut self) -> Option<String> {
        None
    }

    fn remember(&mut self, _: &str) {}

    fn pause(&mut self, _: Duration) {}
}

/// Runs each operation against these responses. No error may pass control characters to the terminal.
pub fn redfish(responses: &[&[u8]]) -> Option<()> {
    let bmc = |id: Option<&str>| Redfish::new(Replay(responses), id.map(str::to_owned));
    let outcomes = [
        bmc(None).request(State::On),
        bmc(None).boot_from_network(false),
        bmc(Some("1")).boot_from_network(true),
        bmc(None).hardware().map(drop),
    ];
    for failure in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
        assert!(!failure.to_string().contains(char::is_control), "{failure:?}");
    }
    outcomes.into_iter().find_map(Result::ok)
}
