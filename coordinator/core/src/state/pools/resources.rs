//! Tracks the machine resources and cluster-wide limits that tasks hold, and decides whether one
//! more task fits.
//!
//! A job declares once the resources that each of its tasks needs. A task holds them from its
//! assignment to a node until its processes have ended, so neither a machine nor a limit is ever
//! promised twice, whichever pools, nodes and hosts share it.

use crate::state::INSTANCES_MAX;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::cluster_version::ClusterVersion;
use crate::state::persistence::spec_rows::JobRowChange;
use crate::state::records::TaskRecord;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::subjects::jobs::indexed_job::IndexedJob;
use crate::state::subjects::pools::indexed_node::IndexedNode;
use crate::state::subjects::usage::claims::TakenResources;
use crate::state::tasks::wait_reason::WaitReason;
use lote_types::model::{
    AttemptOutcome, Grant, HostKey, JobId, NodeKey, Resources, TaskKey, TaskResources,
};
use lote_types::spec::TaskSpec;
use std::cmp::Reverse;

/// Maximum number of named limits in the cluster.
const LIMITS_MAX: usize = 1_000;
/// Maximum length of a limit's name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Maximum number of limits that one job may name.
const LIMITS_PER_JOB_MAX: usize = 16;

pub(in crate::state) fn check_limit_name(
    name: &str,
    version: ClusterVersion,
) -> Result<(), Refusal> {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.bytes().all(is_name_byte) {
        return Ok(());
    }

    let reason = StoredMessage::InvalidLimitName { name, max: NAME_BYTES_MAX }.text(version);
    Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason))
}

/// The resource or limit that keeps a task from starting on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::state) enum ResourceShortage {
    /// The host does not report its machine's resources.
    Unknown,
    Resources {
        has: Resources,
        free: Resources,
    },
    Limit {
        name: String,
        most: u32,
    },
}

/// Ranks how nearly a task fits a node; greater is closer. Compares the kind of shortage, then the
/// missing GPUs, cores and memory.
type Closeness = (u8, Reverse<(u32, u32, u64)>);

