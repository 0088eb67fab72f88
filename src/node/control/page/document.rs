//! Joins the status page's HTML, CSS and scripts into one document. Its Content Security Policy lets only those run.

use std::sync::LazyLock;

use base64::Engine as _;
use bytes::Bytes;
use pxe::pages::Page;

const HTML: &str = include_str!("index.html");
const STYLE: &str = include_str!("style.css");
/// The modules of the script, each after those that it imports.
const MODULES: [&str; 9] = [
    include_str!("dom.js"),
    include_str!("feed.js"),
    include_str!("select.js"),
    include_str!("shades.js"),
    include_str!("map.js"),
    include_str!("panels.js"),
    include_str!("downloads.js"),
    include_str!("machine.js"),
    include_str!("main.js"),
];

struct Document {
    html: Bytes,
    /// The part of the policy that names script and style by their hashes.
    sources: String,
}

static DOCUMENT: LazyLock<Document> = LazyLock::new(|| {
    // In one script the modules share their names. A browser hashes the text with plain line ends.
    let lines = MODULES.iter().flat_map(|module| module.lines()).filter(|line| !line.starts_with("import "));
    let script = lines.collect::<Vec<_>>().join("\n");
    let style = STYLE.replace('\r', "");
    let html = HTML.replace("/* style */", &style).replace("/* script */", &script);
    Document {
        html: html.into(),
        sources: format!("script-src {}; style-src {}", hash(&script), hash(&style)),
    }
});

fn hash(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    format!("'sha256-{}'", base64::engine::general_purpose::STANDARD.encode(digest))
}

/// Returns the page. With a `port` its script may ask other nodes there: a policy cannot name a subnet, and the nodes
/// that it will need may not have booted yet.
pub(super) fn page(port: Option<u16>) -> Page {
    let others = port.map_or(String::new(), |port| format!(" http://*:{port}"));
    let policy = format!(
        "default-src 'none'; {}; connect-src 'self'{others}; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'",
        DOCUMENT.sources
    );
    Page::new("text/html; charset=utf-8", DOCUMENT.html.clone())
        .with("Content-Security-Policy", policy)
        .with("Referrer-Policy", "no-referrer")
}
