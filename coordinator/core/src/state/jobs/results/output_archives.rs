//! The archives in which nodes store their tasks' output before they leave: what belongs in them,
//! and where a task's output is found afterwards. Azure's jobs lose their files with the node.
//!
//! Files count towards their owner's storage limit. Logs go into the account's container, which has
//! no limit.

use super::container_layout::{
    ARCHIVE_PREFIX, FACTS_KEY, blob_prefix, container_name, metadata_item, put_action,
    read_metadata,
};
use crate::state::blobs::{BlobAction, BlobRecord};
use crate::state::{Cluster, JobRecord, TaskRecord};
use lote_types::content::Manifest;
use lote_types::model::{
    AccountId, Attempt, AttemptRef, JobKey, JobState, NodeKey, TaskKey, task_directory,
};
use lote_types::protocol::output_archives::{ArchivedTask, OutputPart, OutputQuery, TaskToArchive};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long after a job's end its `--collect` may still be downloading.
const COLLECTING_MS: u64 = 86_400_000;

/// The metadata of an archive's blob.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ArchiveFacts {
    part: OutputPart,
    /// The fields of each [`ArchivedTask`], without their names, because the state is in memory.
    tasks: Vec<(TaskKey, Attempt, u64, u64)>,
}

impl ArchiveFacts {
    pub(super) fn tasks(&self) -> impl Iterator<Item = ArchivedTask> {
        self.tasks.iter().map(|&(task, attempt, index_start, index_bytes)| ArchivedTask {
            attempt: AttemptRef { task, attempt },
            index_start,
            index_bytes,
        })
    }
}

/// One part of a task's output in an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchivedOutput {
    pub part: OutputPart,
    pub archive: Manifest,
    pub task: ArchivedTask,
}

/// The tasks of one job whose output the cluster lacks.
#[derive(Debug)]
pub struct UnstoredTasks {
    pub account: AccountId,
    /// [`OutputPart::CollectedFiles`] is named even if the job has no `--collect`, because the
    /// patterns are in the tasks' specs, on the disk.
    pub part: OutputPart,
    pub tasks: Vec<TaskToArchive>,
}

fn node_prefix(job: JobKey, node: NodeKey) -> String {
    format!("{}{}/", blob_prefix(ARCHIVE_PREFIX, job, None), node.0)
}

/// The lowest and the highest task key that an archive's name gives.
fn key_range(blob_name: &str) -> Option<(TaskKey, TaskKey)> {
    let mut keys = blob_name.rsplit('/').next()?.split('-').map(str::parse);
    Some((TaskKey(keys.next()?.ok()?), TaskKey(keys.next()?.ok()?)))
}

impl Cluster {
    /// Answers the query of the host `peer`; `None` if the node is not its own. The node may have
    /// left already, because a lost machine can return.
    pub fn unstored_output(&self, query: &OutputQuery, peer: &str) -> Option<Vec<UnstoredTasks>> {
        let node = query.node;
        let host = self.host_of_node(node).filter(|host| host.peer == peer)?;

        let mut by_job: BTreeMap<JobKey, Vec<&TaskRecord>> = BTreeMap::new();
        for task in query.tasks.iter().filter_map(|key| self.task(*key)) {
            let has_ended_here = query.is_final || task.held_by() != Some(node);
            if has_ended_here && self.may_know_job(host.key, task.job) {
                by_job.entry(task.job).or_default().push(task);
            }
        }

        let unstored = by_job.into_iter().filter_map(|(job, mut tasks)| {
            let job = self.job(job).filter(|job| outlives_nodes(job))?;
            let part = if query.is_about_logs { OutputPart::Logs } else { self.files_part(job)? };
            tasks.retain(|task| query.is_about_logs || task.last_node == Some(node));

            let tasks =
                self.lacking(job, node, part, tasks).into_iter().map(|task| TaskToArchive {
                    attempt: task.attempt_ref(),
                    directory: task_directory(&job.id, &task.id),
                    is_latest_here: task.last_node == Some(node),
                });
            Some(UnstoredTasks { account: job.account, part, tasks: tasks.collect() })
        });
        Some(unstored.filter(|job| !job.tasks.is_empty()).collect())
    }

    /// The files of the job's working folders that are to outlive a node.
    fn files_part(&self, job: &JobRecord) -> Option<OutputPart> {
        if self.is_kept_run(job) {
            return Some(OutputPart::AllFiles);
        }

        let current = self.current_run(self.job(job.first_run()).unwrap_or(job));
        let ended = current.ended.filter(|_| current.state == JobState::Completed);
        let is_awaited = ended.is_none_or(|ended| self.age_clock().since_ms(ended) < COLLECTING_MS);
        is_awaited.then_some(OutputPart::CollectedFiles)
    }

