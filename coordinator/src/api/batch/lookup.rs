//! State lookups for responses. They run under the read lock and copy at most one page.
//!
//! Lists are read in batches. A batch ends when it has enough items or when its time under the lock
//! ([`ReadBudget`]) is used up, so a filter that matches few records never holds the lock for long.

use super::errors::{Code, Error};
use super::record_copies::{
    BatchJobView, BatchPoolView, BatchStats, BatchTaskView, LastNode, NodeView,
    PreparationStatusView, PrepareReleaseView, RecentTaskView, ScheduleView, SubtaskView,
};
use crate::api::odata::{FilterValue, ODataFilter};
use crate::engine::{Engine, ReadBudget};
use lote_core::state::{
    ApplicationRecord, ChorePlace, ChoreRecord, Cluster, JobRecord, NodeRecord, PoolRecord,
    ScheduleRecord, SubtaskRecord, TaskRecord, TaskTimes,
};
use lote_types::model::{
    AccountId, ApplicationId, AttemptRef, JobId, JobKey, NodeKey, PoolId, PoolKey, ScheduleId,
    ScheduleKey, TaskId, Timestamp, Usage,
};
use lote_types::protocol::logins::LOGINS_LABEL;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Part of a list, and the position at which the list continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListSlice<T> {
    pub items: Vec<T>,
    /// Position of the last record examined, if more records may follow.
    pub next: Option<String>,
}

impl<T> ListSlice<T> {
    pub fn empty() -> ListSlice<T> {
        ListSlice { items: Vec::new(), next: None }
    }
}

/// Collects records that pass the filter, until there are `limit` items or the time allowed under
/// the read lock is used up.
pub fn collect_slice<R, T>(
    records: impl Iterator<Item = R>,
    limit: usize,
    matches: impl Fn(&R) -> bool,
    position: impl Fn(&R) -> String,
    mut view: impl FnMut(&R) -> Option<T>,
) -> ListSlice<T> {
    let mut items = Vec::new();
    let mut last = None;
    let mut records = records.peekable();
    let mut budget = ReadBudget::begin();

    while items.len() < limit && !budget.is_over() {
        let Some(record) = records.next() else { break };
        if matches(&record) {
            items.extend(view(&record));
        }
        last = Some(record);
    }

    let next = last.filter(|_| records.peek().is_some()).map(|record| position(&record));
    ListSlice { items, next }
}

/// Looks up an account by name, ignoring case, and returns its id and keys.
pub fn account(cluster: &Cluster, name: &str) -> Option<(AccountId, Vec<Vec<u8>>)> {
    let (id, record) = cluster.account_by_name(&name.to_ascii_lowercase())?;
    Some((id, record.keys.clone()))
}

pub fn pool_record<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    id: &str,
) -> Result<&'c PoolRecord, Error> {
    // An invalid id is reported as not found.
    let id = PoolId::new(id).map_err(|_| Code::PoolNotFound)?;
    Ok(cluster.pool_by_id(account, &id).ok_or(Code::PoolNotFound)?)
}

fn pool_view(cluster: &Cluster, record: &PoolRecord) -> BatchPoolView {
    let counts = cluster.node_counts(record.key);
    BatchPoolView {
        record: record.clone(),
        scaling: cluster.pool_scaling(record.key).cloned().unwrap_or_default(),
        current_dedicated: counts.total(true),
        current_low_priority: counts.total(false),
    }
}

pub fn pool(cluster: &Cluster, account: AccountId, id: &str) -> Result<BatchPoolView, Error> {
    Ok(pool_view(cluster, pool_record(cluster, account, id)?))
}

