//! Which hosts a job may use.

use crate::model::pools::node::HostCapacity;
use serde::{Deserialize, Serialize};

/// A job's `hosts` property. An empty list restricts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct HostChoice {
    /// The names of the allowed hosts.
    pub names: Vec<String>,
    pub except: Vec<String>,
    /// A host must have all these labels. `a|b` means either label.
    pub labels: Vec<String>,
}

/// Labels with this prefix are reserved for Lote.
const RESERVED_PREFIX: &str = "lote.";

impl HostCapacity {
    /// The labels that an operator has set with `--label`, such as `fast` or `gpu=a100`.
    pub fn operator_labels(&self) -> impl Iterator<Item = String> + use<'_> {
        let labels = self.labels.iter().filter(|(name, _)| !name.starts_with(RESERVED_PREFIX));
        labels.map(
            |(name, value)| if value.is_empty() { name.clone() } else { format!("{name}={value}") },
        )
    }

    /// Adds an operator's label.
    pub fn add_operator_label(&mut self, text: &str) -> Result<(), String> {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let is_word = |text: &str| {
            text.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter))
        };
        if name.is_empty() || name.starts_with(RESERVED_PREFIX) || !is_word(name) || !is_word(value)
        {
            return Err(format!(
                "`{text}` is not a valid label; write NAME or NAME=VALUE with letters, digits, \
                 `-`, `_` and `.`, and do not start it with `{RESERVED_PREFIX}`"
            ));
        }

        self.labels.push((name.to_owned(), value.to_owned()));
        Ok(())
    }
}

impl HostChoice {
    pub fn admits(&self, name: &str, capacity: &HostCapacity) -> bool {
        let is_this_host = |other: &String| other.eq_ignore_ascii_case(name);
        let has_label = |wanted: &str| capacity.operator_labels().any(|present| present == wanted);
        (self.names.is_empty() || self.names.iter().any(is_this_host))
            && !self.except.iter().any(is_this_host)
            && self.labels.iter().all(|label| label.split('|').any(has_label))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_chosen_by_name_and_by_label() {
        let mut capacity =
            HostCapacity { cores: 1, memory_mib: 1, disk_mib: 1, labels: Vec::new() };
        capacity.labels.push(("lote.users".to_owned(), "own".to_owned()));
        for label in ["fast", "gpu=a100"] {
            capacity.add_operator_label(label).unwrap();
        }
        for label in ["", "=a", "lote.users=root", "a b", "a|b"] {
            assert!(capacity.add_operator_label(label).is_err(), "{label}");
        }
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (names, except, labels, expected) in [
            ("", "", "", true),
            ("n1 n2", "", "", true),
            ("n2", "", "", false),
            ("", "N1", "", false),
            ("", "n2", "fast gpu=a100", true),
            ("", "", "slow|fast", true),
            ("", "", "fast slow", false),
            ("", "", "gpu", false),
            ("", "", "lote.users=own", false),
        ] {
            let choice =
                HostChoice { names: list(names), except: list(except), labels: list(labels) };
            assert_eq!(choice.admits("n1", &capacity), expected, "{choice:?}");
        }
    }
}
