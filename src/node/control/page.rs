//! Serves the fabric's status page and its data to browsers, and decides which requests may read them.
//!
//! A browser can reach nodes that the sites it visits cannot, so no other site may read the answers:
//!
//! - `Host` must be an address, `localhost` or the node's own name. Another name may be one that a site has pointed
//!   at the node (DNS rebinding).
//! - Only the pages of other nodes may read across origins (CORS), so that an open page keeps working when its node
//!   fails. The page then keeps its own script, and fetches only data from the other node.
//!
//! The page takes no input and sets no cookie. Its policy lets nothing run or load but its own script and style.

mod document;
pub mod local;

use std::net::IpAddr;

use pxe::http::status::Status;
use pxe::pages::{Page, PageRequest};

use super::fleet::{Query, Refusal, Source};
use crate::serve::route::View;

/// Who may read the answers.
pub(crate) struct Readers<'a> {
    /// The names of this node.
    pub(crate) names: &'a [String],
    /// Whether an address or a name may be that of a node. `None` forbids cross-origin reads and fallback to other nodes.
    pub(crate) is_node: Option<&'a (dyn Fn(&str) -> bool + Sync)>,
}

impl Readers<'_> {
    pub(crate) fn accepts_host(&self, host: &str) -> bool {
        let (name, port) = split_port(host);
        let is = |own: &str| own.eq_ignore_ascii_case(name);
        let is_own = without_brackets(name).parse::<IpAddr>().is_ok()
            || is("localhost")
            || self.names.iter().any(|own| is(own));
        is_own && port.unwrap_or_default().bytes().all(|byte| byte.is_ascii_digit())
    }

    /// Whether `origin` is that of a node: an address or a name of the fabric, with the nodes' `port`.
    fn accepts_origin(&self, origin: &str, port: u16) -> bool {
        let Some((host, is_node)) = origin.strip_prefix("http://").zip(self.is_node) else {
            return false;
        };
        let (host, theirs) = split_port(host);
        theirs.unwrap_or("80").parse() == Ok(port) && is_node(without_brackets(host))
    }
}

/// Splits `HOST[:PORT]`, where an IPv6 address is in brackets.
fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !host.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    }
}

fn without_brackets(name: &str) -> &str {
    name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name)
}

/// Answers a request for `view`.
pub(crate) async fn answer(
    view: View,
    request: &PageRequest,
    readers: &Readers<'_>,
    source: &dyn Source,
) -> Page {
    let port = request.local.port();
    let mut page = match view {
        _ if request.host.as_ref().is_some_and(|host| !readers.accepts_host(host)) => {
            let text =
                format!("this node serves its page only by its address: open http://{}/", request.local);
            Page::error(Status::Forbidden, &text)
        }
        View::Document => document::page(readers.is_node.map(|_| port)),
        View::Text => data(source, &Query::Text, "text/plain; charset=utf-8").await,
        View::Json => match Query::parse(&request.query) {
            Ok(query) => data(source, &query, "application/json").await,
            Err(why) => Page::error(Status::BadRequest, &why),
        },
    };
    if let Some(origin) = request.origin.as_ref().filter(|origin| readers.accepts_origin(origin, port)) {
        page = page.with("Access-Control-Allow-Origin", origin.as_str());
    }
    page.with("Cache-Control", "no-store").with("X-Content-Type-Options", "nosniff")
}

async fn data(source: &dyn Source, query: &Query, content_type: &str) -> Page {
    match source.answer(query).await {
        Ok(content) => Page::new(content_type, content),
        Err(Refusal::Unknown(why)) => Page::error(Status::NotFound, &why),
        Err(Refusal::Unavailable(why)) => Page::error(Status::ServiceUnavailable, &why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_no_other_site_controls_are_accepted() {
        let readers = Readers { names: &["n1".to_owned(), "n1.lab".to_owned()], is_node: None };
        for host in
            ["10.77.0.1", "10.77.0.1:8080", "localhost:1", "LOCALHOST", "[::1]", "[::1]:80", "N1.lab:80"]
        {
            assert!(readers.accepts_host(host), "{host}");
        }
        for host in
            ["", "example.org", "10.77.0.1.example.org", "localhost.example.org:80", "n1.example", "n1:x"]
        {
            assert!(!readers.accepts_host(host), "{host}");
        }
    }

    #[test]
    fn only_pages_of_nodes_read_across_origins() {
        let is_node = |host: &str| host == "10.77.0.2";
        let readers = Readers { names: &[], is_node: Some(&is_node) };
        assert!(
            readers.accepts_origin("http://10.77.0.2", 80)
                && readers.accepts_origin("http://10.77.0.2:81", 81)
        );
        for origin in [
            "null",
            "http://10.77.0.2:81",
            "https://10.77.0.2",
            "http://10.78.0.2",
            "http://10.77.0.2.example",
        ] {
            assert!(!readers.accepts_origin(origin, 80), "{origin}");
        }
        assert!(!Readers { names: &[], is_node: None }.accepts_origin("http://10.77.0.2", 80));
    }

    #[test]
    fn a_page_at_an_ipv6_address_is_served_and_reads_from_other_nodes() {
        let is_node = |host: &str| host == "fd12::ac14:9";
        let readers = Readers { names: &[], is_node: Some(&is_node) };
        assert!(readers.accepts_host("[fd12::ac14:1]:80"));
        assert!(readers.accepts_origin("http://[fd12::ac14:9]", 80));
        assert!(readers.accepts_origin("http://[fd12::ac14:9]:81", 81));
        assert!(!readers.accepts_origin("http://[fd12::ac14:9]:81", 80));
        assert!(!readers.accepts_origin("http://[fd13::ac14:9]", 80));
    }
}
