//! The label by which terminals and the console call a job: `@3 align`.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A job's number and name. It displays as `@3 align`, or as `@3` if the job has no name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobLabel {
    pub number: u32,
    pub name: Option<String>,
}

impl JobLabel {
    /// The number of random hexadecimal digits at the end of a generated id.
    pub const RANDOM_DIGITS: usize = 8;

    /// `name` is the job's name, or its id if it has none. A generated id such as `job-9fe937c9`
    /// tells the reader nothing, so it is left out.
    pub fn new(number: u32, name: &str) -> JobLabel {
        let is_generated = JobLabel::generated_stem(name) == Some("job");
        JobLabel { number, name: (!is_generated).then(|| name.to_owned()) }
    }

    /// The part before the random digits, if `id` has the form of the ids that `lote submit`
    /// generates: `align` for `align-9fe937c9`.
    pub fn generated_stem(id: &str) -> Option<&str> {
        let (stem, digits) = id.rsplit_once('-')?;
        let are_random = digits.len() == JobLabel::RANDOM_DIGITS
            && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        are_random.then_some(stem)
    }

    /// The argument that selects the job in any command: `@3`.
    pub fn argument(&self) -> String {
        format!("@{}", self.number)
    }
}

impl fmt::Display for JobLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "@{} {name}", self.number),
            None => write!(f, "@{}", self.number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_leaves_out_only_a_generated_id() {
        for (name, label) in [
            ("align", "@3 align"),
            ("job-9fe937c9", "@3"),
            ("job-one", "@3 job-one"),
            ("run-20261230", "@3 run-20261230"),
        ] {
            assert_eq!(JobLabel::new(3, name).to_string(), label);
        }
    }
}
