//! Tells a pool's dispatcher which nodes already hold the input of its upcoming tasks.
//!
//! While no host is known to hold a large file, only the first tasks of stored jobs are looked up,
//! so pools whose tasks have no large inputs pay nothing.

use super::Dispatcher;
use super::input_index::{InputIndex, PoolLayout};
use super::locality_rank::{InputFile, NodeLocality, NodesByHost, NodesByLocality};
use crate::state::Cluster;
use lote_types::content::ChunkId;
use lote_types::model::{JobKey, NodeKey, PoolKey, TaskKey, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of upcoming tasks whose inputs are looked up in advance.
const UPCOMING_MAX: usize = 512;
/// Maximum number of one user's jobs among which the upcoming tasks are shared equally.
pub(super) const UPCOMING_JOBS_MAX: usize = 8;
/// Maximum number of jobs that one plan considers for sampling.
const SAMPLED_JOBS_MAX: usize = 32;
/// How long a ranking is cached. It soon goes stale, because hosts keep receiving files.
const RANKING_TTL_MS: u64 = 500;
/// How long the map from hosts to nodes is cached while the number of nodes is unchanged.
const NODE_MAP_TTL_MS: u64 = 5_000;

/// Tells which hosts are known to hold which large files.
pub trait ContentHolders {
    /// Whether no host is known to hold a large file.
    fn is_empty(&self) -> bool;
    /// Returns some of the hosts that hold part of a file, as peer id and number of bytes held.
    fn of(&self, content: ChunkId) -> Vec<(String, u64)>;
    /// Whether the link of the host with this peer id has recently delayed a download.
    fn is_slow(&self, _peer: &str) -> bool {
        false
    }
}

/// The large input files of each task.
pub type TaskInputs = Vec<(TaskKey, Arc<[InputFile]>)>;

/// The nodes whose hosts hold a part of some files, most bytes first.
#[derive(Debug, Clone)]
struct Ranking {
    nodes: Arc<[NodeKey]>,
    with_bytes: Arc<[NodeLocality]>,
}

/// The rankings that were computed since they last expired.
#[derive(Debug, Default)]
struct RankingCache {
    nodes: NodesByHost,
    by_files: BTreeMap<Arc<[InputFile]>, Ranking>,
}

impl RankingCache {
    fn get(&mut self, files: &Arc<[InputFile]>, holders: &impl ContentHolders) -> &Ranking {
        self.by_files.entry(Arc::clone(files)).or_insert_with(|| {
            let ranked = self.nodes.rank(files, |content| holders.of(content));
            let nodes = ranked.iter().map(|locality| locality.node).collect();
            Ranking { nodes, with_bytes: ranked.into() }
        })
    }
}

#[derive(Debug)]
pub struct Locality {
    pool: PoolKey,
    /// Inputs of tasks that are upcoming.
    known_inputs: BTreeMap<TaskKey, Arc<[InputFile]>>,
    /// The tasks that were learned since the [`InputIndex`] was last updated.
    unindexed: Vec<TaskKey>,
    /// The stored jobs whose first tasks were looked up while no host held a large file.
    sampled_jobs: BTreeSet<JobKey>,
    rankings: RankingCache,
    ranked_at: Option<Timestamp>,
    /// Whether the [`InputIndex`] was built from rankings that have expired.
    is_index_stale: bool,
    /// When the nodes were last listed, and how many there were.
    nodes_listed: Option<(Timestamp, u32)>,
}

impl Locality {
    pub fn new(pool: PoolKey) -> Locality {
        Locality {
            pool,
            known_inputs: BTreeMap::new(),
            unindexed: Vec::new(),
            sampled_jobs: BTreeSet::new(),
            rankings: RankingCache::default(),
            ranked_at: None,
            is_index_stale: false,
            nodes_listed: None,
        }
    }

    /// Returns the upcoming tasks whose inputs still have to be [`learned`](Locality::learn).
    pub fn unknown(
        &mut self,
        dispatcher: &Dispatcher,
        cluster: &Cluster,
        holders: &impl ContentHolders,
    ) -> Vec<TaskKey> {
        if holders.is_empty() && !self.knows_large_inputs() {
            self.known_inputs.clear();
            return self.sample_stored_jobs(cluster);
        }

        let upcoming = dispatcher.upcoming(cluster, UPCOMING_MAX);
        let mut previous = std::mem::take(&mut self.known_inputs);
        let mut unknown = Vec::new();
        for task in upcoming {
            match previous.remove(&task) {
                Some(inputs) => drop(self.known_inputs.insert(task, inputs)),
                None => unknown.push(task),
            }
        }
        unknown
    }

    /// Returns the first tasks of the stored jobs that were not sampled yet. If those have large
    /// inputs, they must be spread and hinted before any host holds a file.
    fn sample_stored_jobs(&mut self, cluster: &Cluster) -> Vec<TaskKey> {
        let Some(view) = cluster.pool_ready(self.pool) else { return Vec::new() };
        let next_jobs = view.people().flat_map(|(_, jobs)| jobs.take(UPCOMING_JOBS_MAX));
        let is_new = |job: &JobKey| is_stored(cluster, *job) && !self.sampled_jobs.contains(job);
        let jobs: Vec<JobKey> =
            next_jobs.take(SAMPLED_JOBS_MAX).map(|ready| ready.job).filter(is_new).collect();
        if jobs.is_empty() || PoolLayout::of(cluster, self.pool).is_none() {
            return Vec::new();
        }

        self.sampled_jobs.retain(|job| view.tasks(*job).next().is_some());
        self.sampled_jobs.extend(&jobs);
        let first_tasks = |job: JobKey| {
            view.tasks(job).flat_map(|(_, tasks)| tasks.iter()).take(UPCOMING_MAX / jobs.len())
        };
        jobs.iter().copied().flat_map(first_tasks).collect()
    }

    pub fn learn(&mut self, inputs: TaskInputs) {
        self.unindexed = inputs.iter().map(|(task, _)| *task).collect();
        self.known_inputs.extend(inputs);
    }

    fn knows_large_inputs(&self) -> bool {
        self.known_inputs.values().any(|inputs| !inputs.is_empty())
    }

    /// Ranks the nodes by locality for each task whose inputs are known.
    pub fn near(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        holders: &impl ContentHolders,
    ) -> NodesByLocality {
        if !self.knows_large_inputs() {
            return NodesByLocality::default();
        }

        let node_count = cluster.nodes_of(self.pool, None).count() as u32;
        if self.nodes_listed.is_none_or(|(at, previous_count)| {
            previous_count != node_count || now.since_ms(at) >= NODE_MAP_TTL_MS
        }) {
            self.rankings.nodes = NodesByHost::for_pool(cluster, self.pool);
            self.nodes_listed = Some((now, node_count));
            self.ranked_at = None;
        }

        if self.ranked_at.is_none_or(|at| now.since_ms(at) >= RANKING_TTL_MS) {
            self.rankings.by_files.clear();
            self.ranked_at = Some(now);
            self.is_index_stale = true;
        }

        let rankings = &mut self.rankings;
        let with_inputs = self.known_inputs.iter().filter(|(_, inputs)| !inputs.is_empty());
        with_inputs
            .map(|(task, inputs)| (*task, Arc::clone(&rankings.get(inputs, holders).nodes)))
            .collect()
    }

    /// Adds the newly learned tasks to `index`, or all tasks if [`Locality::near`] has just let the
    /// rankings expire.
    pub(crate) fn update_index(
        &mut self,
        cluster: &Cluster,
        holders: &impl ContentHolders,
        index: &mut InputIndex,
    ) {
        let mut tasks = std::mem::take(&mut self.unindexed);
        if !self.knows_large_inputs() {
            index.clear_tasks(|_| false);
            return;
        }

        let is_stale = std::mem::take(&mut self.is_index_stale);
        if is_stale {
            tasks = self.known_inputs.keys().copied().collect();
        }

        let mut by_job: BTreeMap<JobKey, TaskInputs> = BTreeMap::new();
        for task in tasks {
            if let Some(files) = self.known_inputs.get(&task)
                && let Some(record) = cluster.task(task)
                && is_stored(cluster, record.job)
            {
                by_job.entry(record.job).or_default().push((task, Arc::clone(files)));
            }
        }
        if !by_job.is_empty() {
            match PoolLayout::of(cluster, self.pool) {
                Some(layout) => index.layout = layout,
                None => by_job.clear(),
            }
        }

        if is_stale {
            index.clear_tasks(|job| by_job.contains_key(&job));
        }
        for (job, tasks) in &by_job {
            index.add_tasks(cluster, *job, tasks, |files| {
                Arc::clone(&self.rankings.get(files, holders).with_bytes)
            });
        }
    }
}

fn is_stored(cluster: &Cluster, job: JobKey) -> bool {
    cluster.job(job).is_some_and(|job| job.spec.stored.is_some())
}