/// Applies the commands for resource requests and named limits.
impl Cluster {
    /// Sets the resource request for each task of a job. Refuses if the job already has tasks.
    pub(in crate::state) fn request_resources(
        &mut self,
        context: &mut ApplyContext,
        id: &JobId,
        request: &TaskResources,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));

        let key = self.find_job_accepting_tasks(context, id)?;
        let Some(job) = self.jobs.get(&key) else { return Err(RefusalCode::JobNotFound.into()) };
        if !job.tasks.is_empty() || !job.arrays.is_empty() {
            return refuse(StoredMessage::RequestAfterTasks.text(context.version));
        }

        let request = self.read_request(request)?;
        let version = job.record.version;
        self.jobs.change(context, key, JobRowChange::Request, |job| {
            job.spec_mut().request = Some(request)
        });
        Ok(CommandOutcome::Record(version))
    }

    /// Validates a resource request and returns the normalised form that the job stores.
    pub fn read_request(&self, request: &TaskResources) -> Result<Box<TaskResources>, Refusal> {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));

        if let Some(missing) =
            request.limits.iter().find(|name| !self.usage.limits().contains_key(*name))
        {
            return refuse(StoredMessage::UnknownLimit { name: missing }.text(self.version()));
        }

        if request.limits.len() > LIMITS_PER_JOB_MAX {
            return refuse(
                StoredMessage::TooManyLimitsOfJob {
                    max: LIMITS_PER_JOB_MAX,
                    count: request.limits.len(),
                }
                .text(self.version()),
            );
        }

        let is_valid_type = |name: &String| {
            name.len() <= NAME_BYTES_MAX
                && name.contains(char::is_alphanumeric)
                && !name.contains(char::is_control)
        };
        if let Some(name) = request
            .gpu_type
            .as_ref()
            .filter(|name| !is_valid_type(name) || request.resources.gpus == 0)
        {
            return refuse(StoredMessage::InvalidGpuType { name }.text(self.version()));
        }

        if let Some(ranks) = request.ranks {
            if !ranks.can_divide(&request.resources) {
                return refuse(
                    StoredMessage::IndivisibleResources {
                        ranks: ranks.count,
                        resources: request.resources,
                    }
                    .text(self.version()),
                );
            }
            if request.is_exclusive
                || request.memory_growth > 0
                || !(1..=INSTANCES_MAX).contains(&ranks.machines_max)
            {
                return refuse(
                    StoredMessage::InvalidDivision { max: INSTANCES_MAX }.text(self.version()),
                );
            }
        }

        let mut request = request.clone();
        request.limits.sort();
        request.limits.dedup();
        Ok(Box::new(request))
    }

    /// Sets how many tasks of all jobs may hold the limit at a time; `None` removes the limit.
    pub(in crate::state) fn set_limit(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        max: Option<u32>,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));

        check_limit_name(name, context.version)?;
        match max {
            Some(_)
                if self.usage.limits().len() >= LIMITS_MAX
                    && !self.usage.limits().contains_key(name) =>
            {
                return refuse(
                    StoredMessage::TooManyLimits { max: LIMITS_MAX }.text(context.version),
                );
            }
            Some(max) => self.usage.set_limit(context, name, max),
            None if self.usage.limits().contains_key(name) => {
                self.usage.remove_limit(context, name)
            }
            None => return refuse(format!("There is no limit `{name}`.")),
        }

        Ok(CommandOutcome::Done)
    }

    /// The raised memory limit in MiB for retrying a task that ran out of memory; `None` if there
    /// is no such retry.
    pub(in crate::state) fn memory_for_retry(
        &self,
        task: TaskKey,
        outcome: &AttemptOutcome,
    ) -> Option<u64> {
        let AttemptOutcome::OverMemory { limit_mib, .. } = outcome else { return None };
        self.next_memory_limit(task, *limit_mib)
    }

    fn next_memory_limit(&self, task: TaskKey, limit_mib: u64) -> Option<u64> {
        let job = self.jobs.get(&self.tasks.get(task)?.job)?;
        // Never raise a multi-node task's memory: its other machines may still hold claims of the
        // old size.
        let grows = |demand: &&TaskResources| demand.memory_growth > 1 && !self.tasks.is_gang(task);
        let growth = job.request().filter(grows)?.memory_growth;

        let pool = self.pools.named(job.record.account, &job.record.spec.pool)?;
        let nodes = pool.nodes.iter().filter_map(|node| self.pools.node(*node));
        let nodes = nodes.filter(|node| self.is_place_of(node.record.host, job));
        let machines = nodes.filter_map(|node| self.hosts.machine(node.record.host));
        let largest = machines.map(|machine| machine.has.memory_mib).max()?;

        let next = limit_mib.saturating_mul(growth.into()).min(largest);
        (next > limit_mib).then_some(next)
    }

    pub(in crate::state) fn requested_resources(
        &self,
        request: &TaskResources,
        task: TaskKey,
    ) -> Resources {
        let memory_mib = self.tasks.raised_memory_mib(task);
        Resources {
            memory_mib: memory_mib.unwrap_or(request.resources.memory_mib),
            ..request.resources
        }
    }

    /// Whether the task once exceeded its memory, and now gets more than the other tasks of its
    /// job.
    pub(in crate::state) fn has_raised_memory(&self, task: TaskKey) -> bool {
        self.tasks.raised_memory_mib(task).is_some()
    }

    /// Why a task cannot start on a node that has enough slots. `pending` holds reservations not
    /// yet recorded in the cluster state.
    pub(in crate::state) fn find_shortage(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        node: &IndexedNode,
        pending: &TakenResources,
    ) -> Option<ResourceShortage> {
        let needed = self.claimed_on(job, task.key, job.node_requirements(task), node)?;
        for name in job.limits() {
            if let Some(max) = self.limit_reached(name, 0) {
                return Some(ResourceShortage::Limit { name: name.clone(), most: max });
            }
        }

        if needed.is_nothing() {
            return None;
        }
        match self.usage.total_and_free(&self.hosts, node.record.host, pending) {
            None => Some(ResourceShortage::Unknown),
            Some((_, free)) if needed.fit_in(&free) => None,
            Some((total, free)) => Some(ResourceShortage::Resources { has: total, free }),
        }
    }

    /// Returns a named limit's maximum if the limit is exhausted, counting `pending` extra units as
    /// taken. `None` for a removed limit.
    pub fn limit_reached(&self, name: &str, pending: u32) -> Option<u32> {
        let max = self.usage.limits().get(name).copied()?;
        (self.usage.taken().limit_usage(name).saturating_add(pending) >= max).then_some(max)
    }

    /// Explains why a task that needs `machines` machines cannot start although slots are free.
    /// Describes the node that fits best.
    pub(in crate::state) fn explain_shortage<'a>(
        &self,
        job: &IndexedJob,
        task: &TaskRecord,
        machines: u16,
        nodes: impl Iterator<Item = &'a IndexedNode>,
    ) -> Option<WaitReason> {
        let mut best: Option<(Closeness, WaitReason)> = None;
        let mut large_enough = 0_u16;
        let mut with_room = 0_u16;

        for node in nodes {
            let needs = self.claimed_on(job, task.key, job.node_requirements(task), node)?;
            let missing = |available: &Resources| {
                let Resources { cores, memory_mib, gpus } = needs.minus(available);
                Reverse((gpus, cores, memory_mib))
            };

            let candidate = match self.find_shortage(job, task, node, &TakenResources::default()) {
                Some(ResourceShortage::Limit { name, most: max }) => {
                    return Some(WaitReason::Limit { name, most: max });
                }
                Some(ResourceShortage::Unknown) => {
                    ((0, missing(&needs)), WaitReason::MachineUnknown)
                }
                Some(ResourceShortage::Resources { has, .. }) if !needs.fit_in(&has) => {
                    ((1, missing(&has)), WaitReason::MachineTooSmall { needs, has })
                }
                Some(ResourceShortage::Resources { free, .. }) => {
                    large_enough = large_enough.saturating_add(1);
                    ((2, missing(&free)), WaitReason::MachineBusy { needs, free })
                }
                None if with_room + 1 >= machines => return None,
                None => {
                    (large_enough, with_room) = (large_enough.saturating_add(1), with_room + 1);
                    continue;
                }
            };

            if best.as_ref().is_none_or(|best| candidate.0 > best.0) {
                best = Some(candidate);
            }
        }

        match machines {
            2.. if large_enough >= machines => {
                Some(WaitReason::MachinesBusy { needs: machines, with_room })
            }
            2.. if large_enough > 0 => {
                Some(WaitReason::TooFewNodes { needs: machines, nodes: large_enough })
            }
            _ => best.map(|(_, reason)| reason),
        }
    }

    /// Refuses a multi-instance task if its job has a resource request and was created before
    /// cluster version 11.
    pub(in crate::state) fn check_request(
        &self,
        job: &IndexedJob,
        task: &TaskSpec,
    ) -> Result<(), Refusal> {
        match job.request() {
            Some(_) if task.multi_instance.is_some() && !self.has_new_claims(job) => {
                let reason = "Tasks of a job that asks for cores, memory, GPUs or limits cannot be \
                           multi-instance tasks.";
                Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason))
            }
            _ => Ok(()),
        }
    }
}