    /// Whether this run, or the job that it repeats, has `--keep`.
    pub(super) fn is_kept_run(&self, run: &JobRecord) -> bool {
        run.is_kept() || self.job(run.first_run()).is_some_and(JobRecord::is_kept)
    }

    /// Those of the job's tasks whose `part` the node has not stored, although it has not expired.
    fn lacking<'a>(
        &self,
        job: &JobRecord,
        node: NodeKey,
        part: OutputPart,
        mut tasks: Vec<&'a TaskRecord>,
    ) -> Vec<&'a TaskRecord> {
        let keys = || tasks.iter().map(|task| task.key);
        let Some(range) = keys().min().zip(keys().max()) else { return tasks };

        let includes_part = |stored: OutputPart| {
            stored == part || (stored, part) == (OutputPart::AllFiles, OutputPart::CollectedFiles)
        };
        let mut stored = BTreeSet::new();
        for (_, facts) in self.archives(job, node, range) {
            if includes_part(facts.part) {
                stored.extend(facts.tasks().map(|task| task.attempt));
            }
        }

        // A temporary worker has stored the ends of the logs, which are usually the whole logs.
        let has_whole_log_ends = |task: &TaskRecord| {
            part == OutputPart::Logs
                && task.last_node == Some(node)
                && self.stored_logs(task.attempt_ref()).is_some_and(|logs| logs.ends.are_whole())
        };
        tasks.retain(|task| {
            !stored.contains(&task.attempt_ref())
                && !self.has_output_expired(task)
                && !has_whole_log_ends(task)
        });
        tasks
    }

    /// The node's archives of a job that may have tasks between these two keys.
    fn archives(
        &self,
        job: &JobRecord,
        node: NodeKey,
        (first, last): (TaskKey, TaskKey),
    ) -> Vec<(&BlobRecord, ArchiveFacts)> {
        let overlaps =
            |name: &str| key_range(name).is_some_and(|(low, high)| low <= last && first <= high);
        self.output_containers(job)
            .flat_map(|container| container.blobs_from(node_prefix(job.key, node), ""))
            .filter(|(name, _)| overlaps(name))
            .filter_map(|(_, blob)| Some((blob, read_metadata(blob, FACTS_KEY)?)))
            .collect()
    }

    /// What the node has stored of a task, the oldest archive first.
    pub fn archived_output(&self, node: NodeKey, task: TaskKey) -> Vec<ArchivedOutput> {
        let Some(job) = self.task(task).and_then(|task| self.job(task.job)) else {
            return Vec::new();
        };
        let mut archives = self.archives(job, node, (task, task));
        archives.sort_by_key(|(blob, _)| blob.serial());

        let output = archives.iter().filter_map(|(blob, facts)| {
            let task = facts.tasks().find(|archived| archived.attempt.task == task)?;
            Some(ArchivedOutput { part: facts.part, archive: blob.content, task })
        });
        output.collect()
    }

    /// Returns the blob actions that store an archive of the host `peer`, in order. `None` if the
    /// node is not its own, or if the tasks have been deleted.
    pub fn store_archive(
        &self,
        node: NodeKey,
        peer: &str,
        part: OutputPart,
        content: Manifest,
        tasks: &[ArchivedTask],
    ) -> Option<(AccountId, Vec<BlobAction>)> {
        let host = self.host_of_node(node).filter(|host| host.peer == peer)?;
        let job = tasks.iter().find_map(|task| self.job(self.task(task.attempt.task)?.job))?;
        if !self.may_know_job(host.key, job.key) {
            return None;
        }

        let listed = tasks.iter().map(|task| {
            (task.attempt.task, task.attempt.attempt, task.index_start, task.index_bytes)
        });
        let facts = metadata_item(FACTS_KEY, &ArchiveFacts { part, tasks: listed.collect() });
        let keys = || tasks.iter().map(|task| task.attempt.task.0);
        let name = format!(
            "{}{}-{}-{:.16}",
            node_prefix(job.key, node),
            keys().min()?,
            keys().max()?,
            blake3::hash(facts.1.as_bytes()).to_hex().as_str(),
        );

        let index_bytes = tasks.iter().map(|task| task.index_bytes).fold(0, u64::saturating_add);
        let has_files = part != OutputPart::Logs && content.length > index_bytes;
        let owner = if has_files { self.exact_owner(job.key) } else { None };

        let mut actions = Vec::from_iter(self.container_creation(job.account, owner.as_ref()));
        actions.push(put_action(&container_name(owner.as_ref()), name, content, vec![facts]));
        Some((job.account, actions))
    }

    /// The node that has left with the directory of this ended task.
    pub fn departed_node_of(&self, task: &TaskRecord) -> Option<NodeKey> {
        let has_run = task.started.is_some() && task.ended.is_some();
        task.last_node.filter(|node| has_run && self.node(*node).is_none())
    }

    /// The tasks of one run whose `part` has gone with this node.
    pub fn lost_output(
        &self,
        job: JobKey,
        node: NodeKey,
        part: OutputPart,
        tasks: &[TaskKey],
    ) -> Vec<&TaskRecord> {
        let Some(job) = self.job(job).filter(|job| outlives_nodes(job)) else { return Vec::new() };
        if part != OutputPart::Logs && self.files_part(job) != Some(part) {
            return Vec::new();
        }

        let tasks = tasks.iter().filter_map(|key| self.task(*key)).collect();
        let mut lost = self.lacking(job, node, part, tasks);
        lost.retain(|task| {
            part != OutputPart::Logs || self.stored_logs(task.attempt_ref()).is_none()
        });
        lost
    }
}

