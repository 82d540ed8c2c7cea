//! The keys that the user types.

use std::io::{self, Read};
use tokio::sync::mpsc;

/// Capacity of the queue of typed input; further input waits in the terminal.
const PIECES_MAX: usize = 16;
const PIECE_BYTES: usize = 4_096;

/// Reads standard input on a detached thread, so that a blocked read does not delay the command's
/// exit.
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