/// Read-only queries about resources and named limits.
impl Cluster {
    /// The machine resources granted to an attempt of this task on a node.
    pub fn grant_of(&self, task: TaskKey, node: Option<NodeKey>) -> Grant {
        let request = self.tasks.get(task).and_then(|task| self.jobs.get(&task.job)?.request());
        let Some(request) = request else { return Grant::default() };

        let part = node.and_then(|node| self.part_on(task, node));
        let mut resources =
            part.map_or_else(|| self.requested_resources(request, task), |part| part.resources);

        let node = node.and_then(|node| self.node(node));
        if let Some(node) =
            node.filter(|node| request.is_exclusive && self.is_per_machine_pool(node.pool))
        {
            // The task gets all cores, and all GPUs of its type. Its memory is limited only if it
            // asked for an amount.
            let Resources { cores, gpus, .. } = self.hosts.total_resources(node.host);
            let other_gpus = self.cards_of(node.host).of_other_types(request.gpu_type.as_deref());
            let gpus = gpus.saturating_sub(other_gpus);
            resources = resources.at_least(&Resources { cores, memory_mib: 0, gpus });
        }

        let has_more_to_come = self.next_memory_limit(task, resources.memory_mib).is_some();
        Grant { resources, has_more_to_come }
    }

    /// The cluster-wide limits: each with its name, its maximum and the units in use.
    pub fn limits(&self) -> impl Iterator<Item = (&str, u32, u32)> {
        self.usage
            .limits()
            .iter()
            .map(|(name, max)| (name.as_str(), *max, self.usage.taken().limit_usage(name)))
    }

    /// The total and the free resources of a host's machine, if the host reports them.
    pub fn machine_of(&self, host: HostKey) -> Option<(Resources, Resources)> {
        self.usage.total_and_free(&self.hosts, host, &TakenResources::default())
    }

