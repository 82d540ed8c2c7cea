//! The form in which a job keeps its description. It lacks `--notify`, the values of variables,
//! standard input and long lists. Only those who may change the job get to see it.
//!
//! This is a stored format: members can be added with a default, but not renamed.

use super::tasks::TaskValues;
use super::{JobDescription, is_default};
use lote_types::model::EnvironmentSetting;
use lote_types::parse::parallel_placeholders::{has_escape, has_placeholder};
use lote_types::spec::StoredDescription;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptDescription {
    pub job: JobDescription,
    #[serde(skip_serializing_if = "is_default")]
    pub has_notification: bool,
    /// The names of the variables that the tasks of a list get with their own values.
    #[serde(skip_serializing_if = "is_default")]
    variable_templates: BTreeSet<String>,
}

impl KeptDescription {
    pub(super) fn new(job: &JobDescription, has_notification: bool) -> KeptDescription {
        let mut job = job.clone();
        job.tasks.take_rows();

        // Those of an array have been rewritten, and need no further filling.
        let variable_templates = match job.tasks.values {
            TaskValues::List(_) => find_templates(&job.tasks.variables),
            TaskValues::One | TaskValues::Numbers(_) | TaskValues::LongList => BTreeSet::new(),
        };
        KeptDescription { job, has_notification, variable_templates }
    }

    /// Returns `None` if the description is too large even without its list.
    pub(super) fn to_stored(&self) -> Option<StoredDescription> {
        let encode =
            |kept: &KeptDescription| StoredDescription::new(serde_json::to_string(kept).ok()?);
        encode(self).or_else(|| {
            let TaskValues::List(_) = self.job.tasks.values else { return None };
            let mut shorter = self.clone();
            shorter.job.tasks.omit_list();
            encode(&shorter)
        })
    }

    /// The submitter wrote the text, so it may be invalid.
    pub fn read(stored: &StoredDescription) -> serde_json::Result<KeptDescription> {
        serde_json::from_str(stored.as_json())
    }

    /// Whether these variables of the job, given as those of its description, would reach each
    /// task as they did. They do not if a template has been filled, or if a value only looks like
    /// one.
    pub fn accepts_variables(&self, variables: &[EnvironmentSetting]) -> bool {
        self.job.tasks.values == TaskValues::One
            || find_templates(variables) == self.variable_templates
    }
}

fn find_templates(variables: &[EnvironmentSetting]) -> BTreeSet<String> {
    let is_template = |variable: &&EnvironmentSetting| {
        has_placeholder(&variable.value) || has_escape(&variable.value)
    };
    variables.iter().filter(is_template).map(|variable| variable.name.clone()).collect()
}
