//! The terminal that this command was started in.

use anyhow::Context;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io;

/// The size and type of the local terminal.
#[derive(Debug)]
pub struct LocalTerminal {
    pub rows: u16,
    pub columns: u16,
    pub term: String,
}

impl LocalTerminal {
    pub fn look() -> anyhow::Result<LocalTerminal> {
        let size = tcgetwinsize(io::stdin()).ok().context(
            "this command needs a terminal, but its standard input is not one; use `lote run` to \
             run a command without a terminal",
        )?;
        // Use a default for a size of 0, which some terminals without a window report.
        let or_default = |value: u16, default: u16| if value == 0 { default } else { value };
        Ok(LocalTerminal {
            rows: or_default(size.ws_row, 24),
            columns: or_default(size.ws_col, 80),
            term: std::env::var("TERM").unwrap_or_default(),
        })
    }
}

/// Keeps the terminal in raw mode until dropped.
#[derive(Debug)]
pub struct RawMode(Termios);

impl RawMode {
    pub fn enter() -> anyhow::Result<RawMode> {
        let original = tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(RawMode(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
