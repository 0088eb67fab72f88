//! Collects metrics of other local programs for `/metrics`: a `node_exporter`, and files that scripts write.
//!
//! Hardware that only a vendor's tool can query therefore needs no second monitoring system.

mod text;

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use machine::http::Get;
use machine::system::read_distribution;
use tokio::net::TcpStream;

use crate::own::system::METRICS;
use crate::subjects::{ActiveSettings, Shared};

/// Where `node_exporter` answers by default.
const NODE_EXPORTER: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 9100);
/// Timeout for scraping it.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longest text of one source (bytes).
const MAX_TEXT: u64 = 8 << 20;
/// How the names of the node's own metrics begin. No other source may use them.
const OWN_PREFIX: &str = "bootfabric_";
const MALFORMED: &str = "bootfabric_metrics_file_malformed";

/// Whether a user id is that of a service: of a system user, of systemd's `DynamicUser=`, or `nobody`.
fn is_service(uid: u64) -> bool {
    matches!(uid, 0..1000 | 61_184..=65_519 | 65_534)
}

/// Whether `settings` enable the unit of `node_exporter` on this machine. Blocks.
fn is_enabled(settings: &ActiveSettings) -> bool {
    let os = read_distribution(Path::new("/")).unwrap_or_default();
    settings.configuration.enables_node_exporter(settings.own_name.as_deref(), &os)
}

/// Scrapes `node_exporter` if `settings` enable it, and only service accounts listen on its port.
/// Any user could bind that port.
async fn scrape_service(settings: Option<Shared<ActiveSettings>>) -> Option<String> {
    let settings = settings?;
    if !tokio::task::spawn_blocking(move || is_enabled(&settings)).await.ok()? {
        return None;
    }
    let stream = TcpStream::connect(NODE_EXPORTER).await.ok()?;
    let users = tokio::task::spawn_blocking(|| pxe::bind::listening_users(NODE_EXPORTER.1)).await.ok()?;
    if let Some(uid) = users.iter().find(|uid| !is_service(**uid)) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!("/metrics leaves out what the user {uid} serves on port 9100: run node_exporter as a system user");
        });
        return None;
    }
    if users.is_empty() {
        return None;
    }
    scrape(stream).await.ok()?
}

/// Returns the metrics in files, and those of `node_exporter` if `settings` enable it.
///
/// An operator's computer passes no `settings`: its owner may have bound an exporter to loopback to keep it private.
pub(crate) async fn collect(state: &Path, settings: Option<Shared<ActiveSettings>>) -> String {
    let scraped = tokio::time::timeout(TIMEOUT, scrape_service(settings)).await.ok().flatten();
    let directory = state.join(METRICS);
    let join = move || {
        let scraped = scraped.map(|text| ("node_exporter".to_owned(), Some(text)));
        let sources = scraped.into_iter().chain(read(&directory).unwrap_or_default());
        let mut all = String::new();
        let mut skipped = String::new();
        for (name, text) in sources {
            // One malformed line would make Prometheus reject the whole response.
            match text.and_then(|text| text::clean(&text)) {
                Some(cleaned) => all.push_str(&text::without_prefix(&cleaned, OWN_PREFIX)),
                None => skipped.push_str(&malformed(&name)),
            }
        }
        text::without_repeats(&(all + &skipped))
    };
    tokio::task::spawn_blocking(join).await.unwrap_or_default()
}

/// Returns the sample that stands for a source that is skipped.
fn malformed(name: &str) -> String {
    let name = name.replace(|c: char| c.is_control() || c == '\\' || c == '"', "_");
    format!(
        "# HELP {MALFORMED} 1 for each source of other metrics that is skipped.\n# TYPE {MALFORMED} gauge\n\
         {MALFORMED}{{file=\"{name}\"}} 1\n"
    )
}

async fn scrape(exporter: TcpStream) -> anyhow::Result<Option<String>> {
    let text = Get::new("localhost", "/metrics", MAX_TEXT).send(exporter).await?;
    // A number that is cut short would still be a valid sample.
    Ok(text.filter(|text| text.ends_with('\n')))
}

/// Returns the name and content of each `.prom` file. A file that is too large or not UTF-8 has no content.
fn read(directory: &Path) -> io::Result<Vec<(String, Option<String>)>> {
    let mut paths: Vec<_> =
        std::fs::read_dir(directory)?.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "prom"));
    paths.sort();
    let fits = |path: &std::path::PathBuf| {
        std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() <= MAX_TEXT)
    };
    let name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
    let text = |path| if fits(path) { std::fs::read_to_string(path).ok() } else { None };
    Ok(paths.iter().filter_map(|path| Some((name(path)?, text(path)))).collect())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn an_answer_that_ends_inside_a_line_is_left_out() {
        for (body, expected) in [("a 1234\n", Some("a 1234\n")), ("a 12", None)] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            std::thread::spawn(move || {
                let mut stream = listener.accept()?.0;
                write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}")?;
                stream.shutdown(std::net::Shutdown::Write)?;
                io::copy(&mut stream, &mut io::sink())
            });
            assert_eq!(
                scrape(TcpStream::connect(address).await.unwrap()).await.unwrap().as_deref(),
                expected
            );
        }
    }

    #[tokio::test]
    async fn files_of_scripts_are_appended_in_order() {
        let state = tempfile::tempdir().unwrap();
        assert_eq!(read(state.path()).unwrap(), []);
        let directory = state.path().join(METRICS);
        std::fs::create_dir(&directory).unwrap();
        for (name, text) in
            [("b.prom", "b 1"), ("a.prom", "a 1"), ("c.prom.new", "half"), ("a2.prom", "tool: not found")]
        {
            std::fs::write(directory.join(name), text).unwrap();
        }
        let all = collect(state.path(), None).await;
        assert!(all.starts_with("a 1\nb 1\n# HELP bootfabric_metrics_file_malformed "), "{all}");
        assert!(all.ends_with("gauge\nbootfabric_metrics_file_malformed{file=\"a2.prom\"} 1\n"), "{all}");
    }

    #[test]
    fn quoted_names_get_the_spelling_of_older_scrapers() {
        let text = "# TYPE \"gpu.temp\" GAUGE\n{\"gpu.temp\", \"1 slot\"=\"a\"} 5\n{x=\"y\",\"é\"} 1\n";
        assert_eq!(
            text::clean(text).unwrap(),
            "# TYPE gpu_temp gauge\ngpu_temp{__slot=\"a\"} 5\n_{x=\"y\"} 1\n"
        );
        for malformed in ["{x=\"y\"} 1", "a{\"b\"} 1", "{\"a\",\"b\"} 1", "{\"\"} 1", "\"a\" 1"] {
            assert_eq!(text::clean(malformed), None, "{malformed}");
        }
    }
}
