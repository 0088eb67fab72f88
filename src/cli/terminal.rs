//! Modes of the terminal on standard input.

use nix::sys::termios::{LocalFlags, SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

/// Ctrl-], which leaves a console.
pub(super) const LEAVE: u8 = 0x1d;

/// Keeps the terminal in another mode until dropped.
pub(super) struct Mode(Termios);

impl Mode {
    /// Passes on every key at once, and unchanged.
    pub(super) fn raw() -> anyhow::Result<Self> {
        Self::enter(cfmakeraw)
    }

    /// Turns off the echo, except for the newline, as for a password.
    pub(super) fn hidden() -> anyhow::Result<Self> {
        Self::enter(|mode| {
            mode.local_flags.remove(LocalFlags::ECHO);
            mode.local_flags.insert(LocalFlags::ECHONL);
        })
    }

    fn enter(change: fn(&mut Termios)) -> anyhow::Result<Self> {
        let before = tcgetattr(std::io::stdin())?;
        let mut changed = before.clone();
        change(&mut changed);
        tcsetattr(std::io::stdin(), SetArg::TCSANOW, &changed)?;
        Ok(Self(before))
    }
}

impl Drop for Mode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0);
    }
}