fn pool_property<'a>(cluster: &Cluster, record: &'a PoolRecord, path: &str) -> FilterValue<'a> {
    match path {
        "id" => FilterValue::Text(record.id.as_str()),
        "state" => FilterValue::Text(record.state.as_str()),
        "stateTransitionTime" => FilterValue::Time(record.state_changed),
        "allocationState" => FilterValue::Text(record.allocation.as_str()),
        "allocationStateTransitionTime" => FilterValue::Time(record.allocation_changed),
        "creationTime" => FilterValue::Time(record.created),
        "lastModified" => FilterValue::Time(record.version.modified),
        "enableAutoScale" => FilterValue::Boolean(
            cluster.pool_scaling(record.key).is_some_and(|scaling| scaling.settings.is_some()),
        ),
        "vmSize" => FilterValue::Text(&record.spec.vm_size),
        "enableInterNodeCommunication" => {
            FilterValue::Boolean(record.spec.inter_node_communication)
        }
        _ => FilterValue::Absent,
    }
}

/// Parses the continuation token of a pool list; `Err` if this service did not produce it.
fn parse_pool_cursor(cursor: Option<&str>) -> Result<Option<PoolKey>, Error> {
    cursor.map(|text| text.parse().map(PoolKey).map_err(|_| invalid_skip_token())).transpose()
}

/// Lists the applications that have a package, ordered by id.
pub fn applications(
    cluster: &Cluster,
    account: AccountId,
    cursor: Option<&str>,
    limit: usize,
) -> Result<ListSlice<ApplicationRecord>, Error> {
    let cursor = cursor
        .map(|text| ApplicationId::new(text).map_err(|_| invalid_skip_token()))
        .transpose()?;
    let remaining = cluster
        .applications(account)
        .filter(|record| cursor.as_ref().is_none_or(|cursor| record.id > *cursor));
    let with_packages = remaining.filter(|record| !record.packages.is_empty());

    Ok(collect_slice(
        with_packages,
        limit,
        |_| true,
        |record| record.id.to_string(),
        |record| Some((*record).clone()),
    ))
}

pub fn application(
    cluster: &Cluster,
    account: AccountId,
    id: &str,
) -> Result<ApplicationRecord, Error> {
    let id = ApplicationId::new(id).map_err(|_| Code::ApplicationNotFound)?;
    let record = cluster.application(account, &id).filter(|record| !record.packages.is_empty());
    Ok(record.cloned().ok_or(Code::ApplicationNotFound)?)
}

fn invalid_skip_token() -> Error {
    Error::query(
        Code::InvalidQueryParameterValue,
        "$skiptoken",
        "",
        "it was not issued by this service",
    )
}

/// Lists pools in the order of creation.
pub fn pools(
    cluster: &Cluster,
    account: AccountId,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<BatchPoolView>, Error> {
    let cursor = parse_pool_cursor(cursor)?;
    Ok(collect_slice(
        cluster.pools(account, cursor),
        limit,
        |record| {
            filter.is_none_or(|filter| {
                filter.matches(&|path: &str| pool_property(cluster, record, path))
            })
        },
        |record| record.key.to_string(),
        |record| Some(pool_view(cluster, record)),
    ))
}

/// Maps pools through `view` in the order of creation, skipping pools for which it returns `None`.
pub(crate) fn map_pools<T>(
    cluster: &Cluster,
    account: AccountId,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
    view: impl Fn(&PoolRecord) -> Option<T>,
) -> Result<ListSlice<T>, Error> {
    let cursor = parse_pool_cursor(cursor)?;
    let matches = |record: &PoolRecord, filter: &ODataFilter| {
        filter.matches(&|path: &str| match path {
            "poolId" => FilterValue::Text(record.id.as_str()),
            _ => FilterValue::Absent,
        })
    };

    Ok(collect_slice(
        cluster.pools(account, cursor),
        limit,
        |record| filter.is_none_or(|filter| matches(record, filter)),
        |record| record.key.to_string(),
        |record| view(record),
    ))
}

pub(crate) fn node_record<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    pool: &str,
    id: &str,
) -> Result<(&'c PoolRecord, &'c NodeRecord), Error> {
    let pool = pool_record(cluster, account, pool)?;
    Ok((pool, cluster.node_by_id(pool.key, id).ok_or(Code::NodeNotFound)?))
}

