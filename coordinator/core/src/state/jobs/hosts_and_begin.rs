//! Two optional job settings: the time at which a disabled job is enabled, and the hosts it may
//! use.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::stored_formats::since;
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use lote_types::model::JobKey;

impl Cluster {
    /// Whether the node is on a host that the job may use.
    pub(in crate::state) fn may_use_node(&self, job: &IndexedJob, node: &IndexedNode) -> bool {
        self.is_place_of(node.record.host, job)
            && self.matches_host_choice(job, node)
            && self.has_worker_for(job, node)
            && self.start_failure(job.record.key, node.record.host).is_none()
    }

    /// Whether the node's worker supports the features that the job's tasks need.
    pub(in crate::state) fn has_worker_for(&self, job: &IndexedJob, node: &IndexedNode) -> bool {
        let protocol = job.record.spec.worker_protocol;
        let can_mount = || {
            self.host(node.record.host).is_some_and(|host| host.capacity.mount_obstacle().is_none())
        };
        (protocol == 0 || self.host_speaks(node.record.host, protocol))
            && (!job.record.spec.needs_mounts() || can_mount())
    }

    /// Whether the job's tasks reach the cluster by Azure's host names. A pool decides that only
    /// for jobs without an owner, because a user's job may mean the real Azure.
    pub fn uses_azure_names(&self, job: JobKey) -> bool {
        let pool = self.pool_of(job).and_then(|pool| self.pool(pool));
        self.job(job).is_some_and(|job| job.spec.uses_azure_names)
            || (pool.is_some_and(|pool| pool.spec.uses_azure_names) && self.owner(job).is_none())
    }

    /// Whether the node's host has the names and labels that the job asks for.
    pub(in crate::state) fn matches_host_choice(
        &self,
        job: &IndexedJob,
        node: &IndexedNode,
    ) -> bool {
        let Some(choice) = job.host_choice().filter(|_| self.version() >= since::HOST_CHOICE)
        else {
            return true;
        };

        let host = self.hosts.get(&node.record.host).map(|host| &host.record);
        host.is_some_and(|host| choice.admits(&host.name, &host.capacity))
    }

    /// Clears the start time of a job that was enabled, so that it stays disabled if it is disabled
    /// later.
    pub(super) fn clear_enable_at(&mut self, context: &mut ApplyContext, key: JobKey) {
        let is_supported = self.version() >= since::START_TIMES;
        if is_supported && self.job(key).is_some_and(|job| job.spec.others.enable_at().is_some()) {
            self.jobs.change(context, key, JobRowChange::Description, |job| {
                job.spec_mut().others.clear_enable_at();
            });
            context.dispatch.extend(self.pool_of(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::leader::due_commands;
    use crate::state::command::{Action, Precondition};
    use crate::state::testing::*;
    use lote_types::model::*;
    use lote_types::spec::JobPatch;

    fn job(w: &mut World, others: &str) {
        let mut spec = job_spec("j", "p");
        spec.others = others.parse().unwrap();
        w.job_with(spec);
    }

    fn patch(w: &mut World, others: &str) {
        let patch = Box::new(JobPatch {
            others: Some(ExtraProperties::from(others)),
            ..JobPatch::default()
        });
        w.ok(Action::JobPatch { job: job_id("j"), condition: Precondition::default(), patch });
    }

    #[test]
    fn tasks_go_to_the_hosts_that_their_job_names() {
        let mut w = World::new();
        w.pool("p", 2, 1);
        let nodes = w.nodes("p");
        let name = |node: usize| {
            let host = w.cluster.node(nodes[node]).unwrap().host;
            w.cluster.host(host).unwrap().name.clone()
        };
        let first = name(0);
        let second = name(1);
        job(&mut w, &format!(r#"{{"hosts":{{"names":["{second}"]}}}}"#));
        let task = w.task("j", "a");
        assert!(w.assign(nodes[0], &[task]).is_empty());
        patch(&mut w, r#"{"hosts":{"labels":["fast"]}}"#);
        assert!(
            w.cluster.explain_task(task).unwrap().to_string().contains("specific hosts or labels")
        );
        patch(&mut w, &format!(r#"{{"hosts":{{"except":["{first}"]}}}}"#));
        assert!(w.assign(nodes[0], &[task]).is_empty());
        assert_eq!(w.assign(nodes[1], &[task]).len(), 1);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn a_held_job_starts_at_its_time_and_once() {
        let mut w = World::new();
        let at = w.now.plus_ms(60_000);
        job(&mut w, &format!(r#"{{"enableAt":"{at}"}}"#));
        let begins = |w: &World| w.cluster.start_conditions(w.job_record("j")).not_before;
        let due = |w: &World| {
            due_commands::commands(w.now, &w.cluster)
                .into_iter()
                .map(|(_, act)| act)
                .collect::<Vec<_>>()
        };
        assert_eq!((due(&w), begins(&w)), (vec![], None), "it is not held");
        w.disable("j", DisableTasks::Requeue).unwrap();
        w.obey();
        assert_eq!((due(&w), begins(&w)), (vec![], Some(at)));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.pass_ms(60_000);
        let commands = due(&w);
        assert!(matches!(&commands[..], [Action::JobEnable { .. }]), "{commands:?}");
        commands.into_iter().for_each(|action| drop(w.ok(action)));
        assert_eq!(w.job_record("j").state, JobState::Active);
        w.disable("j", DisableTasks::Requeue).unwrap();
        w.obey();
        assert_eq!((due(&w), begins(&w)), (vec![], None));
    }
}
