//! Collects metrics of other local programs for `/metrics`: a `node_exporter`, and files that scripts write.
//!
//! Hardware that only a vendor's tool can query therefore needs no second monitoring system.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Where `node_exporter` answers by default.
const NODE_EXPORTER: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 9100);
/// Timeout for scraping it.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longest text of one source (bytes).
const MAX_TEXT: u64 = 8 << 20;
/// Directory in the node's state directory for files that end in `.prom`.
pub(super) const FILES: &str = "metrics";

/// Returns the metrics of `node_exporter`, if there is one, and those in files.
pub(super) async fn collect(state: &Path) -> String {
    let mut all = tokio::time::timeout(TIMEOUT, scrape()).await.ok().and_then(Result::ok).unwrap_or_default();
    let directory = state.join(FILES);
    let files = tokio::task::spawn_blocking(move || read(&directory)).await;
    for (name, text) in files.ok().and_then(Result::ok).unwrap_or_default() {
        if !all.is_empty() && !all.ends_with('\n') {
            all.push('\n');
        }
        // One malformed line would make Prometheus reject the whole response.
        if text.lines().all(is_sample) {
            all.push_str(&text);
        } else {
            let name = name.replace(['\\', '"'], "_");
            all.push_str(&format!("bootfabric_metrics_file_malformed{{file=\"{name}\"}} 1\n"));
        }
    }
    all
}

/// Whether this may be a line of Prometheus' text format: a comment, or a name, labels, a number and perhaps a time.
fn is_sample(line: &str) -> bool {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return true;
    }
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let rest = line.trim_start_matches(is_name);
    let labels = rest.trim_start();
    let values = match labels.strip_prefix('{') {
        Some(labels) => labels.rsplit_once('}').map(|(_, values)| values),
        None => Some(rest).filter(|rest| rest.starts_with(char::is_whitespace)),
    };
    let has_name = rest.len() < line.len() && !line.starts_with(|c: char| c.is_ascii_digit());
    let mut words = values.unwrap_or_default().split_whitespace();
    let has_number = words.next().is_some_and(|word| word.parse::<f64>().is_ok());
    has_name
        && has_number
        && words.next().is_none_or(|time| time.parse::<i64>().is_ok())
        && words.next().is_none()
}

async fn scrape() -> io::Result<String> {
    let mut stream = TcpStream::connect(NODE_EXPORTER).await?;
    // HTTP/1.0 rules out chunked encoding.
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
    let mut answer = Vec::new();
    stream.take(MAX_TEXT).read_to_end(&mut answer).await?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::InvalidData)?;
    let is_ok = head.split(' ').nth(1) == Some("200");
    Ok(if is_ok { body.to_owned() } else { String::new() })
}

/// Returns the name and content of each `.prom` file.
fn read(directory: &Path) -> io::Result<Vec<(String, String)>> {
    let mut paths: Vec<_> =
        std::fs::read_dir(directory)?.filter_map(|entry| Some(entry.ok()?.path())).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "prom"));
    paths.sort();
    let fits = |path: &std::path::PathBuf| {
        std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() <= MAX_TEXT)
    };
    let name = |path: &Path| path.file_name().map(|name| name.to_string_lossy().into_owned());
    let files = paths.iter().filter(|path| fits(path));
    Ok(files.filter_map(|path| Some((name(path)?, std::fs::read_to_string(path).ok()?))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_of_scripts_are_appended_in_order() {
        let state = tempfile::tempdir().unwrap();
        assert_eq!(read(state.path()).unwrap(), []);
        let directory = state.path().join(FILES);
        std::fs::create_dir(&directory).unwrap();
        for (name, text) in
            [("b.prom", "b 1"), ("a.prom", "a 1"), ("c.prom.new", "half"), ("a2.prom", "tool: not found")]
        {
            std::fs::write(directory.join(name), text).unwrap();
        }
        let all = collect(state.path()).await;
        assert!(all.ends_with("a 1\nbootfabric_metrics_file_malformed{file=\"a2.prom\"} 1\nb 1"), "{all}");
    }

    #[test]
    fn lines_of_the_text_format_are_distinguished_from_others() {
        for line in [
            "",
            "# HELP a b",
            "a 1",
            "a:b{c=\"} d\",e=\"f\"} -1.5e3 1395066363000",
            "a{} NaN",
            "  x +Inf",
            "a {b=\"c\"} 1",
        ] {
            assert!(is_sample(line), "{line}");
        }
        for line in ["a", "a b", "1a 1", "{a=\"b\"} 1", "tool: not found", "a{b=\"c\" 1", "a 1 2 3", "a 1 b"]
        {
            assert!(!is_sample(line), "{line}");
        }
    }
}
