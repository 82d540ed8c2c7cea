//! The containers in which attempts run or ran (`containerInfo`). Hosts report them; no decision
//! depends on them.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use lote_types::model::AttemptRef;

/// Maximum length of a container id in bytes. The ids of docker and podman have 64.
const ID_MAX: usize = 128;

impl Cluster {
    /// Records an attempt's container. Ignores attempts other than the latest, and invalid
    /// container ids.
    pub(super) fn record_container(
        &mut self,
        context: &mut ApplyContext,
        attempt: AttemptRef,
        id: &str,
    ) {
        let is_valid_id =
            (1..=ID_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let Some(run) = self.run(attempt).filter(|_| is_valid_id) else { return };

        self.tasks.record_container(context, run.account, attempt, id);
    }

    /// The id of the container in which an attempt runs or ran. Only the most recently reported
    /// container of each task is kept.
    pub fn container_of(&self, attempt: AttemptRef) -> Option<&str> {
        self.tasks.container_of(attempt)
    }
}

#[cfg(test)]
mod tests {
    use crate::state::command::Action;
    use crate::state::testing::{World, exited, job_id, task_id};
    use lote_types::model::{AttemptRef, ReportedAttemptDetails};

    #[test]
    fn a_container_is_known_with_the_latest_attempt() {
        let mut w = World::new();
        w.pool("p", 1, 2);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let a = w.task("j", "a");
        let b = w.task("j", "b");
        let first = w.run(node, a);
        let second = w.run(node, b);
        let later = AttemptRef { attempt: first.attempt.next(), ..first };
        let told = |attempts: &[(AttemptRef, &str)]| Action::Facts {
            attempts: attempts
                .iter()
                .map(|(attempt, id)| {
                    (*attempt, ReportedAttemptDetails::of_container((*id).to_owned()))
                })
                .collect(),
        };
        w.ok(told(&[(first, "ab12"), (later, "cd"), (second, "../x"), (second, "")]));
        assert_eq!(w.cluster.container_of(first), Some("ab12"));
        assert_eq!((w.cluster.container_of(later), w.cluster.container_of(second)), (None, None));
        w.end(node, first, exited(0));
        assert_eq!(w.reload().container_of(first), Some("ab12"));
        w.ok(Action::TaskDelete {
            job: job_id("j"),
            task: task_id("a"),
            condition: Default::default(),
        });
        assert_eq!(w.cluster.container_of(first), None);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
