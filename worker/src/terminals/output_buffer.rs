//! Buffers a terminal's recent output, and tracks each viewer's position in it.

use std::collections::{BTreeMap, VecDeque};

/// The maximum number of output bytes to keep.
pub const BUFFER_BYTES_MAX: usize = 256 * 1024;
/// The maximum number of bytes sent to a viewer that asks for the current screen.
const REPLAY_BYTES_MAX: usize = 16 * 1024;

#[derive(Debug)]
struct ViewerPosition {
    sent: u64,
    /// The offset that the viewer has acknowledged. Later bytes may have been lost in transit.
    acknowledged: u64,
}

#[derive(Debug)]
pub struct Screen {
    buffer: VecDeque<u8>,
    /// The total number of bytes written.
    written: u64,
    viewers: BTreeMap<u64, ViewerPosition>,
    last_viewer: u64,
    /// The offset from which a viewer may still connect or resume.
    resume_offset: Option<u64>,
    has_ended: bool,
}

impl Screen {
    pub fn new() -> Screen {
        Screen {
            buffer: VecDeque::new(),
            written: 0,
            viewers: BTreeMap::new(),
            last_viewer: 0,
            resume_offset: Some(0),
            has_ended: false,
        }
    }

    fn first_offset(&self) -> u64 {
        self.written - self.buffer.len() as u64
    }

    /// How many bytes can be written without overwriting output that a viewer still needs.
    pub fn free_capacity(&self) -> usize {
        let unacknowledged =
            self.viewers.values().map(|viewer| viewer.acknowledged).chain(self.resume_offset).min();
        let unacknowledged = unacknowledged.map_or(0, |seen| self.written - seen.min(self.written));
        BUFFER_BYTES_MAX.saturating_sub(usize::try_from(unacknowledged).unwrap_or(BUFFER_BYTES_MAX))
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.buffer.extend(bytes);
        self.written += bytes.len() as u64;
        self.buffer.drain(..self.buffer.len().saturating_sub(BUFFER_BYTES_MAX));
    }

    /// Adds a viewer. Returns its id and the offset at which its output starts.
    pub fn join(&mut self, after: Option<u64>) -> (u64, u64) {
        let from = match after {
            Some(after) => after.clamp(self.first_offset(), self.written),
            None => self.written - self.last_lines_length() as u64,
        };

        self.last_viewer += 1;
        self.viewers.insert(self.last_viewer, ViewerPosition { sent: from, acknowledged: from });
        self.resume_offset = None;
        (self.last_viewer, from)
    }

    /// Returns the length of the last whole lines. Starting mid-line could cut an escape sequence,
    /// which would then show as text.
    fn last_lines_length(&self) -> usize {
        if self.written <= REPLAY_BYTES_MAX as u64 {
            return self.buffer.len();
        }

        let shown = self.buffer.len().min(REPLAY_BYTES_MAX);
        let start = self.buffer.len() - shown;
        let newline = self.buffer.range(start..).position(|byte| *byte == b'\n');
        shown - newline.map_or(0, |newline| newline + 1)
    }

    pub fn leave(&mut self, viewer: u64) {
        let viewer = self.viewers.remove(&viewer);
        if self.is_unattended() {
            self.resume_offset = viewer.map(|viewer| viewer.acknowledged);
        }
    }

    /// Stops keeping output for an absent viewer, so that new output may overwrite the oldest.
    pub fn release(&mut self) {
        self.resume_offset = None;
    }

    pub fn is_unattended(&self) -> bool {
        self.viewers.is_empty()
    }

    /// Returns the viewer's next bytes; empty if it is up to date.
    pub fn take(&mut self, viewer: u64, limit: usize) -> Vec<u8> {
        let first = self.first_offset();
        let Some(viewer) = self.viewers.get_mut(&viewer) else { return Vec::new() };

        let start = viewer.sent.saturating_sub(first);
        let start = usize::try_from(start).unwrap_or(usize::MAX).min(self.buffer.len());
        let bytes: Vec<u8> = self.buffer.range(start..).take(limit).copied().collect();
        viewer.sent += bytes.len() as u64;
        bytes
    }

    /// Records that the viewer has displayed `seen` bytes.
    pub fn acknowledge(&mut self, viewer: u64, seen: u64) {
        if let Some(viewer) = self.viewers.get_mut(&viewer) {
            viewer.acknowledged = seen.clamp(viewer.acknowledged, viewer.sent);
        }
    }

    /// Marks the end of the terminal's output.
    pub fn end(&mut self) {
        self.has_ended = true;
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_kept_until_it_was_seen_or_no_viewer_is_expected() {
        let mut screen = Screen::new();
        screen.write(&vec![b'a'; BUFFER_BYTES_MAX - 2]);
        assert_eq!(screen.free_capacity(), 2, "the first viewer may still come");
        screen.write(b"bc");
        let (slow, from) = screen.join(Some(0));
        assert_eq!(
            (from, screen.take(slow, BUFFER_BYTES_MAX).len(), screen.free_capacity()),
            (0, BUFFER_BYTES_MAX, 0)
        );
        screen.acknowledge(slow, 3);
        assert_eq!((screen.free_capacity(), screen.take(slow, 1)), (3, vec![]));
        screen.write(b"def");
        screen.leave(slow);
        assert_eq!(screen.free_capacity(), 0, "what was on its way is lost");
        let (back, from) = screen.join(Some(3));
        assert_eq!((from, screen.take(back, BUFFER_BYTES_MAX).len()), (3, BUFFER_BYTES_MAX));
        screen.acknowledge(back, u64::MAX);
        screen.leave(back);
        assert_eq!(screen.free_capacity(), BUFFER_BYTES_MAX);
        screen.write(b"g");
        screen.release();
        assert_eq!(screen.free_capacity(), BUFFER_BYTES_MAX);
        screen.write(b"h");
        assert_eq!(screen.join(Some(0)).1, 5, "the first are forgotten");
        assert_eq!(
            screen.join(Some(u64::MAX)).1,
            BUFFER_BYTES_MAX as u64 + 5,
            "more than there is"
        );
    }

    #[test]
    fn a_new_viewer_sees_whole_lines() {
        let mut screen = Screen::new();
        screen.write(b"one\ntwo");
        let (viewer, from) = screen.join(None);
        assert_eq!((from, screen.take(viewer, 99)), (0, b"one\ntwo".to_vec()));
        screen.leave(viewer);
        screen.write(&vec![b'x'; REPLAY_BYTES_MAX - 4]);
        screen.write(b"\n$ ");
        let (viewer, _) = screen.join(None);
        assert_eq!(screen.take(viewer, 99), b"$ ");
        assert!(!screen.is_unattended() && !screen.has_ended());
    }
}
