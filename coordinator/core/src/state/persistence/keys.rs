//! Keys of store rows: `[account u32][table u8][key…]`, all big-endian. This keeps the rows of one
//! account's table adjacent, and makes sequentially numbered records append in key order (sled
//! needs that; `docs/development/dependencies.md`).

mod tables;

pub use tables::StoreTable;

use crate::state::command::CursorKey;
use crate::state::records::{Day, Dependency};
use lote_types::model::{
    AccountId, ApplicationId, Attempt, HostKey, JobKey, NodeKey, PoolKey, RemoteName, ScheduleKey,
    TaskId, TaskKey, TokenId,
};
use smallvec::SmallVec;

/// The pseudo account id used in the keys of cluster-wide rows.
pub const CLUSTER: AccountId = AccountId(0);

/// Length of the key prefix (account and table), in bytes.
pub const HEAD_BYTES: usize = 5;
const INLINE_BYTES: usize = 16;

/// The key of a row. Keys of numbered records are short and need no heap allocation.
pub type RowKey = SmallVec<[u8; INLINE_BYTES]>;

/// Builds a row key from the account, the table and the table-specific bytes `rest`.
#[inline]
pub fn key(account: AccountId, table: StoreTable, rest: &[u8]) -> RowKey {
    let mut buffer = [0; INLINE_BYTES];
    let (head, tail) = buffer.split_at_mut(HEAD_BYTES);
    head[..4].copy_from_slice(&account.0.to_be_bytes());
    head[4] = table as u8;

    match tail.get_mut(..rest.len()) {
        Some(tail) => {
            tail.copy_from_slice(rest);
            RowKey::from_buf_and_len(buffer, HEAD_BYTES + rest.len())
        }
        None => head.iter().chain(rest).copied().collect(),
    }
}

/// Splits a row key into account, table and the remaining bytes.
pub fn split(key: &[u8]) -> Option<(AccountId, StoreTable, &[u8])> {
    let (account, rest) = key.split_first_chunk::<4>()?;
    let (table, rest) = rest.split_first()?;
    Some((AccountId(u32::from_be_bytes(*account)), StoreTable::from_byte(*table)?, rest))
}

pub fn audit(number: u64) -> RowKey {
    key(CLUSTER, StoreTable::Audit, &number.to_be_bytes())
}

pub fn task_spec(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::TaskSpec, &task.0.to_be_bytes())
}

pub fn chore(account: AccountId, chore: TaskKey) -> RowKey {
    key(account, StoreTable::Chore, &chore.0.to_be_bytes())
}

/// The row that marks a task as running on several nodes.
pub fn gang(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::Gang, &task.0.to_be_bytes())
}

pub fn subtask(account: AccountId, subtask: TaskKey) -> RowKey {
    key(account, StoreTable::Subtask, &subtask.0.to_be_bytes())
}

pub fn application(account: AccountId, id: &ApplicationId) -> RowKey {
    key(account, StoreTable::Application, id.folded().as_bytes())
}

pub fn pool_scaling(account: AccountId, pool: PoolKey) -> RowKey {
    key(account, StoreTable::PoolScaling, &pool.0.to_be_bytes())
}

/// The key of the row with a pool's autoscale samples for one half hour (`block`).
pub(crate) fn pool_samples(account: AccountId, pool: PoolKey, block: u32) -> RowKey {
    let mut rest = [0; 8];
    rest[..4].copy_from_slice(&pool.0.to_be_bytes());
    rest[4..].copy_from_slice(&block.to_be_bytes());
    key(account, StoreTable::PoolSamples, &rest)
}

/// The key of a past attempt's row. Keys repeat every [`crate::state::PAST_ATTEMPTS_MAX`] attempts,
/// so newer attempts overwrite older ones.
pub fn past_attempt(account: AccountId, task: TaskKey, attempt: Attempt) -> RowKey {
    key(account, StoreTable::PastAttempt, &attempt_bytes(task, attempt))
}

/// The key of a copy of the first attempt's row, which no later attempt overwrites.
pub fn first_attempt(account: AccountId, task: TaskKey) -> RowKey {
    let mut rest = attempt_bytes(task, Attempt(0));
    rest[8] = u8::MAX;
    key(account, StoreTable::PastAttempt, &rest)
}

