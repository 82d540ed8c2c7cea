//! Who owns a job.

use lote_types::spec::JobSpec;
use std::sync::Arc;

/// The user name of a job's owner; `None`: the account itself.
pub type Person = Option<Arc<str>>;

/// The owner of a job with this spec.
pub fn owner_of(spec: &JobSpec) -> Person {
    spec.others.owner_name().cloned()
}
