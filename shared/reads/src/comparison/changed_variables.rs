//! The rule by which a changed variable makes a task run again, for every kind of stage.

use super::Change;
use super::code::{Question, Suspects};
use crate::variables;
use crate::words::{self, Edges};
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
    suspect_names: Vec<String>,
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
                changed.suspect_names.push(name.clone());
                changed.suspects.add(Question::UserVariable, name, variable);
            } else {
                changed.suspect_names.push(name.clone());
                changed.suspects.add(Question::Variable, variables::word(name), variable.clone());
                if let Some(word) = variables::first_word(name) {
                    changed.suspects.add(Question::FirstWord, word, variable);
                }
            }
        }
        changed
    }

    /// A value may be code: an exported function, or the name for `${!WHICH}`. If it names a
    /// changed variable, the task's code only has to name the value's variable.
    pub fn follow_values(&mut self, values: &BTreeMap<String, String>) {
        for changed in &self.suspect_names {
            let mut holders = BTreeSet::from([changed]);
            let mut remaining = vec![changed];
            while let Some(name) = remaining.pop() {
                let word = [variables::word(name)];
                for (holder, value) in values {
                    let is_named =
                        words::find(value.as_bytes(), &word, Edges::Identifier).is_some();
                    if is_named && holders.insert(holder) {
                        let change = Change::of_variable(changed);
                        self.suspects.add(Question::UserVariable, variables::word(holder), change);
                        remaining.push(holder);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_counts_if_a_named_function_or_variable_leads_to_it() {
        let values = [
            ("BASH_FUNC_fit%%", "() { echo $RATE; }"),
            ("BASH_FUNC_all%%", "() { fit; all; }"),
            ("BASH_FUNC_plot%%", "() { echo $COLOUR; }"),
            ("WHICH", "RATE"),
        ];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let [earlier, today] = [1, 2].map(|value| [("RATE".to_owned(), Digest(value))].into());
        let mut changed = ChangedVariables::between(&earlier, &today, &BTreeSet::new(), true);
        changed.follow_values(&values);

        for (line, counts) in
            [("fit", true), ("all", true), ("echo ${!WHICH}", true), ("plot", false)]
        {
            assert_eq!(changed.suspects.find_in_line(line).is_some(), counts, "{line}");
        }
    }
}