fn attempt_bytes(task: TaskKey, attempt: Attempt) -> [u8; 9] {
    let mut rest = [0; 9];
    rest[..8].copy_from_slice(&task.0.to_be_bytes());
    rest[8] = (attempt.0 % crate::state::PAST_ATTEMPTS_MAX) as u8;
    rest
}

/// The key of a task array's row. `array` is the task key reserved for its first task.
pub fn array(account: AccountId, array: TaskKey) -> RowKey {
    key(account, StoreTable::Array, &array.0.to_be_bytes())
}

/// The key of an array segment's row. `first` is the segment's first task.
pub(crate) fn array_segment(account: AccountId, first: TaskKey) -> RowKey {
    key(account, StoreTable::Stretch, &first.0.to_be_bytes())
}

/// The row of an attempt's resource usage; a later attempt overwrites it as with [`past_attempt`].
pub fn usage(account: AccountId, task: TaskKey, attempt: Attempt) -> RowKey {
    key(account, StoreTable::Usage, &attempt_bytes(task, attempt))
}

pub fn peak(account: AccountId, task: TaskKey, attempt: Attempt) -> RowKey {
    key(account, StoreTable::Peak, &attempt_bytes(task, attempt))
}

pub fn result(account: AccountId, task: TaskKey, attempt: Attempt) -> RowKey {
    key(account, StoreTable::Result, &attempt_bytes(task, attempt))
}

/// The key of the row that records the container of a task, subtask, job preparation task or job
/// release task.
pub fn task_container(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::TaskContainer, &task.0.to_be_bytes())
}

pub fn job_usage(account: AccountId, job: JobKey) -> RowKey {
    key(account, StoreTable::JobUsage, &job.0.to_be_bytes())
}

/// The key of the row with the total duration of a task's earlier attempts, in milliseconds.
pub(crate) fn past_time(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::PastTime, &task.0.to_be_bytes())
}

pub fn pool(account: AccountId, pool: PoolKey) -> RowKey {
    key(account, StoreTable::Pool, &pool.0.to_be_bytes())
}

pub fn job(account: AccountId, job: JobKey) -> RowKey {
    key(account, StoreTable::Job, &job.0.to_be_bytes())
}

pub fn task(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::Task, &task.0.to_be_bytes())
}

pub fn node(account: AccountId, node: NodeKey) -> RowKey {
    key(account, StoreTable::Node, &node.0.to_be_bytes())
}

pub fn host(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::Host, &host.0.to_be_bytes())
}

pub(crate) fn host_load(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::HostLoad, &host.0.to_be_bytes())
}

pub fn planned_drain(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::PlannedDrain, &host.0.to_be_bytes())
}

pub(crate) fn gang_end(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::GangEnd, &task.0.to_be_bytes())
}

pub fn division(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::Division, &task.0.to_be_bytes())
}

pub fn idle(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::Idle, &task.0.to_be_bytes())
}

pub(in crate::state) fn storing(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::Storing, &task.0.to_be_bytes())
}

pub(in crate::state) fn warm_attempt(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::WarmAttempt, &task.0.to_be_bytes())
}

pub(in crate::state) fn ran_in(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::RanIn, &task.0.to_be_bytes())
}

pub fn eligible(account: AccountId, job: JobKey) -> RowKey {
    key(account, StoreTable::Eligible, &job.0.to_be_bytes())
}

pub fn host_history(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::HostHistory, &host.0.to_be_bytes())
}

pub(crate) fn host_boot(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::HostBoot, &host.0.to_be_bytes())
}

pub fn reboot(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::PendingReboot, &host.0.to_be_bytes())
}

pub(crate) fn departed_host(node: NodeKey) -> RowKey {
    key(CLUSTER, StoreTable::DepartedHost, &node.0.to_be_bytes())
}

pub fn last_backup() -> RowKey {
    key(CLUSTER, StoreTable::LastBackup, &[])
}

pub(crate) fn backup_schedules() -> RowKey {
    key(CLUSTER, StoreTable::BackupSchedules, &[])
}

pub(crate) fn hook_faults(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::HookFaults, &host.0.to_be_bytes())
}

pub fn restarts(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::Restarts, &task.0.to_be_bytes())
}

pub(crate) fn unfit_hosts(account: AccountId, job: JobKey) -> RowKey {
    key(account, StoreTable::UnfitHosts, &job.0.to_be_bytes())
}

