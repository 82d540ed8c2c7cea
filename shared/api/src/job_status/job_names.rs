//! Finds jobs by the words that users type: an id, a name, or a part of either.

use crate::job_status::job_views::JobView;
use lote_types::model::JobLabel;
use serde::{Deserialize, Serialize};

/// The jobs that a word may stand for.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobMatches<J = JobView> {
    /// The job whose id is the word. It may belong to any user.
    pub by_id: Option<J>,
    /// If no job has that id, some of the caller's own jobs with that name, the newest first.
    pub by_name: Vec<J>,
    /// Whether more of the caller's jobs have the name.
    pub has_more: bool,
}

/// Whether a job's name or id contains `text`, ignoring case. A short text could occur in the
/// random digits of a generated id by chance, so those digits match only a longer one.
pub fn name_contains(id: &str, name: Option<&str>, text: &str) -> bool {
    let text = text.to_lowercase();
    let contains = |candidate: &str| candidate.to_lowercase().contains(&text);
    let may_match_by_chance =
        JobLabel::generated_stem(id).is_some() && text.len() < JobLabel::RANDOM_DIGITS;

    name.is_some_and(contains) || (!may_match_by_chance && contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_digits_do_not_match_by_chance() {
        for (id, name, text, is_match) in [
            ("align-12add456", Some("Align"), "LIG", true),
            ("align-12add456", Some("align"), "add", false),
            ("align-12add456", Some("align"), "12add456", true),
            ("job-12add456", None, "job", false),
            ("add-up", Some("sums"), "add", true),
        ] {
            assert_eq!(name_contains(id, name, text), is_match, "{text} in {id}");
        }
    }
}
