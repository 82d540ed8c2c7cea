//! Which hosts hold the inputs of the upcoming tasks of a pool's stored jobs, and three rules that
//! use this (`docs/development/decisions/0009-swarm.md`):
//!
//! * [`task_choice`]: a free machine picks the task whose inputs it has.
//! * [`hints`]: a busy machine fetches the inputs of the task that it will pick next.
//! * `planner::spread_downloads`: a task that must download goes to the emptiest machine.
//!
//! Only a task's *own* inputs count. A file that all tasks of a job read reaches each machine once,
//! whichever tasks the machine runs.
//!
//! [`Locality`](super::locality::Locality) adds tasks as they come up, and replaces all of them
//! whenever its rankings expire. In between, the index may list tasks that are no longer ready, so
//! each rule checks its choice against the state.

mod hints;
mod task_choice;
#[cfg(test)]
mod tests;

pub use self::hints::{HintChange, TaskToHint};

use self::hints::HintTable;
use super::locality_rank::{InputFile, NodeLocality};
use crate::state::Cluster;
use lote_types::model::{HostKey, JobKey, PoolKey, TaskKey};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct InputIndex {
    pub(super) layout: PoolLayout,
    jobs: BTreeMap<JobKey, JobInputs>,
    hints: HintTable,
}

/// Where a pool's nodes are, as far as that decides which rules apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PoolLayout {
    #[default]
    SeveralMachines,
    /// Tasks keep their order. The host gets each of them, so every stored job can have hints.
    OneHost,
}

impl PoolLayout {
    /// `None` if no rule applies, as in a personal queue, whose files cross no network.
    pub(super) fn of(cluster: &Cluster, pool: PoolKey) -> Option<PoolLayout> {
        let hosts = || cluster.nodes_of(pool, None).map(|node| node.host);
        let first = hosts().next()?;
        if hosts().any(|host| cluster.machine_key(host) != cluster.machine_key(first)) {
            return Some(PoolLayout::SeveralMachines);
        }

        let machine = &cluster.member(&cluster.host(first)?.peer)?.machine;
        let has_coordinator = cluster.coordinators().any(|member| member.machine == *machine);
        (!has_coordinator && hosts().all(|host| host == first)).then_some(PoolLayout::OneHost)
    }
}

/// The upcoming tasks of one job that have large inputs of their own.
#[derive(Debug, Default)]
struct JobInputs {
    /// The files that every task has read so far, sorted.
    common: Vec<InputFile>,
    tasks: BTreeMap<TaskKey, TaskHolders>,
    /// For each host, the tasks of which it holds a part, best first.
    held_by_host: BTreeSet<(HostKey, TaskRank)>,
    /// All tasks, best first for a host that holds nothing of them.
    held_elsewhere: BTreeSet<TaskRank>,
    /// The youngest of the tasks that were assigned, from which follows how often a waiting task
    /// was passed.
    youngest_assigned: BTreeSet<TaskKey>,
}

/// Sort key for how well a task suits a host; lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TaskRank {
    /// The bytes that the best other host holds, minus those that this host holds.
    deficit: i128,
    task: TaskKey,
}

/// A task's own inputs, and the hosts that hold a part of them.
#[derive(Debug, Clone)]
struct TaskHolders {
    files: Arc<[InputFile]>,
    /// The bytes on each host, most first.
    hosts: Vec<(HostKey, u64)>,
}

impl TaskHolders {
    fn new(cluster: &Cluster, files: Arc<[InputFile]>, nodes: &[NodeLocality]) -> TaskHolders {
        let on_host = |held: &NodeLocality| Some((cluster.node(held.node)?.host, held.bytes));
        let mut hosts: Vec<(HostKey, u64)> = nodes.iter().filter_map(on_host).collect();
        hosts.sort_unstable_by_key(|&(host, bytes)| (Reverse(bytes), host));
        hosts.dedup();
        TaskHolders { files, hosts }
    }

    fn total_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length).fold(0, u64::saturating_add)
    }

    fn bytes_on(&self, host: HostKey) -> u64 {
        self.hosts.iter().find(|(holder, _)| *holder == host).map_or(0, |(_, bytes)| *bytes)
    }

    fn count_as_held(&mut self, host: HostKey) {
        self.hosts.retain(|(holder, _)| *holder != host);
        self.hosts.insert(0, (host, self.total_bytes()));
    }

    fn rank_on(&self, task: TaskKey, host: HostKey) -> TaskRank {
        let best_other = self.hosts.iter().find(|(holder, _)| *holder != host);
        let other_bytes = best_other.map_or(0, |(_, bytes)| *bytes);
        TaskRank { deficit: i128::from(other_bytes) - i128::from(self.bytes_on(host)), task }
    }

    fn rank_elsewhere(&self, task: TaskKey) -> TaskRank {
        TaskRank { deficit: self.hosts.first().map_or(0, |(_, bytes)| i128::from(*bytes)), task }
    }
}

