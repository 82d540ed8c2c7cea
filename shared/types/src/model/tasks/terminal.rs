//! The terminal that a task has in place of its output files.

use crate::model::extra_properties::ExtraProperties;
use serde::{Deserialize, Serialize};

/// How many characters a terminal shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// The property [`Terminal::MEMBER`] of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terminal {
    #[serde(flatten)]
    pub size: TerminalSize,
    /// The value of `TERM`; empty means [`Terminal::TERM_USUAL`].
    #[serde(default)]
    pub term: String,
}

impl Terminal {
    pub const MEMBER: &str = "terminal";
    /// The maximum number of rows, and of columns.
    pub const SIDE_MAX: u16 = 10_000;
    pub const TERM_USUAL: &str = "xterm-256color";

    pub fn of(properties: &ExtraProperties) -> Option<Terminal> {
        properties.get(Terminal::MEMBER)
    }
}