fn outlives_nodes(job: &JobRecord) -> bool {
    job.spec.faults.is_native() && job.state != JobState::Deleting
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::*;
    use lote_types::model::{DeallocationOption, FaultRules};
    use lote_types::spec::JobSpec;

    /// One node, on which a task has ended of each of the jobs `azure`, `plain` and `kept`.
    fn node_with_output() -> (World, OutputQuery, String) {
        let mut w = World::new();
        w.pool("p", 1, 1);
        let node = w.nodes("p")[0];

        let faults = FaultRules { tries_other_hosts: true, ..FaultRules::default() };
        let mut kept = JobSpec { faults, ..job_spec("kept", "p") };
        kept.others.mark_kept();
        w.job("azure", "p");
        w.job_with(JobSpec { faults, ..job_spec("plain", "p") });
        w.job_with(kept);

        let tasks = ["azure", "plain", "kept"].map(|job| {
            let task = w.task(job, "1");
            let attempt = w.run(node, task);
            w.exit(node, attempt, 0);
            task
        });
        let peer = w.cluster.host_of_node(node).unwrap().peer.clone();
        (w, OutputQuery { node, tasks: tasks.into(), is_about_logs: true, is_final: false }, peer)
    }

    fn missing(w: &World, query: &OutputQuery, peer: &str) -> Vec<(TaskKey, OutputPart)> {
        let jobs = w.cluster.unstored_output(query, peer).unwrap();
        jobs.iter().map(|job| (job.tasks[0].attempt.task, job.part)).collect()
    }

    #[test]
    fn lotes_own_jobs_store_logs_and_the_files_that_were_asked_for() {
        let (w, logs, peer) = node_with_output();
        let files = OutputQuery { is_about_logs: false, ..logs.clone() };
        let [_, plain, kept] = logs.tasks[..] else { panic!() };

        assert_eq!(
            missing(&w, &logs, &peer),
            [(plain, OutputPart::Logs), (kept, OutputPart::Logs)]
        );
        assert_eq!(
            missing(&w, &files, &peer),
            [(plain, OutputPart::CollectedFiles), (kept, OutputPart::AllFiles)]
        );
        assert!(w.cluster.unstored_output(&logs, "another host").is_none());
    }

    #[test]
    fn stored_output_is_neither_asked_for_again_nor_lost() {
        let (mut w, query, peer) = node_with_output();
        let node = query.node;
        let [_, plain, kept] = query.tasks[..] else { panic!() };

        let attempt = w.cluster.task(plain).unwrap().attempt_ref();
        let tasks = [ArchivedTask { attempt, index_start: 0, index_bytes: 0 }];
        let storing =
            w.cluster.store_archive(node, &peer, OutputPart::Logs, Manifest::empty(), &tasks);
        for action in storing.unwrap().1 {
            w.ok(Action::Blob(Box::new(action)));
        }
        assert_eq!(missing(&w, &query, &peer), [(kept, OutputPart::Logs)]);

        w.ok(Action::NodeRevoke { node, option: DeallocationOption::Requeue });
        w.obey();
        let lost_logs = |task| {
            let job = w.cluster.task(task).unwrap().job;
            w.cluster.lost_output(job, node, OutputPart::Logs, &[task]).len()
        };
        assert_eq!([plain, kept].map(lost_logs), [0, 1]);
        assert_eq!(w.cluster.archived_output(node, plain)[0].task, tasks[0]);
    }
}
