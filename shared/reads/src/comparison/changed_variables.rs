//! The rule by which a changed variable makes a task run again, for every kind of stage.

use super::Change;
use super::code::{Question, Suspects};
use crate::variables;
use lote_types::model::files::result_stamp::Digest;
use std::collections::{BTreeMap, BTreeSet};

/// The variables that differ between a task's run and today.
#[derive(Default)]
pub struct ChangedVariables {
    /// One that counts whatever the task's code says.
    pub certain: Option<String>,
    /// Whether `PATH` differs, which counts only if it finds other programs.
    pub has_other_path: bool,
    /// Those that count if the code names them.
    pub suspects: Suspects,
}

impl ChangedVariables {
    /// The maps have the digests of the values. `knows_code` is false for a task that was not
    /// observed.
    pub fn between(
        earlier: &BTreeMap<String, Digest>,
        today: &BTreeMap<String, Digest>,
        ignored: &BTreeSet<String>,
        knows_code: bool,
    ) -> ChangedVariables {
        let names: BTreeSet<&String> = earlier.keys().chain(today.keys()).collect();
        let differing = names.into_iter().filter(|name| {
            earlier.get(*name) != today.get(*name)
                && variables::may_count(name)
                && !ignored.contains(*name)
        });

        let mut changed = ChangedVariables::default();
        for name in differing {
            let variable = Change::of_variable(name);
            if name == "PATH" {
                changed.has_other_path = true;
            } else if variables::always_counts(name)
                || !(knows_code || variables::may_describe_terminal(name))
            {
                changed.certain.get_or_insert_with(|| name.clone());
            } else if variables::counts_only_in_own_code(name) {
                changed.suspects.add(Question::UserVariable, name, variable);
            } else {
                changed.suspects.add(Question::Variable, variables::word(name), variable.clone());
                if let Some(word) = variables::first_word(name) {
                    changed.suspects.add(Question::FirstWord, word, variable);
                }
            }
        }
        changed
    }
}
