//! Changes the texts that Slurm's commands keep with a job: `POST` to [`path`], with a [`Label`].

use serde::{Deserialize, Serialize};

/// `job` is the job's id, encoded for a path.
pub fn path(job: &str) -> String {
    format!("/lote/jobs/{job}/label")
}

/// `None` removes the label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Label {
    Comment(Option<String>),
    Account(Option<String>),
    Qos(Option<String>),
}
