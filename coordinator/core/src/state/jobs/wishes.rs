//! Two optional job settings: the time at which a disabled job is enabled, and the hosts it may
//! use. The spec stores both as JSON text.

use super::deadlines;
use crate::state::cluster::Cluster;
use crate::state::index::{Job, Node};
use crate::state::rows::JobChange;
use crate::state::step::Step;
use crate::state::version::ClusterVersion;
use lote_types::model::{HostChoice, JobKey, Timestamp};
use lote_types::spec::JobSpec;
use serde_json::Value;

const HOSTS: &str = "hosts";
const ENABLE_AT: &str = "enableAt";

/// A job's allowed hosts and automatic start time. Parsed from the spec once, because the
/// dispatcher needs them for each task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::state) struct JobHostsAndStart {
    hosts: Option<Box<HostChoice>>,
    /// When to enable the job, if it is disabled at that time.
    pub enable_at: Option<Timestamp>,
}

impl JobHostsAndStart {
    pub fn of(spec: &JobSpec) -> JobHostsAndStart {
        let at = spec.others.get::<String>(ENABLE_AT);
        JobHostsAndStart {
            hosts: spec.others.get(HOSTS),
            enable_at: at.and_then(|at| Timestamp::parse(&at)),
        }
    }

    pub fn chooses_hosts(&self) -> bool {
        self.hosts.is_some()
    }
}

impl Job {
    /// The hosts that the job may use; `None` if it may use all.
    pub fn host_choice(&self) -> Option<&HostChoice> {
        self.wishes.hosts.as_deref()
    }
}

impl Cluster {
    /// Whether the node is on a host that the job may use.
    pub(in crate::state) fn may_use(&self, job: &Job, node: &Node) -> bool {
        self.is_chosen(job, node)
            && self.has_worker_for(job, node)
            && self.start_failure(job.record.key, node.record.host).is_none()
    }

    /// Whether the node's worker supports the features that the job's tasks need.
    pub(in crate::state) fn has_worker_for(&self, job: &Job, node: &Node) -> bool {
        let needed = job.record.spec.worker_protocol;
        let mounts = || {
            self.host(node.record.host).is_some_and(|host| host.capacity.mount_obstacle().is_none())
        };
        (needed == 0 || self.host_speaks(node.record.host, needed))
            && (job.record.spec.snapshot.is_none() || mounts())
    }

    /// Whether the node's host has the names and labels that the job asks for.
    pub(in crate::state) fn is_chosen(&self, job: &Job, node: &Node) -> bool {
        let Some(choice) =
            job.wishes.hosts.as_ref().filter(|_| self.version() >= ClusterVersion::V10)
        else {
            return true;
        };

        let host = self.hosts.get(&node.record.host).map(|host| &host.record);
        host.is_some_and(|host| choice.admits(&host.name, &host.capacity))
    }

    /// Parses a job's host choice and start time again after its spec has changed.
    pub(super) fn renew_wishes(&mut self, step: &mut Step, key: JobKey) {
        let Some(job) = self.jobs.get_mut(&key) else { return };
        let wishes = JobHostsAndStart::of(&job.record.spec);
        if wishes == job.wishes {
            return;
        }

        for deadline in deadlines(job).into_iter().flatten() {
            self.deadlines.remove(&deadline);
        }
        job.wishes = wishes;
        self.deadlines.extend(deadlines(job).into_iter().flatten());

        let account = job.record.account;
        let pool = job.record.spec.pool.clone();
        step.dispatch.extend(self.pool_by_id(account, &pool).map(|pool| pool.key));
    }

    /// Clears the start time of a job that was enabled, so that it stays disabled if it is disabled
    /// later.
    pub(super) fn forget_start(&mut self, step: &mut Step, key: JobKey) {
        let is_known = self.version() >= ClusterVersion::V10;
        let job = self.jobs.get_mut(&key).filter(|job| is_known && job.wishes.enable_at.is_some());
        let Some(job) = job else { return };

        job.record.spec_mut().others.set(ENABLE_AT, Value::Null);
        job.store(step, JobChange::Description);
        self.renew_wishes(step, key);
    }
}

#[cfg(test)]
mod tests {
    use crate::leader::due;
    use crate::state::command::{Action, Condition};
    use crate::state::testing::*;
    use crate::state::version::ClusterVersion;
    use lote_types::model::*;
    use lote_types::spec::JobPatch;

    fn job(w: &mut World, others: &str) {
        let mut spec = job_spec("j", "p");
        spec.others = Others::from(others);
        w.job_with(spec);
    }

    fn patch(w: &mut World, others: &str) {
        let patch =
            Box::new(JobPatch { others: Some(Others::from(others)), ..JobPatch::default() });
        w.ok(Action::JobPatch { job: job_id("j"), condition: Condition::default(), patch });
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
            w.cluster.explain_task(task).unwrap().to_string().contains("names hosts or labels")
        );
        patch(&mut w, &format!(r#"{{"hosts":{{"except":["{first}"]}}}}"#));
        assert!(w.assign(nodes[0], &[task]).is_empty());
        assert_eq!(w.assign(nodes[1], &[task]).len(), 1);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn before_version_10_a_held_job_waits_for_a_person() {
        let mut w = World::unsaid();
        w.ok(Action::VersionRaise { to: ClusterVersion::V9, witnesses: Vec::new() });
        w.pool("p", 1, 1);
        let at = w.now.plus_ms(60_000);
        job(&mut w, &format!(r#"{{"enableAt":"{at}"}}"#));
        w.disable("j", DisableTasks::Requeue).unwrap();
        w.obey();
        w.pass_ms(60_000);
        assert_eq!((due::commands(w.now, &w.cluster), due::next(&w.cluster)), (vec![], None));
        w.ok(Action::VersionRaise { to: ClusterVersion::V10, witnesses: Vec::new() });
        assert!(matches!(&due::commands(w.now, &w.cluster)[..], [(_, Action::JobEnable { .. })]));
    }

    #[test]
    fn a_held_job_starts_at_its_time_and_once() {
        let mut w = World::new();
        let at = w.now.plus_ms(60_000);
        job(&mut w, &format!(r#"{{"enableAt":"{at}"}}"#));
        let begins = |w: &World| w.cluster.start_conditions(w.job_record("j")).not_before;
        let due = |w: &World| {
            due::commands(w.now, &w.cluster).into_iter().map(|(_, act)| act).collect::<Vec<_>>()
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
