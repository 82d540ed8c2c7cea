//! Buffers a terminal's recent output, and tracks each viewer's position in it.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of output bytes to keep.
pub const KEPT_MAX: usize = 256 * 1024;
/// The maximum number of bytes sent to a viewer that asks for the current screen.
const SHOWN_MAX: usize = 16 * 1024;

#[derive(Debug)]
struct Viewer {
    taken: u64,
    /// The offset that the viewer has acknowledged. Later bytes may have been lost in transit.
    seen: u64,
}

#[derive(Debug)]
pub struct Screen {
    kept: VecDeque<u8>,
    /// The total number of bytes written.
    written: u64,
    viewers: BTreeMap<u64, Viewer>,
    last_viewer: u64,
    /// The offset from which a viewer may still connect or resume.
    expected: Option<u64>,
    is_over: bool,
}

impl Screen {
    pub fn new() -> Screen {
        Screen {
            kept: VecDeque::new(),
            written: 0,
            viewers: BTreeMap::new(),
            last_viewer: 0,
            expected: Some(0),
            is_over: false,
        }
    }

    fn first(&self) -> u64 {
        self.written - self.kept.len() as u64
    }

    /// How many bytes can be written without overwriting output that a viewer still needs.
    pub fn room(&self) -> usize {
        let unseen = self.viewers.values().map(|viewer| viewer.seen).chain(self.expected).min();
        let unseen = unseen.map_or(0, |seen| self.written - seen.min(self.written));
        KEPT_MAX.saturating_sub(usize::try_from(unseen).unwrap_or(KEPT_MAX))
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.kept.extend(bytes);
        self.written += bytes.len() as u64;
        self.kept.drain(..self.kept.len().saturating_sub(KEPT_MAX));
    }

    /// Adds a viewer. Returns its id and the offset at which its output starts.
    pub fn join(&mut self, after: Option<u64>) -> (u64, u64) {
        let from = match after {
            Some(after) => after.clamp(self.first(), self.written),
            None => self.written - self.last_lines() as u64,
        };

        self.last_viewer += 1;
        self.viewers.insert(self.last_viewer, Viewer { taken: from, seen: from });
        self.expected = None;
        (self.last_viewer, from)
    }

    /// Returns the length of the last whole lines. Starting mid-line could cut an escape sequence,
    /// which would then show as text.
    fn last_lines(&self) -> usize {
        if self.written <= SHOWN_MAX as u64 {
            return self.kept.len();
        }

        let shown = self.kept.len().min(SHOWN_MAX);
        let begin = self.kept.len() - shown;
        let line = self.kept.range(begin..).position(|byte| *byte == b'\n');
        shown - line.map_or(0, |line| line + 1)
    }

    pub fn leave(&mut self, viewer: u64) {
        let viewer = self.viewers.remove(&viewer);
        if self.is_alone() {
            self.expected = viewer.map(|viewer| viewer.seen);
        }
    }

    /// Stops keeping output for an absent viewer, so that new output may overwrite the oldest.
    pub fn release(&mut self) {
        self.expected = None;
    }

    pub fn is_alone(&self) -> bool {
        self.viewers.is_empty()
    }

    /// Returns the viewer's next bytes; empty if it is up to date.
    pub fn take(&mut self, viewer: u64, most: usize) -> Vec<u8> {
        let first = self.first();
        let Some(viewer) = self.viewers.get_mut(&viewer) else { return Vec::new() };

        let begin = viewer.taken.saturating_sub(first);
        let begin = usize::try_from(begin).unwrap_or(usize::MAX).min(self.kept.len());
        let bytes: Vec<u8> = self.kept.range(begin..).take(most).copied().collect();
        viewer.taken += bytes.len() as u64;
        bytes
    }

    /// Records that the viewer has displayed `seen` bytes.
    pub fn see(&mut self, viewer: u64, seen: u64) {
        if let Some(viewer) = self.viewers.get_mut(&viewer) {
            viewer.seen = seen.clamp(viewer.seen, viewer.taken);
        }
    }

    /// Marks the end of the terminal's output.
    pub fn end(&mut self) {
        self.is_over = true;
    }

    pub fn is_over(&self) -> bool {
        self.is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_kept_until_it_was_seen_or_no_viewer_is_expected() {
        let mut screen = Screen::new();
        screen.write(&vec![b'a'; KEPT_MAX - 2]);
        assert_eq!(screen.room(), 2, "the first viewer may still come");
        screen.write(b"bc");
        let (slow, from) = screen.join(Some(0));
        assert_eq!((from, screen.take(slow, KEPT_MAX).len(), screen.room()), (0, KEPT_MAX, 0));
        screen.see(slow, 3);
        assert_eq!((screen.room(), screen.take(slow, 1)), (3, vec![]));
        screen.write(b"def");
        screen.leave(slow);
        assert_eq!(screen.room(), 0, "what was on its way is lost");
        let (back, from) = screen.join(Some(3));
        assert_eq!((from, screen.take(back, KEPT_MAX).len()), (3, KEPT_MAX));
        screen.see(back, u64::MAX);
        screen.leave(back);
        assert_eq!(screen.room(), KEPT_MAX);
        screen.write(b"g");
        screen.release();
        assert_eq!(screen.room(), KEPT_MAX);
        screen.write(b"h");
        assert_eq!(screen.join(Some(0)).1, 5, "the first are forgotten");
        assert_eq!(screen.join(Some(u64::MAX)).1, KEPT_MAX as u64 + 5, "more than there is");
    }

    #[test]
    fn a_new_viewer_sees_whole_lines() {
        let mut screen = Screen::new();
        screen.write(b"one\ntwo");
        let (viewer, from) = screen.join(None);
        assert_eq!((from, screen.take(viewer, 99)), (0, b"one\ntwo".to_vec()));
        screen.leave(viewer);
        screen.write(&vec![b'x'; SHOWN_MAX - 4]);
        screen.write(b"\n$ ");
        let (viewer, _) = screen.join(None);
        assert_eq!(screen.take(viewer, 99), b"$ ");
        assert!(!screen.is_alone() && !screen.is_over());
    }
}
