//! How a stored file was made, and whether it is current.

use super::state::ResultState;
use serde::{Deserialize, Serialize};

/// A member is `None` if it is unknown, or if the caller may not read the job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Provenance {
    pub path: String,
    pub bytes: u64,
    /// When the file was last written, in RFC 3339.
    pub modified: String,
    pub state: ResultState,
    pub reason: String,
    pub job: Option<String>,
    /// The task's file, row or number.
    pub task: Option<String>,
    pub inputs: Option<Vec<String>>,
    /// The application packages, as `NAME:VERSION`.
    pub versions: Option<Vec<String>>,
    /// What is wrong with the earlier stages.
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
}

impl Provenance {
    /// The labels and texts that describe the file, apart from its size and time.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        const UNKNOWN: &str = "unknown";
        let list = |items: &Option<Vec<String>>| match items.as_deref() {
            None => UNKNOWN.to_owned(),
            Some([]) => "none".to_owned(),
            Some(items) => items.join(", "),
        };

        let mut facts = vec![("state", format!("{} ({})", self.state.word(), self.reason))];
        if let Some(job) = &self.job {
            facts.extend([
                ("job", job.clone()),
                ("task", self.task.as_deref().unwrap_or(UNKNOWN).to_owned()),
                ("inputs", list(&self.inputs)),
                ("applications", list(&self.versions)),
            ]);
        }
        facts
    }
}
