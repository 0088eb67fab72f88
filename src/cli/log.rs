//! The form of log lines: for a terminal, for a file, or for systemd's journal.

use std::fmt;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;

use tracing::{Event, Level};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::{Layer, Registry};

/// Returns the layer that writes the log to standard error. With `modules`, each line names its module, for developers.
pub(super) fn layer(modules: bool) -> Box<dyn Layer<Registry> + Send + Sync> {
    let colours =
        std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let layer =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(colours).with_target(modules);
    match (modules, is_journal()) {
        (true, true) => layer.without_time().boxed(),
        (true, false) => layer.boxed(),
        (false, is_journal) => layer
            .event_format(OperatorFormat { has_time: !is_journal && !std::io::stderr().is_terminal() })
            .boxed(),
    }
}

/// The log format for operators: lines begin with `Warning: ` or `Error: `, like the messages of commands.
struct OperatorFormat {
    has_time: bool,
}

impl<N: for<'a> FormatFields<'a> + 'static> FormatEvent<Registry, N> for OperatorFormat {
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if self.has_time {
            SystemTime.format_time(&mut writer)?;
            writer.write_str("  ")?;
        }
        match *event.metadata().level() {
            Level::ERROR => writer.write_str("Error: ")?,
            Level::WARN => writer.write_str("Warning: ")?,
            _ => {}
        }
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}

/// Prints a line about something that happened `seconds` after the node's start.
pub(super) fn print_event(seconds: u64, line: &str) {
    let line = if is_journal() { format!("{line}\n") } else { format!("{seconds:>6} s  {line}\n") };
    // A closed terminal does not stop the node.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Whether standard error is the journal, which records the time itself (systemd.exec(5), `$JOURNAL_STREAM`).
pub(super) fn is_journal() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| {
        rustix::fs::fstat(std::io::stderr().as_fd())
            .is_ok_and(|file| stream == format!("{}:{}", file.st_dev, file.st_ino))
    })
}
