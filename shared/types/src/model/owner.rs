//! The person who owns a job, a schedule or a container.

use crate::spec::is_default;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A user name together with a user id.
///
/// Older releases stored only the name. So a name alone stands for the first user id that signed in
/// under it, which the cluster records, and only later users of that name carry their id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Owner {
    pub name: String,
    /// The user id; `None` for the first user who signed in under this name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub later_id: Option<u32>,
}

impl Owner {
    /// The first user of this name.
    pub fn named(name: impl Into<String>) -> Owner {
        Owner { name: name.into(), later_id: None }
    }

    /// Hexadecimal digits that stand for this owner in the names of files and policies.
    pub fn tag(&self) -> String {
        let text = format!("{} {}", self.later_id.unwrap_or(0), self.name);
        blake3::hash(text.as_bytes()).to_hex().chars().take(24).collect()
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
