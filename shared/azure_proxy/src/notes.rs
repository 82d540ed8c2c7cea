//! The proxy's messages for its user, each of which is shown once.

use parking_lot::Mutex;
use std::collections::BTreeSet;

const NOTES_MAX: usize = 1_000;

pub(crate) struct Notes {
    show: fn(&str),
    shown_causes: Mutex<BTreeSet<String>>,
}

impl Notes {
    pub fn new(show: fn(&str)) -> Notes {
        Notes { show, shown_causes: Mutex::default() }
    }

    /// Shows `text`, unless an earlier note had the same cause.
    pub fn show_once(&self, cause: &str, text: &str) {
        let mut shown = self.shown_causes.lock();
        if shown.len() < NOTES_MAX && shown.insert(cause.to_owned()) {
            (self.show)(text);
        }
    }
}