    /// Whether tasks hold more resources than the host's machine has.
    pub(in crate::state) fn is_overcommitted(&self, host: HostKey) -> bool {
        let machine = self.hosts.machine(host);
        machine.is_some_and(|machine| !self.peak_claims(host).fit_in(&machine.has))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::*;

    const MACHINE: Resources = Resources { cores: 4, memory_mib: 8_192, gpus: 1 };

    fn memory(memory_mib: u64) -> TaskResources {
        let resources = Resources { memory_mib, ..Resources::default() };
        TaskResources { resources, ..TaskResources::default() }
    }

    fn why(w: &World, task: TaskKey) -> String {
        w.cluster.explain_task(task).unwrap().to_string()
    }

    #[test]
    fn a_machine_is_promised_once_and_free_when_processes_have_ended() {
        let mut w = World::new();
        w.pool("p", 1, 8);
        let node = w.nodes("p")[0];
        w.asking_job("j", "p", memory(3_000));
        let tasks = w.tasks("j", 3);
        assert_eq!(w.assign(node, &tasks), [], "the host says nothing of its machine");
        assert!(why(&w, tasks[0]).contains("upgrade the workers"));
        w.machine("p-host-0", MACHINE);
        assert_eq!(w.assign(node, &tasks).len(), 2);
        assert_eq!(
            why(&w, tasks[2]),
            "needs 3 GiB of memory; the least busy suitable machine has only 2.2 GiB of memory \
             free"
        );
        // A job without a request takes only slots.
        w.job("free", "p");
        let free = w.tasks("free", 6);
        assert_eq!(w.assign(node, &free).len(), 6);
        // Terminating a task completes its record at once, but its processes hold the memory until
        // they exit.
        let first = w.record(tasks[0]).attempt_ref();
        w.ok(Action::TaskTerminate {
            job: job_id("j"),
            task: task_id("t0"),
            condition: Default::default(),
        });
        assert_eq!(w.assign(node, &tasks[2..]), []);
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.end(node, first, killed());
        assert_eq!(w.assign(node, &tasks[2..]).len(), 1);
        let late = w.act(Action::JobRequest { job: job_id("j"), request: Box::default() });
        assert_eq!(code(late), RefusalCode::InvalidPropertyValue);
    }

    #[test]
    fn a_task_that_was_over_its_memory_begins_again_with_more_as_far_as_there_is() {
        let mut w = World::new();
        w.pool("p", 1, 8);
        w.machine("p-host-0", MACHINE);
        let node = w.nodes("p")[0];
        w.asking_job("j", "p", TaskResources { memory_growth: 2, ..memory(3_000) });
        let task = w.task("j", "t");
        for (has, has_more_to_come) in [(3_000, true), (6_000, true), (8_192, false)] {
            let resources = Resources { memory_mib: has, ..Resources::default() };
            assert_eq!(w.cluster.grant_of(task, None), Grant { resources, has_more_to_come });
            assert_eq!(w.reload().grant_of(task, None), w.cluster.grant_of(task, None));
            let attempt = w.run(node, task);
            w.end(
                node,
                attempt,
                AttemptOutcome::OverMemory {
                    exit_code: 137,
                    used_mib: has + 1_000,
                    limit_mib: has,
                },
            );
        }
        let record = w.record(task);
        assert_eq!((record.exit_code, record.retry_count), (Some(137), 0));
        let failure = record.failure.as_ref().unwrap();
        assert_eq!(
            failure.message,
            "The task was killed because it went over its 8 GiB of memory: it used 9 GiB"
        );
        assert_eq!(w.cluster.machine_of(w.node(node).host), Some((MACHINE, MACHINE)));
        w.delete("j").unwrap();
        w.obey();
        let mut task_keys = (1..=w.cluster.counters.last_task().0).map(TaskKey);
        assert!(task_keys.all(|task| !w.cluster.has_raised_memory(task)));
        assert_eq!(w.cluster.limits().count(), 0);
    }

    #[test]
    fn a_limit_holds_for_all_jobs() {
        let mut w = World::new();
        w.pool("p", 2, 4);
        let nodes = w.nodes("p");
        let licence =
            TaskResources { limits: vec!["arnold".to_owned()], ..TaskResources::default() };
        let ask = |job: &str| Action::JobRequest {
            job: job_id(job),
            request: Box::new(licence.clone().into()),
        };
        w.job("a", "p");
        assert!(w.act(ask("a")).unwrap_err().to_string().contains("lote limit set arnold"));
        let set = |max| Action::LimitSet { name: "arnold".to_owned(), most: max };
        w.ok(set(Some(2)));
        w.ok(ask("a"));
        w.asking_job("b", "p", licence);
        let a = w.tasks("a", 2);
        let b = w.tasks("b", 2);
        assert_eq!((w.assign(nodes[0], &a).len(), w.assign(nodes[1], &b).len()), (2, 0));
        assert_eq!(
            why(&w, b[0]),
            "it needs `arnold`, whose limit of 2 has been reached (see `lote limit list`)"
        );
        assert_eq!(w.cluster.limits().collect::<Vec<_>>(), [("arnold", 2, 2)]);
        w.ok(set(Some(3)));
        assert_eq!(w.assign(nodes[1], &b).len(), 1);
        w.ok(set(None));
        assert_eq!(w.assign(nodes[1], &b).len(), 1, "what is no limit any more holds nobody");
        assert_eq!(code(w.act(set(None))), RefusalCode::InvalidPropertyValue);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