pub fn clock() -> RowKey {
    key(CLUSTER, StoreTable::Clock, &[])
}

pub(in crate::state) fn unconfirmed_steps() -> RowKey {
    key(CLUSTER, StoreTable::Clock, &[0])
}

pub fn person(name: &str) -> RowKey {
    key(CLUSTER, StoreTable::Person, name.as_bytes())
}

pub fn host_condition(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::HostCondition, &host.0.to_be_bytes())
}

pub fn host_survey(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::HostSurvey, &host.0.to_be_bytes())
}

pub fn temporary_host(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::TemporaryHost, &host.0.to_be_bytes())
}

pub(crate) fn forgotten_host(host: HostKey) -> RowKey {
    key(CLUSTER, StoreTable::ForgottenHost, &host.0.to_be_bytes())
}

pub fn remote(name: &RemoteName) -> RowKey {
    key(CLUSTER, StoreTable::Remote, name.as_str().as_bytes())
}

pub(crate) fn remote_member(peer: &str) -> RowKey {
    key(CLUSTER, StoreTable::RemoteMember, peer.as_bytes())
}

pub fn lease() -> RowKey {
    key(CLUSTER, StoreTable::Lease, &[])
}

pub(crate) fn ready_since(account: AccountId, job: JobKey) -> RowKey {
    key(account, StoreTable::ReadySince, &job.0.to_be_bytes())
}

pub(crate) fn overdue_start(account: AccountId, person: Option<&str>) -> RowKey {
    key(account, StoreTable::OverdueStart, person.unwrap_or_default().as_bytes())
}

/// The key of the row with the last job that was made before cluster version 11.
pub fn last_released_job() -> RowKey {
    key(CLUSTER, StoreTable::Meta, &[20])
}

/// The key of the row with the last job that was made before cluster version 12.
pub fn last_job_before_lending() -> RowKey {
    key(CLUSTER, StoreTable::Meta, &[22])
}

pub fn account(account: AccountId) -> RowKey {
    key(CLUSTER, StoreTable::Account, &account.0.to_be_bytes())
}

pub(in crate::state) fn core_quota(account: AccountId) -> RowKey {
    key(account, StoreTable::CoreQuota, &[])
}

pub(in crate::state) fn credential_history(account: AccountId) -> RowKey {
    key(account, StoreTable::CredentialHistory, &[])
}

pub(in crate::state) fn removed_keys(account: AccountId) -> RowKey {
    key(account, StoreTable::RemovedKeys, &[])
}

pub(in crate::state) fn former_blob_endpoints() -> RowKey {
    key(CLUSTER, StoreTable::FormerBlobEndpoints, &[])
}

/// The key of the row with the state machine's counters and clock.
pub const META: [u8; 6] = [0, 0, 0, 0, StoreTable::Meta as u8, 0];

