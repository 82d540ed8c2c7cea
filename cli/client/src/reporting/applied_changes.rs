//! The changes that a command has made so far. The cluster takes them one by one, so if it refuses
//! one, the error has to name those that remain in effect.

#[derive(Debug, Default)]
pub struct AppliedChanges(Vec<String>);

impl AppliedChanges {
    /// Records the change of `subject` if `result` is a success, and otherwise adds the earlier
    /// changes to the error.
    pub fn record<T>(&mut self, subject: &str, result: anyhow::Result<T>) -> anyhow::Result<T> {
        let value = self.explain(result)?;
        self.0.push(subject.to_owned());
        Ok(value)
    }

    /// Adds the changes so far to an error.
    pub fn explain<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        if self.0.is_empty() {
            return result;
        }
        result.map_err(|error| error.context(format!("changed only {}", self.0.join(", "))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reporting::api_error::format_error;

    #[test]
    fn an_error_names_the_changes_before_it() {
        let mut applied = AppliedChanges::default();
        let refusal = || Err::<(), _>(anyhow::anyhow!("refused"));
        assert_eq!(format_error(&applied.record("a", refusal()).unwrap_err()), "refused");

        applied.record("b", Ok(())).unwrap();
        applied.record("c", Ok(())).unwrap();
        let error = applied.record("d", refusal()).unwrap_err();
        assert_eq!(format_error(&error), "changed only b, c: refused");
    }
}
