//! The HTTP requests to a BMC, and their exchange on an open connection.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fabric::http_client::{self, Connection, Error};
use serde_json::Value;

/// Most bytes of the body of a response. A Redfish resource has a few kilobytes.
const MAX_RESPONSE: u64 = 1 << 20;

/// An HTTP request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'static str,
    /// Begins with `/`, and has only printable ASCII.
    pub(crate) path: &'a str,
    pub(crate) body: Option<&'a Value>,
    /// Has only printable ASCII.
    pub(crate) if_match: Option<&'a str>,
}

impl Request<'_> {
    /// Returns the names and values of the header fields that curl does not add by itself.
    pub(crate) fn fields(&self) -> Vec<(&'static str, &str)> {
        let mut fields = vec![("Accept", "application/json"), ("OData-Version", "4.0")];
        fields.extend(self.if_match.map(|tag| ("If-Match", tag)));
        fields.extend(self.body.map(|_| ("Content-Type", "application/json")));
        fields
    }

    /// Sends the request, and returns the response as `curl --include` prints it. `login` is `USER:PASSWORD`.
    pub(crate) async fn send(
        &self,
        connection: &mut Connection,
        authority: &str,
        login: &str,
    ) -> Result<String, Error> {
        let mut request = http_client::request(self.method, authority.trim_suffix(":443"), self.path)
            .header("Authorization", format!("Basic {}", STANDARD.encode(login)))
            .header("User-Agent", "bootfabric");
        for (name, value) in self.fields() {
            request = request.header(name, value);
        }
        let mut response = connection.send(request, self.body.map_or_default(Value::to_string)).await?;
        let mut head = format!("HTTP/1.1 {}\n", response.status());
        for (name, value) in response.headers() {
            head.extend([name.as_str(), ": ", &String::from_utf8_lossy(value.as_bytes()), "\n"]);
        }
        Ok(format!("{head}\n{}", response.text(MAX_RESPONSE).await?))
    }
}
