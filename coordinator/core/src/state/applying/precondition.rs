//! Conditional requests (`jobs-and-tasks.md` §1.3, `batch-wire.md` §7). The state machine checks a
//! write's condition when it applies the write. The API handlers check the conditions of reads, and
//! reject early the writes that the state machine would reject.

use crate::state::command::Precondition;
use crate::state::reply::{RecordVersion, Refusal, RefusalCode};

/// Why a condition does not hold. A write returns 412 for both variants; a read returns 304 for
/// `NotChanged`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreconditionFailure {
    /// `If-Match` or `If-Unmodified-Since`.
    Changed,
    /// `If-None-Match` or `If-Modified-Since`.
    NotChanged,
}

impl Precondition {
    /// Evaluates the condition against a record's version. `None`: the record does not exist.
    pub fn judge(&self, version: Option<RecordVersion>) -> Result<(), PreconditionFailure> {
        let Some(version) = version else {
            return match self.if_match {
                Some(_) => Err(PreconditionFailure::Changed),
                None => Ok(()),
            };
        };

        let etag = version.etag_text();
        let matches_etag =
            |tags: &[String]| tags.iter().any(|tag| tag == "*" || tag.eq_ignore_ascii_case(&etag));
        if self.if_match.as_deref().is_some_and(|tags| !matches_etag(tags)) {
            return Err(PreconditionFailure::Changed);
        }

        // HTTP dates have a resolution of one second.
        let modified = version.modified.0 / 1000;
        if self.if_unmodified_since.is_some_and(|since| modified > since.0 / 1000) {
            return Err(PreconditionFailure::Changed);
        }

        match &self.if_none_match {
            // `If-Modified-Since` is ignored if `If-None-Match` is present (RFC 9110 §13.2.2).
            Some(tags) if matches_etag(tags) => Err(PreconditionFailure::NotChanged),
            Some(_) => Ok(()),
            None if self.if_modified_since.is_some_and(|since| modified <= since.0 / 1000) => {
                Err(PreconditionFailure::NotChanged)
            }
            None => Ok(()),
        }
    }

    /// Checks whether a record with this version may be changed.
    pub fn check(&self, version: RecordVersion) -> Result<(), Refusal> {
        self.judge(Some(version)).map_err(|_| RefusalCode::ConditionNotMet.into())
    }

    /// Checks whether a blob with this version may be written. `If-None-Match: *` on an existing
    /// blob has its own error code.
    pub fn check_blob(&self, version: Option<RecordVersion>) -> Result<(), RefusalCode> {
        self.judge(version).map_err(|failure| {
            let is_create_only =
                self.if_none_match.as_deref().is_some_and(|tags| tags.iter().any(|tag| tag == "*"));
            match failure {
                PreconditionFailure::NotChanged if is_create_only => RefusalCode::BlobAlreadyExists,
                _ => RefusalCode::ConditionNotMet,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Timestamp;

    #[test]
    fn each_condition_holds_and_fails() {
        let version = RecordVersion { etag: 0xAB, modified: Timestamp(10_500) };
        let tags = |list: &[&str]| Some(list.iter().map(|tag| (*tag).to_owned()).collect());
        let at = |ms| Some(Timestamp(ms));
        let any = Precondition::default;
        let changed = Err(PreconditionFailure::Changed);
        let same = Err(PreconditionFailure::NotChanged);
        // Condition, expected result if the record exists, expected result if it does not.
        let cases = [
            (any(), Ok(()), Ok(())),
            (Precondition { if_match: tags(&["0xAB"]), ..any() }, Ok(()), changed),
            (Precondition { if_match: tags(&["0xAC", "0xab"]), ..any() }, Ok(()), changed),
            (Precondition { if_match: tags(&["0xAC"]), ..any() }, changed, changed),
            (Precondition { if_match: tags(&["*"]), ..any() }, Ok(()), changed),
            (Precondition { if_none_match: tags(&["0xAB"]), ..any() }, same, Ok(())),
            (Precondition { if_none_match: tags(&["0xAC"]), ..any() }, Ok(()), Ok(())),
            (Precondition { if_none_match: tags(&["*"]), ..any() }, same, Ok(())),
            (Precondition { if_modified_since: at(9_999), ..any() }, Ok(()), Ok(())),
            (Precondition { if_modified_since: at(10_000), ..any() }, same, Ok(())),
            (Precondition { if_modified_since: at(11_000), ..any() }, same, Ok(())),
            (Precondition { if_unmodified_since: at(9_999), ..any() }, changed, Ok(())),
            (Precondition { if_unmodified_since: at(10_000), ..any() }, Ok(()), Ok(())),
            (
                Precondition {
                    if_none_match: tags(&["0xAC"]),
                    if_modified_since: at(11_000),
                    ..any()
                },
                Ok(()),
                Ok(()),
            ),
        ];
        for (condition, there, missing) in cases {
            assert_eq!(condition.judge(Some(version)), there, "{condition:?}");
            assert_eq!(condition.judge(None), missing, "{condition:?}, missing");
            assert_eq!(condition.check(version).is_ok(), there.is_ok(), "{condition:?}");
        }
        let only_new = Precondition { if_none_match: tags(&["*"]), ..any() };
        assert_eq!(only_new.check_blob(Some(version)), Err(RefusalCode::BlobAlreadyExists));
        let other = Precondition { if_none_match: tags(&["0xAB"]), ..any() };
        assert_eq!(other.check_blob(Some(version)), Err(RefusalCode::ConditionNotMet));
    }
}
