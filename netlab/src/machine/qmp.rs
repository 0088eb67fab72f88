//! Runs one command of the QEMU Machine Protocol.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

/// Timeout for an answer: QEMU answers at once, unless this machine is busy.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Maximum number of event messages before the answer.
const MAX_EVENTS: usize = 1000;

/// Connects, runs one command and returns its result.
///
/// # Errors
/// A human-readable message.
pub(super) fn execute(socket: &Path, command: &str, arguments: &Value) -> Result<Value, String> {
    let talk = |stream: UnixStream| {
        stream.set_read_timeout(Some(ANSWER_WAIT))?;
        stream.set_write_timeout(Some(ANSWER_WAIT))?;
        let mut monitor = BufReader::new(stream);
        // The greeting.
        monitor.read_line(&mut String::new())?;
        ask(&mut monitor, "qmp_capabilities", &json!({}))?;
        ask(&mut monitor, command, arguments)
    };
    UnixStream::connect(socket).and_then(talk).map_err(|error| format!("{command} failed: {error}"))
}

/// Sends a command and returns its result; skips events.
fn ask(monitor: &mut BufReader<UnixStream>, command: &str, arguments: &Value) -> io::Result<Value> {
    let request = json!({"execute": command, "arguments": arguments});
    monitor.get_mut().write_all(format!("{request}\n").as_bytes())?;
    for line in monitor.lines().take(MAX_EVENTS) {
        let message: Value = serde_json::from_str(&line?)?;
        if let Some(result) = message.get("return") {
            return Ok(result.clone());
        }
        if let Some(error) = message.get("error") {
            let description = error.get("desc").and_then(Value::as_str).unwrap_or("no reason given");
            return Err(io::Error::other(description));
        }
    }
    Err(io::Error::other("no answer"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    /// Sends a greeting, then replies to each line with the next of `answers`.
    fn served(answers: &'static [&'static str], command: &str) -> Result<Value, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp");
        let listener = UnixListener::bind(&path).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                let mut reader = BufReader::new(stream.try_clone().unwrap());
                stream.write_all(b"{\"QMP\": {}}\n").unwrap();
                for answer in answers {
                    reader.read_line(&mut String::new()).unwrap();
                    stream.write_all(answer.as_bytes()).unwrap();
                }
            });
            execute(&path, command, &json!({}))
        })
    }

    #[test]
    fn events_are_skipped() {
        let result =
            served(&["{\"return\": {}}\n", "{\"event\": \"STOP\"}\n{\"return\": {\"x\": 1}}\n"], "stop");
        assert_eq!(result, Ok(json!({"x": 1})));
    }

    #[test]
    fn refusals_and_silence_are_errors() {
        let result = served(
            &["{\"return\": {}}\n", "{\"error\": {\"class\": \"C\", \"desc\": \"no link x\"}}\n"],
            "l",
        );
        assert!(result.unwrap_err().contains("no link x"));
        assert!(served(&["{\"return\": {}}\n", ""], "quit").unwrap_err().contains("quit"));
        assert!(served(&["garbage\n"], "quit").is_err());
        assert!(execute(Path::new("/nowhere"), "quit", &json!({})).is_err());
    }
}
