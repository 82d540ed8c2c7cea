//! The audit log records who changed what. Its rows are kept for `RETENTION_MS`.
//!
//! A command names its requester ([`Action::By`]), so the change and its audit row are written
//! atomically. Consecutive equal changes share one row with a count.

use crate::state::cluster::Cluster;
use crate::state::command::Action;
pub use crate::state::subjects::accounts::audit::{AuditActor, AuditRow, AuditedChange, ROWS_MAX};

impl Action {
    /// Returns the action without the wrapper that names its requester.
    pub fn bare(&self) -> &Action {
        match self {
            Action::By { action, .. } => action,
            action => action,
        }
    }
}

impl Cluster {
    /// The numbers of the log's rows, the newest first.
    pub fn audit_rows(&self) -> impl Iterator<Item = u64> {
        self.accounts.audit_rows(self.age_clock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::applying::apply_context::ROW_VERSION;
    use crate::state::persistence::keys;
    use crate::state::testing::*;
    use lote_types::protocol::codec;

    fn by(agent: AuditActor, object: &str, action: Action) -> Action {
        let change =
            AuditedChange { agent, action: "delete job".to_owned(), object: object.to_owned() };
        Action::By { deed: Box::new(change), action: Box::new(action) }
    }

    fn delete(job: &str) -> Action {
        Action::JobDelete { job: job_id(job), condition: Default::default(), force: false }
    }

    fn counts(w: &World) -> Vec<(String, u32)> {
        let row = |number| {
            let row = &w.rows[&keys::audit(number)[..]];
            let row: AuditRow = codec::decode(ROW_VERSION, row, codec::LIMIT_DEFAULT).unwrap();
            (row.deed.object, row.count)
        };
        w.cluster.audit_rows().map(row).collect()
    }

    #[test]
    fn what_was_done_is_noted_and_what_was_refused_is_not() {
        let mut w = World::new();
        let anna = || AuditActor::Person("anna".to_owned());
        w.job("a", "p");
        w.job("b", "p");
        assert!(w.act(by(anna(), "missing", delete("missing"))).is_err());
        assert_eq!(counts(&w), []);
        w.ok(by(anna(), "a", delete("a")));
        w.ok(by(anna(), "b", delete("b")));
        let limit = |most| Action::LimitSet { name: "gpu".to_owned(), most };
        for most in 1..4 {
            w.ok(by(AuditActor::Key, "gpu", limit(Some(most))));
        }
        let all = [("gpu".to_owned(), 3), ("b".to_owned(), 1), ("a".to_owned(), 1)];
        assert_eq!(counts(&w), all);
        w.cluster = w.reload();
        assert_eq!(counts(&w), all);
        w.ok(by(AuditActor::Key, "gpu", limit(Some(9))));
        assert_eq!(counts(&w)[0], ("gpu".to_owned(), 4));
    }
}