/// The key of a reply that is cached for idempotent retries, by sequence number.
pub fn cached_reply(sequence: u64) -> RowKey {
    let mut rest = [0; 9];
    rest[0] = 1;
    rest[1..].copy_from_slice(&sequence.to_be_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The row that keeps the name of a removed node.
pub fn departed_node(node: NodeKey) -> RowKey {
    let mut rest = [0; 5];
    rest[0] = 2;
    rest[1..].copy_from_slice(&node.0.to_be_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The key of the row with the most recently allocated schedule number.
pub(crate) fn last_schedule() -> RowKey {
    key(CLUSTER, StoreTable::Meta, &[3])
}

/// The key of the row with the counter that allocates Slurm job numbers to array tasks.
pub fn element_numbers() -> RowKey {
    key(CLUSTER, StoreTable::Meta, &[21])
}

/// The row of a node's progress in a reimage, reboot or similar change.
pub fn renewal(node: NodeKey) -> RowKey {
    let mut rest = [4; 5];
    rest[1..].copy_from_slice(&node.0.to_be_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The row of the packages with which a node ran its start task.
pub(crate) fn start_packages(node: NodeKey) -> RowKey {
    let mut rest = [31; 5];
    rest[1..].copy_from_slice(&node.0.to_be_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The row of a node's own operating system.
pub(crate) fn node_system(node: NodeKey) -> RowKey {
    let mut rest = [30; 5];
    rest[1..].copy_from_slice(&node.0.to_be_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The row that says whether users may reimage nodes.
pub(crate) fn reimage_allowed() -> RowKey {
    key(CLUSTER, StoreTable::Meta, &[5])
}

/// The key of a named cluster-wide limit, such as a number of licences.
pub fn limit(name: &str) -> RowKey {
    let mut rest = vec![6];
    rest.extend_from_slice(name.as_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The key of the per-user cap on the limit `name`.
pub(crate) fn user_limit(name: &str) -> RowKey {
    let mut rest = vec![7];
    rest.extend_from_slice(name.as_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The row of the fair-share rules.
pub fn fair_share_rules() -> RowKey {
    key(CLUSTER, StoreTable::Meta, &[8])
}

/// The key of the row with an account's retention time for ended jobs.
pub fn retention(account: AccountId) -> RowKey {
    let mut rest = vec![9];
    rest.extend_from_slice(&account.0.to_be_bytes());
    key(CLUSTER, StoreTable::Meta, &rest)
}

/// The key of a user's recent usage. `None` stands for jobs without an owner.
pub fn recent_usage(account: AccountId, person: Option<&str>) -> RowKey {
    key(account, StoreTable::Recent, person.unwrap_or_default().as_bytes())
}

/// The key of a usage sample at this `position` within the day.
pub fn sample(account: AccountId, position: u32) -> RowKey {
    key(account, StoreTable::Sample, &position.to_be_bytes())
}

pub(crate) fn ledger_entry(account: AccountId, day: Day, job: JobKey) -> RowKey {
    let mut rest = [0; 8];
    rest[..4].copy_from_slice(&day.0.to_be_bytes());
    rest[4..].copy_from_slice(&job.0.to_be_bytes());
    key(account, StoreTable::Spent, &rest)
}

pub fn ledger_page_entries(account: AccountId, page: u32) -> RowKey {
    key(account, StoreTable::SpentEntries, &page.to_be_bytes())
}

pub fn ledger_page_date(account: AccountId, page: u32) -> RowKey {
    key(account, StoreTable::SpentPage, &page.to_be_bytes())
}

pub(crate) fn task_memory(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::TaskMemory, &task.0.to_be_bytes())
}

pub fn failure_group(account: AccountId, job: JobKey, number: u32) -> RowKey {
    let mut rest = [0; 8];
    rest[..4].copy_from_slice(&job.0.to_be_bytes());
    rest[4..].copy_from_slice(&number.to_be_bytes());
    key(account, StoreTable::FailureGroup, &rest)
}

pub(crate) fn task_failure(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::TaskFailure, &task.0.to_be_bytes())
}

pub fn access_token(account: AccountId, number: u64) -> RowKey {
    key(account, StoreTable::AccessToken, &number.to_be_bytes())
}

pub(crate) fn account_user(account: AccountId, name: &str) -> RowKey {
    key(account, StoreTable::AccountUser, name.as_bytes())
}

pub fn certificate(account: AccountId, thumbprint: &str) -> RowKey {
    key(account, StoreTable::Certificate, thumbprint.as_bytes())
}

pub fn schedule(account: AccountId, schedule: ScheduleKey) -> RowKey {
    key(account, StoreTable::Schedule, &schedule.0.to_be_bytes())
}

/// The row of the cluster settings.
pub fn settings() -> RowKey {
    key(CLUSTER, StoreTable::Membership, &[0])
}

/// The key of the row with the most recently allocated coordinator number.
pub fn last_member() -> RowKey {
    key(CLUSTER, StoreTable::Membership, &[1])
}

pub fn member(peer: &str) -> RowKey {
    let mut rest = vec![2];
    rest.extend_from_slice(peer.as_bytes());
    key(CLUSTER, StoreTable::Membership, &rest)
}

pub fn token(token: TokenId) -> RowKey {
    let mut rest = vec![3];
    rest.extend_from_slice(&token.0.to_be_bytes());
    key(CLUSTER, StoreTable::Membership, &rest)
}

/// The key of one of the rows about the cluster version; `row` selects which.
pub(in crate::state) fn upgrade(row: u8) -> RowKey {
    key(CLUSTER, StoreTable::Membership, &[row])
}

/// The row that marks a coordinator as leaving.
pub fn leaving(peer: &str) -> RowKey {
    let mut rest = vec![6];
    rest.extend_from_slice(peer.as_bytes());
    key(CLUSTER, StoreTable::Membership, &rest)
}

/// The row that marks a host as draining.
pub fn draining(host: HostKey) -> RowKey {
    let mut rest = [7; 5];
    rest[1..].copy_from_slice(&host.0.to_be_bytes());
    key(CLUSTER, StoreTable::Membership, &rest)
}

/// The row that marks a worker as trusted to confirm the identity of users.
pub fn trusted(peer: &str) -> RowKey {
    let mut rest = vec![8];
    rest.extend_from_slice(peer.as_bytes());
    key(CLUSTER, StoreTable::Membership, &rest)
}

/// The row with the owner that a join token names.
pub(in crate::state) fn token_owner(token: TokenId) -> RowKey {
    key(CLUSTER, StoreTable::Membership, &[&[13], &token.0.to_be_bytes()[..]].concat())
}

/// The row with the owner that a worker's join token has named.
pub(in crate::state) fn member_owner(peer: &str) -> RowKey {
    key(CLUSTER, StoreTable::Membership, &[&[14], peer.as_bytes()].concat())
}

/// The row that marks an account as the operator's own.
pub(in crate::state) fn own_account(account: AccountId) -> RowKey {
    key(CLUSTER, StoreTable::Membership, &[&[15], &account.0.to_be_bytes()[..]].concat())
}

/// The row that marks a join token as one that grants trust.
pub(crate) fn trust_token(token: TokenId) -> RowKey {
    let mut rest = vec![9];
    rest.extend_from_slice(&token.0.to_be_bytes());
    key(CLUSTER, StoreTable::Membership, &rest)
}

pub fn cursor(cursor: CursorKey) -> RowKey {
    let (tag, number) = match cursor {
        CursorKey::Job(job) => (0, job.0),
        CursorKey::Pool(pool) => (1, pool.0),
        CursorKey::Node(node) => (2, node.0),
        CursorKey::Deliveries(job) => (3, job.0),
        CursorKey::Schedule(schedule) => (4, schedule.0),
        CursorKey::Releases(job) => (5, job.0),
        CursorKey::Array(job) => (6, job.0),
        CursorKey::Gates(job) => (7, job.0),
        CursorKey::Holds(host) => (8, host.0),
        CursorKey::Loans(job) => (9, job.0),
        CursorKey::PowerCut(host) => (10, host.0),
    };

    let mut rest = [tag; 5];
    rest[1..].copy_from_slice(&number.to_be_bytes());
    key(CLUSTER, StoreTable::Cursor, &rest)
}

pub fn task_ties(account: AccountId, task: TaskKey) -> RowKey {
    key(account, StoreTable::TaskTies, &task.0.to_be_bytes())
}

/// Encodes a signed number so that the bytes sort in numeric order.
fn sortable_bytes(number: i32) -> [u8; 4] {
    (number.cast_unsigned() ^ (1 << 31)).to_be_bytes()
}

/// Builds a key from the job, then `kind`, then `rest`.
fn job_scoped_key(
    account: AccountId,
    table: StoreTable,
    job: JobKey,
    kind: u8,
    rest: &[u8],
) -> RowKey {
    let mut parts = job.0.to_be_bytes().to_vec();
    parts.push(kind);
    parts.extend_from_slice(rest);
    key(account, table, &parts)
}

/// The key of a range of numeric task ids that satisfy dependencies. `start` is the range's first
/// id.
pub(crate) fn satisfied_range(account: AccountId, job: JobKey, kind: u8, start: i32) -> RowKey {
    job_scoped_key(account, StoreTable::Satisfied, job, kind, &sortable_bytes(start))
}

pub(crate) fn satisfied_id(account: AccountId, job: JobKey, id: &TaskId) -> RowKey {
    job_scoped_key(account, StoreTable::Satisfied, job, 2, id.folded().as_bytes())
}

pub fn delivery(account: AccountId, job: JobKey, dependency: &Dependency) -> RowKey {
    match dependency {
        Dependency::Number(number) => {
            job_scoped_key(account, StoreTable::Delivery, job, 0, &sortable_bytes(*number))
        }
        Dependency::Id(id) => {
            job_scoped_key(account, StoreTable::Delivery, job, 1, id.folded().as_bytes())
        }
    }
}
