//! Writes to all terminals of the machine and to the kernel's log.
//!
//! The terminals are the kernel's consoles, the screen, and the serial port that the firmware names (`choice`). None of
//! them can block PID 1 (`terminal`). The kernel's log keeps the phases for the booted system (`dmesg`), at debug level
//! so that the consoles do not show them twice.

mod choice;
mod firmware_port;
mod terminal;

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};

use self::terminal::{Device, Terminal};
use crate::phase::Report;
use crate::screen::Screen;

/// The kernel's main console: the last `console=` of the kernel command line.
const CONSOLE: &str = "/dev/console";
const KERNEL_LOG: &str = "/dev/kmsg";

/// Most bytes that are kept for terminals whose driver loads later. The phases until then print less than 1 KiB.
const MAX_HISTORY: usize = 16 << 10;

/// How long the terminals may take to send the last lines. At 9600 baud that is 12 lines.
const DRAIN: Duration = Duration::from_secs(1);

/// Makes the main console the standard input, output and error of this process and its children.
pub(crate) fn adopt() -> std::io::Result<()> {
    let console = OpenOptions::new().read(true).write(true).open(CONSOLE)?;
    dup2_stdin(&console)?;
    dup2_stdout(&console)?;
    dup2_stderr(&console)?;
    Ok(())
}

/// Lets the kernel print an error on its consoles. For threads and processes that have no [`Console`].
pub(crate) fn print_through_kernel(text: &str) {
    let log = OpenOptions::new().write(true).open(KERNEL_LOG);
    if log.and_then(|mut log| log.write_all(record(3, text).as_bytes())).is_err() {
        let _ = writeln!(std::io::stderr(), "bootfabric: {text}");
    }
}

/// Formats one line for the kernel's log.
fn record(level: u8, line: &str) -> String {
    /// Longest record that the kernel takes (LOG_LINE_MAX), less our prefix.
    const RECORD: usize = 900;
    format!("<{level}>bootfabric: {}\n", line.get(..line.floor_char_boundary(RECORD)).unwrap_or(line))
}

/// The console of the first stage.
#[derive(Default)]
pub(crate) struct Console {
    screen: Screen,
    terminals: Vec<Terminal>,
    /// The first text that was written, which is replayed to terminals that appear later.
    history: String,
    /// The last text of [`Console::print_again`].
    repeated: String,
    log: Option<File>,
}

impl Console {
    /// Opens the main console, the only terminal that is known before `/sys` is mounted.
    pub(crate) fn open() -> Self {
        let main = Terminal::open(Device { path: CONSOLE.into(), baud: None });
        Self { terminals: vec![main], ..Self::default() }
    }

    /// Opens the terminals that the machine has now. `line` is the kernel command line. A new one gets the text so far.
    pub(crate) fn find_terminals(&mut self, line: &str) {
        self.use_terminals(choice::of_machine(Path::new("/"), line));
    }

    fn use_terminals(&mut self, choice: choice::Choice) {
        // Replace `/dev/console` by the real device, so that it is not opened twice, and can be a shell's controlling terminal.
        if let Some(path) = choice.main
            && let Some(main) =
                self.terminals.iter_mut().find(|terminal| terminal.device.path == Path::new(CONSOLE))
        {
            main.device.path = path;
        }
        for device in choice.devices {
            if self.terminals.iter().all(|terminal| terminal.device.path != device.path) {
                let mut terminal = Terminal::open(device);
                terminal.write(&self.history, false);
                self.terminals.push(terminal);
            }
        }
    }

    /// Opens a second descriptor of each working terminal, for a shell.
    pub(crate) fn open_for_shells(&self) -> Vec<File> {
        self.terminals.iter().filter_map(|terminal| terminal.open_for_shell().ok()).collect()
    }

    /// Opens the kernel's log. If that fails, only the terminals are written to.
    pub(crate) fn open_log(&mut self) {
        // By default the kernel drops more than ten lines in five seconds.
        let _ = std::fs::write("/proc/sys/kernel/printk_devkmsg", "on\n");
        self.log = OpenOptions::new().write(true).open(KERNEL_LOG).ok();
    }

    /// Prints a message.
    pub(crate) fn print(&mut self, text: &str) {
        self.show(text);
        self.log(text);
    }

    /// Prints a message that comes again and again. The kernel's log gets it only when it has changed.
    pub(crate) fn print_again(&mut self, text: &str) {
        self.show(text);
        if self.repeated != text {
            self.log(text);
            text.clone_into(&mut self.repeated);
        }
    }

