//! The keys that the user types.

use std::io::{self, Read};
use tokio::sync::mpsc;

/// Capacity of the queue of typed input; further input waits in the terminal.
const PIECES_MAX: usize = 16;
const PIECE_BYTES: usize = 4_096;

/// Reads standard input on a detached thread, so that a blocked read does not delay the command's
/// exit.
pub fn spawn_stdin_reader() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(PIECES_MAX);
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
    receiver
}

/// Detects the escape sequence `~.` at the start of a line, as in `ssh`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EscapeDetector {
    #[default]
    LineStart,
    AfterTilde,
    MidLine,
}

impl EscapeDetector {
    pub fn detect(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|byte| {
            let previous = *self;
            *self = match (previous, byte) {
                (_, b'\r' | b'\n') => EscapeDetector::LineStart,
                (EscapeDetector::LineStart, b'~') => EscapeDetector::AfterTilde,
                _ => EscapeDetector::MidLine,
            };
            previous == EscapeDetector::AfterTilde && *byte == b'.'
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_that_begins_with_it_leaves() {
        let leaves = |pieces: &[&str]| {
            let mut escape = EscapeDetector::default();
            pieces.iter().any(|piece| escape.detect(piece.as_bytes()))
        };
        assert!(leaves(&["~."]) && leaves(&["ls\r", "~", "."]) && leaves(&["~~\r~."]));
        assert!(!leaves(&["ls ~.", "x~.", "~x.", "~\r."]));
    }
}