fn node_view(cluster: &Cluster, pool: &PoolRecord, record: &NodeRecord) -> NodeView {
    let load = cluster.node_load(record.key);
    let host = cluster.host(record.host);

    let recent = record.recent.iter().filter_map(|recent| {
        let subtask = cluster.subtask(recent.task);
        let task = cluster.task(subtask.map_or(recent.task, |subtask| subtask.task))?;
        let job = cluster.job(task.job)?.id.clone();
        let attempt = subtask.map_or(task.attempt_ref(), |subtask| subtask.attempt_ref());
        let container = container_id(cluster, attempt);
        let subtask = subtask.map(|subtask| subtask.number);
        Some(RecentTaskView { job, record: task.clone(), subtask, container })
    });

    NodeView {
        record: record.clone(),
        pool: pool.id.clone(),
        pool_spec: Arc::clone(&pool.spec),
        running: load.running,
        running_slots: load.running_slots,
        recent: recent.collect(),
        address: host.map(|host| ip_address(&host.address)).unwrap_or_default(),
        software: host.map(|host| host.software.clone()).unwrap_or_default(),
        login_port: host.and_then(|host| {
            let (_, port) = host.capacity.labels.iter().find(|(name, _)| name == LOGINS_LABEL)?;
            port.parse().ok()
        }),
    }
}

/// Extracts the IP address from a host's address, which may be `address:port` or a multiaddress.
fn ip_address(address: &str) -> String {
    if let Some(rest) = address.strip_prefix("/ip4/").or_else(|| address.strip_prefix("/ip6/")) {
        return rest.split('/').next().unwrap_or_default().to_owned();
    }
    match address.parse::<std::net::SocketAddr>() {
        Ok(socket) => socket.ip().to_string(),
        Err(_) => address.to_owned(),
    }
}

pub fn node(
    cluster: &Cluster,
    account: AccountId,
    pool: &str,
    id: &str,
) -> Result<NodeView, Error> {
    let (pool, record) = node_record(cluster, account, pool, id)?;
    Ok(node_view(cluster, pool, record))
}

fn node_property<'a>(record: &'a NodeRecord, path: &str) -> FilterValue<'a> {
    let start_task = record.start_task.as_ref();
    match path {
        "state" => FilterValue::Text(record.state.as_str()),
        "stateTransitionTime" => FilterValue::Time(record.state_changed),
        "lastBootTime" => FilterValue::Time(record.booted.unwrap_or(record.allocated)),
        "allocationTime" => FilterValue::Time(record.allocated),
        "startTaskInfo/state" => {
            FilterValue::text(start_task.map(super::responses::node::start_task_state))
        }
        "startTaskInfo/startTime" => FilterValue::time(start_task.map(|info| info.start_time)),
        "startTaskInfo/endTime" => FilterValue::time(start_task.and_then(|info| info.end_time)),
        "startTaskInfo/exitCode" => FilterValue::number(start_task.and_then(|info| info.exit_code)),
        "startTaskInfo/result" => FilterValue::text(
            start_task.and_then(|info| info.result).map(super::responses::result_text),
        ),
        _ => FilterValue::Absent,
    }
}

/// Lists a pool's nodes, ordered by allocation time, then id.
pub fn nodes(
    cluster: &Cluster,
    account: AccountId,
    pool: &str,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<NodeView>, Error> {
    let pool = pool_record(cluster, account, pool)?;
    let parse_cursor = |text: &str| {
        let (time, id) = text.split_once('/')?;
        Some((Timestamp(time.parse().ok()?), id.to_owned()))
    };
    let cursor =
        cursor.map(|text| parse_cursor(text).ok_or_else(invalid_skip_token)).transpose()?;

    Ok(collect_slice(
        cluster.nodes_of(pool.key, cursor),
        limit,
        |record| {
            filter.is_none_or(|filter| filter.matches(&|path: &str| node_property(record, path)))
        },
        |record| format!("{}/{}", record.allocated.0, record.id),
        |record| Some(node_view(cluster, pool, record)),
    ))
}

pub fn job_record<'c>(
    cluster: &'c Cluster,
    account: AccountId,
    id: &str,
) -> Result<&'c JobRecord, Error> {
    let id = JobId::new(id).map_err(|_| Code::JobNotFound)?;
    Ok(cluster.job_by_id(account, &id).ok_or(Code::JobNotFound)?)
}