    fn show(&mut self, text: &str) {
        let lines = self.screen.lines(text);
        self.write(&lines);
    }

    /// Prints the progress of a phase.
    pub(crate) fn report(&mut self, phase: &str, report: &Report<'_>) {
        let lines = self.screen.report(phase, report);
        self.write(&lines);
        match report {
            Report::Started => {}
            Report::Done { took, note } => {
                self.log(&format!("{phase} done in {} ms {note}", took.as_millis()));
            }
            Report::Failed { error, remedy, .. } => self.log(&format!("{phase} failed: {error}; {remedy}")),
        }
    }

    /// Shows progress on a line that the next text overwrites.
    pub(crate) fn progress(&mut self, now: Duration, phase: &str, text: &str) {
        if let Some(line) = self.screen.rewrite(now, phase, text) {
            self.terminals.iter_mut().for_each(|terminal| terminal.write(&line, true));
        }
    }

    /// Writes a message to the kernel's log only.
    pub(crate) fn log(&mut self, text: &str) {
        if let Some(log) = &mut self.log {
            for line in text.lines() {
                let _ = log.write_all(record(7, line).as_bytes());
            }
        }
    }

    /// Writes the text that slow terminals have not taken yet.
    pub(crate) fn flush(&mut self) {
        self.terminals.iter_mut().for_each(Terminal::flush);
    }

    /// Lets the terminals send their last lines before another program or kernel starts.
    pub(crate) fn drain(&mut self) {
        for terminal in &mut self.terminals {
            terminal.drain(Instant::now() + DRAIN);
        }
    }

    fn write(&mut self, text: &str) {
        if self.history.len() + text.len() <= MAX_HISTORY {
            self.history.push_str(text);
        }
        self.terminals.iter_mut().for_each(|terminal| terminal.write(text, false));
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use nix::fcntl::OFlag;
    use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
    use nix::sys::termios::{BaudRate, cfgetospeed, tcgetattr};

    use super::choice::Choice;
    use super::*;

    /// Makes a terminal. Returns the side that its user reads.
    fn pty(baud: Option<u32>) -> (PtyMaster, Device) {
        let user = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY).unwrap();
        grantpt(&user).unwrap();
        unlockpt(&user).unwrap();
        let path = ptsname_r(&user).unwrap().into();
        (user, Device { path, baud })
    }

    fn use_devices(console: &mut Console, devices: &[&Device]) {
        console.use_terminals(Choice { main: None, devices: devices.iter().copied().cloned().collect() });
    }

    fn console(devices: &[&Device]) -> Console {
        let mut console = Console::default();
        use_devices(&mut console, devices);
        console
    }

    fn read_until(user: &mut PtyMaster, end: &str) -> String {
        let mut text = Vec::new();
        while !text.ends_with(end.as_bytes()) {
            let mut buffer = [0; 4096];
            let count = user.read(&mut buffer).unwrap();
            text.extend(&buffer[..count]);
        }
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn each_terminal_shows_each_line_once_even_if_it_appears_late() {
        let (mut screen_user, screen) = pty(None);
        let (mut serial_user, serial) = pty(Some(57600));
        let mut console = console(&[&screen]);
        console.print("one");
        use_devices(&mut console, &[&screen, &serial]);
        use_devices(&mut console, &[&serial, &screen]);
        console.print("two");
        assert_eq!(read_until(&mut screen_user, "two\r\n"), "one\r\ntwo\r\n");
        assert_eq!(read_until(&mut serial_user, "two\r\n"), "one\r\ntwo\r\n");
        assert_eq!(cfgetospeed(&tcgetattr(&serial_user).unwrap()), BaudRate::B57600);
    }

    #[test]
    fn terminals_that_are_dead_missing_or_stuck_do_not_stop_the_others() {
        let (_nobody, stuck) = pty(None);
        let (mut user, screen) = pty(None);
        let dead = Device { path: "/dev/full".into(), baud: None };
        let missing = Device { path: "/dev/no-such-port".into(), baud: None };
        let mut console = console(&[&stuck, &dead, &missing, &screen]);
        // More than the kernel's buffer and our queue hold together.
        for number in 0..500 {
            let line = format!("{number:x>1000}");
            console.print(&line);
            assert_eq!(read_until(&mut user, "\n"), format!("{line}\r\n"));
        }
        console.drain();
        assert_eq!(console.open_for_shells().len(), 2);
    }
}
