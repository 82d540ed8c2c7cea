//! The terminal that this command was started in.

use anyhow::Context;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, Read};
use tokio::sync::mpsc;

/// Capacity of the queue of typed input; further input waits in the terminal.
const PIECES_MAX: usize = 16;
const PIECE_BYTES: usize = 4_096;

/// The size and type of the local terminal.
#[derive(Debug)]
pub struct Here {
    pub rows: u16,
    pub columns: u16,
    pub term: String,
}

impl Here {
    pub fn look() -> anyhow::Result<Here> {
        let size = tcgetwinsize(io::stdin()).context("this needs a terminal; `lote run` does without")?;
        // Use a default for a size of 0, which some terminals without a window report.
        let side = |side: u16, usual: u16| if side == 0 { usual } else { side };
        Ok(Here {
            rows: side(size.ws_row, 24),
            columns: side(size.ws_col, 80),
            term: std::env::var("TERM").unwrap_or_default(),
        })
    }
}

/// Keeps the terminal in raw mode until dropped.
#[derive(Debug)]
pub struct Raw(Termios);

impl Raw {
    pub fn enter() -> anyhow::Result<Raw> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Raw(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Reads standard input on a detached thread, so that a blocked read does not delay the command's exit.
pub fn typed() -> mpsc::Receiver<Vec<u8>> {
    let (sender, typed) = mpsc::channel(PIECES_MAX);
    let read = move || {
        let mut piece = [0; PIECE_BYTES];
        while let Ok(length) = io::stdin().read(&mut piece) {
            if length == 0 || sender.blocking_send(piece[..length].to_vec()).is_err() {
                return;
            }
        }
    };
    // If the thread cannot start, the receiver sees a closed standard input.
    let _ = std::thread::Builder::new().name("typed".to_owned()).spawn(read);
    typed
}

/// Detects the escape sequence `~.` at the start of a line, as in `ssh`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Escape {
    #[default]
    Begin,
    Tilde,
    Line,
}

impl Escape {
    pub fn is_in(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|byte| {
            let was = *self;
            *self = match (was, byte) {
                (_, b'\r' | b'\n') => Escape::Begin,
                (Escape::Begin, b'~') => Escape::Tilde,
                _ => Escape::Line,
            };
            was == Escape::Tilde && *byte == b'.'
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_that_begins_with_it_leaves() {
        let leaves = |pieces: &[&str]| {
            let mut escape = Escape::default();
            pieces.iter().any(|piece| escape.is_in(piece.as_bytes()))
        };
        assert!(leaves(&["~."]) && leaves(&["ls\r", "~", "."]) && leaves(&["~~\r~."]));
        assert!(!leaves(&["ls ~.", "x~.", "~x.", "~\r."]));
    }
}