fn job_view(cluster: &Cluster, record: &JobRecord) -> BatchJobView {
    let ends = Some((record.counts.succeeded, record.counts.failed));
    BatchJobView {
        stats: BatchStats {
            since: record.created,
            times: cluster.job_times(record.key),
            used: cluster.job_usage(record.key),
            ends,
        },
        record: record.clone(),
    }
}

/// Statistics summed over several jobs.
#[derive(Default)]
struct JobStatsSum {
    times: TaskTimes,
    used: Usage,
    ends: (u64, u64),
}

impl JobStatsSum {
    fn add(&mut self, cluster: &Cluster, job: &JobRecord) {
        self.times.add(&cluster.job_times(job.key));
        self.used.add(&cluster.job_usage(job.key));
        self.ends = (self.ends.0 + job.counts.succeeded, self.ends.1 + job.counts.failed);
    }

    fn since(self, into_stats: Timestamp) -> BatchStats {
        BatchStats { since: into_stats, times: self.times, used: self.used, ends: Some(self.ends) }
    }
}

/// Sums the statistics of all jobs of an account.
pub(crate) async fn account_stats(engine: &Engine, account: AccountId) -> BatchStats {
    let mut since = Timestamp::MAX;
    let mut sum = JobStatsSum::default();
    let mut cursor = None;

    let summing = engine.read_in_batches(|cluster, budget| {
        let start_after = cursor.take();
        since = since.min(cluster.clock());
        for job in cluster.jobs(account, start_after.as_ref()) {
            since = since.min(job.created);
            sum.add(cluster, job);
            if budget.is_over() {
                cursor = Some(job.id.clone());
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    summing.await;

    sum.since(since)
}

pub fn job(cluster: &Cluster, account: AccountId, id: &str) -> Result<BatchJobView, Error> {
    Ok(job_view(cluster, job_record(cluster, account, id)?))
}

fn job_property<'a>(record: &'a JobRecord, path: &str) -> FilterValue<'a> {
    match path {
        "id" => FilterValue::Text(record.id.as_str()),
        "state" => FilterValue::Text(record.state.as_str()),
        "stateTransitionTime" => FilterValue::Time(record.state_changed),
        "creationTime" | "executionInfo/startTime" => FilterValue::Time(record.created),
        "lastModified" => FilterValue::Time(record.version.modified),
        "executionInfo/endTime" => FilterValue::time(record.ended),
        "executionInfo/poolId" => FilterValue::Text(record.spec.pool.as_str()),
        _ => FilterValue::Absent,
    }
}

/// Lists an account's jobs, ordered by id.
pub fn jobs(
    cluster: &Cluster,
    account: AccountId,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<BatchJobView>, Error> {
    let cursor =
        cursor.map(|text| JobId::new(text).map_err(|_| invalid_skip_token())).transpose()?;
    Ok(collect_slice(
        cluster.jobs(account, cursor.as_ref()),
        limit,
        |record| {
            filter.is_none_or(|filter| filter.matches(&|path: &str| job_property(record, path)))
        },
        |record| record.id.to_string(),
        |record| Some(job_view(cluster, record)),
    ))
}

/// Lists a schedule's jobs in the order of creation.
pub fn jobs_of_schedule(
    cluster: &Cluster,
    account: AccountId,
    schedule: &str,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<BatchJobView>, Error> {
    let key = self::schedule(cluster, account, schedule)?.record.key;
    let cursor = cursor
        .map(|text| text.parse().map(JobKey).map_err(|_| invalid_skip_token()))
        .transpose()?;
    Ok(collect_slice(
        cluster.jobs_of_schedule(key, cursor),
        limit,
        |record| {
            filter.is_none_or(|filter| filter.matches(&|path: &str| job_property(record, path)))
        },
        |record| record.key.to_string(),
        |record| Some(job_view(cluster, record)),
    ))
}

/// Lists the status of a job's preparation and release tasks on each node.
pub(crate) fn preparation_statuses(
    cluster: &Cluster,
    account: AccountId,
    id: &str,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<PreparationStatusView>, Error> {
    let job = job_record(cluster, account, id)?;
    let preparation =
        job.spec.preparation.as_ref().ok_or(Code::JobPreparationTaskOrReleaseTaskNotSpecified)?;
    let release = job.spec.release.as_ref();
    let cursor = cursor
        .map(|text| text.parse().map(NodeKey).map_err(|_| invalid_skip_token()))
        .transpose()?;
    let view = |record: &ChoreRecord, task: &TaskId| PrepareReleaseView {
        record: record.clone(),
        task: task.clone(),
        container: container_id(cluster, record.attempt_ref()),
    };

    let statuses =
        cluster.prepared_nodes(job.key, cursor).map(|(prepared, released)| PreparationStatusView {
            job: job.id.clone(),
            preparation: view(prepared, &preparation.spec.id),
            release: released.zip(release).map(|(record, task)| view(record, &task.spec.id)),
        });

    Ok(collect_slice(
        statuses,
        limit,
        |status| {
            filter.is_none_or(|filter| {
                filter.matches(&|path: &str| preparation_property(status, path))
            })
        },
        |status| status.preparation.record.node.to_string(),
        |status| Some(status.clone()),
    ))
}

fn preparation_property<'a>(status: &'a PreparationStatusView, path: &str) -> FilterValue<'a> {
    let record = &status.preparation.record;
    let (chore, property) = match path.split_once('/') {
        Some(("jobPreparationTaskExecutionInfo", property)) => (Some(record), property),
        Some(("jobReleaseTaskExecutionInfo", property)) => {
            (status.release.as_ref().map(|release| &release.record), property)
        }
        _ => (None, path),
    };

    match (property, chore) {
        ("poolId", None) => FilterValue::Text(record.pool.as_str()),
        ("nodeId", None) => FilterValue::Text(&record.node_id),
        ("state", Some(chore)) => {
            FilterValue::Text(if chore.is_open() { "running" } else { "completed" })
        }
        ("startTime", Some(chore)) => FilterValue::Time(chore.started.unwrap_or(chore.given)),
        ("endTime", Some(chore)) => FilterValue::time(chore.ended),
        ("exitCode", Some(chore)) => FilterValue::number(chore.exit_code),
        ("result", Some(chore)) => FilterValue::text(match chore.place {
            ChorePlace::Completed { result } => Some(super::responses::result_text(result)),
            _ => None,
        }),
        _ => FilterValue::Absent,
    }
}

fn schedule_view(cluster: &Cluster, key: ScheduleKey) -> Option<ScheduleView> {
    let record = cluster.schedule(key)?;
    let next_run = record.next_run(cluster.clock());
    Some(ScheduleView { record: record.clone(), next_run, stats: None })
}

/// Sums the statistics of a schedule's existing jobs.
pub(crate) async fn schedule_stats(engine: &Engine, schedule: &ScheduleRecord) -> BatchStats {
    let mut sum = JobStatsSum::default();
    let mut cursor = None;

    let summing = engine.read_in_batches(|cluster, budget| {
        for job in cluster.jobs_of_schedule(schedule.key, cursor) {
            sum.add(cluster, job);
            if budget.is_over() {
                cursor = Some(job.key);
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    summing.await;

    sum.since(schedule.created)
}

pub fn schedule(cluster: &Cluster, account: AccountId, id: &str) -> Result<ScheduleView, Error> {
    let id = ScheduleId::new(id).map_err(|_| Code::JobScheduleNotFound)?;
    let key = cluster.schedule_by_id(account, &id).ok_or(Code::JobScheduleNotFound)?;
    Ok(schedule_view(cluster, key).ok_or(Code::JobScheduleNotFound)?)
}

fn schedule_property<'a>(record: &'a ScheduleRecord, path: &str) -> FilterValue<'a> {
    match path {
        "id" => FilterValue::Text(record.id.as_str()),
        "state" => FilterValue::Text(record.state.as_str()),
        "stateTransitionTime" => FilterValue::Time(record.state_changed),
        "creationTime" => FilterValue::Time(record.created),
        "lastModified" => FilterValue::Time(record.version.modified),
        "executionInfo/endTime" => FilterValue::time(record.ended),
        "schedule/doNotRunUntil" => FilterValue::time(record.spec.recurrence.not_before),
        "schedule/doNotRunAfter" => FilterValue::time(record.spec.recurrence.not_after),
        _ => FilterValue::Absent,
    }
}

/// Lists an account's job schedules, ordered by id.
pub fn schedules(
    cluster: &Cluster,
    account: AccountId,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<ScheduleView>, Error> {
    let cursor =
        cursor.map(|text| ScheduleId::new(text).map_err(|_| invalid_skip_token())).transpose()?;
    Ok(collect_slice(
        cluster.schedules(account, cursor.as_ref()),
        limit,
        |record| {
            filter
                .is_none_or(|filter| filter.matches(&|path: &str| schedule_property(record, path)))
        },
        |record| record.id.to_string(),
        |record| schedule_view(cluster, record.key),
    ))
}

pub(crate) fn task_view(cluster: &Cluster, job: &JobRecord, record: &TaskRecord) -> BatchTaskView {
    BatchTaskView {
        job: job.id.clone(),
        record: TaskRecord { slots: cluster.required_slots(record), ..record.clone() },
        place: task_last_node(cluster, record),
        ties: cluster.task_ties(record).cloned(),
        container: container_id(cluster, record.attempt_ref()),
        stats: BatchStats {
            since: record.created,
            times: cluster.task_times(record),
            used: Usage::default(),
            ends: None,
        },
    }
}

fn container_id(cluster: &Cluster, attempt: AttemptRef) -> Option<String> {
    cluster.container_of(attempt).map(str::to_owned)
}

/// The node where the task's latest attempt runs or ran; `None` if the task never started, even if
/// it was assigned to a node.
pub(crate) fn task_last_node(cluster: &Cluster, record: &TaskRecord) -> Option<LastNode> {
    record.started?;
    last_node(cluster, record.last_node?)
}

fn last_node(cluster: &Cluster, key: NodeKey) -> Option<LastNode> {
    if let Some(node) = cluster.node(key) {
        let pool = cluster.pool(node.pool)?.id.clone();
        return Some(LastNode { pool, node: node.id.clone(), key: Some(key) });
    }

    let departed = cluster.departed_node(key)?;
    Some(LastNode { pool: departed.pool.clone(), node: departed.id.clone(), key: None })
}

pub fn task(
    cluster: &Cluster,
    account: AccountId,
    job: &str,
    id: &str,
) -> Result<BatchTaskView, Error> {
    let job = job_record(cluster, account, job)?;
    let id = TaskId::new(id).map_err(|_| Code::TaskNotFound)?;
    let record = cluster.task_by_id(job.key, &id).ok_or(Code::TaskNotFound)?;
    Ok(task_view(cluster, job, record))
}

/// Returns a task and its subtasks, without subtask 0 (on the primary node).
pub fn subtasks(
    cluster: &Cluster,
    account: AccountId,
    job: &str,
    id: &str,
) -> Result<(BatchTaskView, Vec<SubtaskView>), Error> {
    let task = task(cluster, account, job, id)?;
    let subtasks = cluster.subtasks_of(task.record.key).filter(|subtask| subtask.number > 0);

    let view = |record: &SubtaskRecord| SubtaskView {
        record: record.clone(),
        place: last_node(cluster, record.node),
        container: container_id(cluster, record.attempt_ref()),
    };
    let subtasks = subtasks.map(view).collect();
    Ok((task, subtasks))
}

fn task_property<'a>(record: &'a TaskRecord, path: &str) -> FilterValue<'a> {
    match path {
        "id" => FilterValue::Text(record.id.as_str()),
        "state" => FilterValue::Text(record.state().as_str()),
        "stateTransitionTime" => FilterValue::Time(record.state_changed),
        "creationTime" => FilterValue::Time(record.created),
        "lastModified" | "lastModifiedTime" => FilterValue::Time(record.version.modified),
        "executionInfo/startTime" => FilterValue::time(super::responses::task::start_time(record)),
        "executionInfo/endTime" => FilterValue::time(record.ended),
        "executionInfo/exitCode" => FilterValue::number(record.exit_code),
        "executionInfo/result" => FilterValue::text(
            super::responses::task::result(record).map(super::responses::result_text),
        ),
        _ => FilterValue::Absent,
    }
}

/// Whether the job's counts alone show that no task can pass the filter.
fn no_task_can_match(job: &JobRecord, filter: &ODataFilter) -> bool {
    let Some(states) = filter.pinned("state") else { return false };
    let counts = &job.counts;
    !states.iter().any(|state| match state.as_str() {
        "active" => counts.active > 0,
        // `preparing` counts as running.
        "running" | "preparing" => counts.running > 0,
        "completed" => counts.succeeded + counts.failed > 0,
        _ => false,
    })
}

/// Lists a job's tasks, ordered by id. The caller reads their specs from disk by key.
pub fn tasks(
    cluster: &Cluster,
    account: AccountId,
    job: &str,
    cursor: Option<&str>,
    limit: usize,
    filter: Option<&ODataFilter>,
) -> Result<ListSlice<BatchTaskView>, Error> {
    let job = job_record(cluster, account, job)?;
    let cursor =
        cursor.map(|text| TaskId::new(text).map_err(|_| invalid_skip_token())).transpose()?;
    if filter.is_some_and(|filter| no_task_can_match(job, filter)) {
        return Ok(ListSlice::empty());
    }

    // Scan only unfinished tasks if the filter allows it: a job may have millions of completed
    // tasks and few unfinished ones.
    let only_open = filter
        .and_then(|filter| filter.pinned("state"))
        .is_some_and(|states| states.iter().all(|state| state.as_str() != "completed"));
    let open = only_open.then(|| cluster.open_tasks_of(job.key, cursor.as_ref())).flatten();
    let all = open.is_none().then(|| cluster.tasks_of(job.key, cursor.as_ref()));

    Ok(collect_slice(
        open.into_iter().flatten().chain(all.into_iter().flatten()),
        limit,
        |record| {
            filter.is_none_or(|filter| filter.matches(&|path: &str| task_property(record, path)))
        },
        |record| record.id.to_string(),
        |record| Some(task_view(cluster, job, record)),
    ))
}

/// Counts the tasks of the whole cluster by state: active, running, succeeded, failed.
pub(crate) async fn task_totals(engine: &Engine) -> [u64; 4] {
    let mut totals = [0; 4];
    let mut cursor = JobKey::default();

    let summing = engine.read_in_batches(|cluster, budget| {
        for job in cluster.jobs_after(cursor) {
            let counts = &job.counts;
            let parts = [counts.active, counts.running, counts.succeeded, counts.failed];
            totals.iter_mut().zip(parts).for_each(|(total, part)| *total += part);
            if budget.is_over() {
                cursor = job.key;
                return ControlFlow::Continue(());
            }
        }
        ControlFlow::Break(())
    });
    summing.await;

    totals
}

/// Returns a job's internal key, for callers that need nothing else of the job.
pub fn job_key(cluster: &Cluster, account: AccountId, id: &str) -> Result<JobKey, Error> {
    Ok(job_record(cluster, account, id)?.key)
}
