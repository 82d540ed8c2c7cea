//! Redraws the whole terminal in place, as `top` does.
//!
//! No mode of the terminal is changed, so nothing has to be restored after a signal, and the last
//! frame stays visible when the command ends.

use crate::Output;
use console::{Term, truncate_str};
use std::io::{self, Write};

const CURSOR_HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";

/// The terminal of standard output.
#[derive(Debug)]
pub struct Screen(Term);

impl Screen {
    /// Scrolls what the terminal shows into its history, so that the frames do not overwrite it.
    pub fn take() -> io::Result<Screen> {
        let screen = Screen(Term::stdout());
        Output::Stdout.write_all("\n".repeat(screen.height()).as_bytes())?;
        Ok(screen)
    }

    /// The number of lines that a frame can have. The cursor takes the terminal's last line.
    pub fn height(&self) -> usize {
        let (lines, _) = self.0.size();
        usize::from(lines).saturating_sub(1)
    }

    /// Replaces the previous frame. Text that does not fit is cut, because wrapping would scroll.
    pub fn draw(&self, text: &str) -> io::Result<()> {
        let (_, columns) = self.0.size();
        Output::Stdout.write_all(render_frame(text, self.height(), columns.into()).as_bytes())
    }
}

fn render_frame(text: &str, height: usize, width: usize) -> String {
    let mut frame = CURSOR_HOME.to_owned();
    for line in text.lines().take(height) {
        frame.push_str(ERASE_LINE);
        frame.push_str(&truncate_str(line, width, "…"));
        frame.push('\n');
    }
    frame + ERASE_BELOW
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_neither_wraps_nor_scrolls() {
        assert_eq!(
            render_frame("four\nseventeen\nhidden", 2, 4),
            "\x1b[H\x1b[2Kfour\n\x1b[2Ksev…\n\x1b[J"
        );
    }
}