impl JobInputs {
    fn insert(&mut self, task: TaskKey, holders: TaskHolders) {
        self.remove(task);
        for &(host, _) in &holders.hosts {
            self.held_by_host.insert((host, holders.rank_on(task, host)));
        }
        self.held_elsewhere.insert(holders.rank_elsewhere(task));
        self.tasks.insert(task, holders);
    }

    fn remove(&mut self, task: TaskKey) -> Option<TaskHolders> {
        let holders = self.tasks.remove(&task)?;
        for &(host, _) in &holders.hosts {
            self.held_by_host.remove(&(host, holders.rank_on(task, host)));
        }
        self.held_elsewhere.remove(&holders.rank_elsewhere(task));
        Some(holders)
    }

    fn clear_tasks(&mut self) {
        self.tasks.clear();
        self.held_by_host.clear();
        self.held_elsewhere.clear();
    }

    /// The best task for a host among those that `is_available` accepts.
    fn best_for(&self, host: HostKey, is_available: impl Fn(TaskKey) -> bool) -> Option<TaskRank> {
        let first = (host, TaskRank { deficit: i128::MIN, task: TaskKey(0) });
        let held = self.held_by_host.range(first..).take_while(|(holder, _)| *holder == host);
        let best_held = held.map(|(_, rank)| *rank).find(|rank| is_available(rank.task));

        // This list ranks a task that the host holds too low, but the first list has that task too.
        let best_other = self.held_elsewhere.iter().copied().find(|rank| is_available(rank.task));
        best_held.into_iter().chain(best_other).min()
    }
}

impl InputIndex {
    /// Forgets all tasks, and the jobs that `is_upcoming` rejects.
    pub(super) fn clear_tasks(&mut self, is_upcoming: impl Fn(JobKey) -> bool) {
        self.jobs.retain(|job, _| is_upcoming(*job));
        self.jobs.values_mut().for_each(JobInputs::clear_tasks);
        self.hints.recheck_all_nodes();
    }

    /// Adds tasks of a stored job. `rank` returns the nodes whose hosts hold a part of some files.
    pub(super) fn add_tasks(
        &mut self,
        cluster: &Cluster,
        job: JobKey,
        tasks: &[(TaskKey, Arc<[InputFile]>)],
        mut rank: impl FnMut(&Arc<[InputFile]>) -> Arc<[NodeLocality]>,
    ) {
        let Some((_, first_files)) = tasks.first() else { return };
        let new_job = || JobInputs { common: first_files.to_vec(), ..JobInputs::default() };
        let inputs = self.jobs.entry(job).or_insert_with(new_job);

        inputs.common.sort_unstable();
        for (_, files) in tasks {
            inputs.common.retain(|file| files.contains(file));
        }

        for (task, files) in tasks {
            let is_own = |file: &InputFile| inputs.common.binary_search(file).is_err();
            let own_files: Arc<[InputFile]> = files.iter().copied().filter(is_own).collect();
            if own_files.is_empty() {
                continue;
            }

            let nodes = rank(&own_files);
            let mut holders = TaskHolders::new(cluster, own_files, &nodes);
            if let Some(host) = self.hints.host_of(*task) {
                holders.count_as_held(host);
            }
            inputs.insert(*task, holders);
        }
    }

    /// Notes that the dispatcher has proposed a node for a task.
    pub(super) fn on_assigned(&mut self, job: JobKey, task: TaskKey) {
        self.hints.withdraw(task);
        if let Some(inputs) = self.jobs.get_mut(&job) {
            inputs.remove(task);
            inputs.record_assigned(task);
        }
    }

    /// The bytes of a task's own inputs that a host neither holds nor fetches on a hint; 0 if the
    /// task is not in the index.
    pub(super) fn lacking_bytes(&self, job: JobKey, task: TaskKey, host: HostKey) -> u64 {
        let holders = self.jobs.get(&job).and_then(|inputs| inputs.tasks.get(&task));
        holders.map_or(0, |holders| holders.total_bytes().saturating_sub(holders.bytes_on(host)))
    }
}
