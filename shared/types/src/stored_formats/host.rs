//! The forms in which workers save grants and launches, and in which the commands of cluster
//! versions 8 and 9 hold the details of attempts.

use super::process_settings_as_shell;
use super::task::{StartTask, TaskSpec};
use crate::model::{AccountId, AttemptRef, Grant, NodeKey, ReportedAttemptDetails, Usage};
use crate::protocol::host::{self as today, AttemptRole};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeGrant {
    node: NodeKey,
    node_id: String,
    pool_id: String,
    account: AccountId,
    account_name: String,
    account_url: String,
    dedicated: bool,
    slots: u16,
    cores: u32,
    start_task: Option<StartTask>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLaunch {
    attempt: AttemptRef,
    job: u32,
    slots: u16,
    wall_clock_ms: Option<u64>,
    retention_ms: Option<u64>,
    last_try: bool,
    spec: TaskSpec,
}

impl From<today::NodeGrant> for NodeGrant {
    fn from(grant: today::NodeGrant) -> NodeGrant {
        NodeGrant {
            node: grant.node,
            node_id: grant.node_id,
            pool_id: grant.pool_id,
            account: grant.account,
            account_name: grant.account_name,
            account_url: grant.account_url,
            dedicated: grant.dedicated,
            slots: grant.slots,
            cores: grant.cores,
            start_task: grant.start_task.map(Into::into),
        }
    }
}

impl From<NodeGrant> for today::NodeGrant {
    fn from(grant: NodeGrant) -> today::NodeGrant {
        today::NodeGrant {
            node: grant.node,
            node_id: grant.node_id,
            pool_id: grant.pool_id,
            account: grant.account,
            account_name: grant.account_name,
            account_url: grant.account_url,
            dedicated: grant.dedicated,
            slots: grant.slots,
            cores: grant.cores,
            start_task: grant.start_task.map(Into::into),
        }
    }
}

impl From<today::TaskLaunch> for TaskLaunch {
    fn from(mut launch: today::TaskLaunch) -> TaskLaunch {
        process_settings_as_shell::save(&mut launch.spec);
        let today::TaskLaunch {
            attempt,
            job,
            slots,
            wall_clock_ms,
            retention_ms,
            last_try,
            spec,
            ..
        } = launch;
        TaskLaunch { attempt, job, slots, wall_clock_ms, retention_ms, last_try, spec: spec.into() }
    }
}

impl TaskLaunch {
    pub fn join(self, part: AttemptRole, grant: Grant) -> today::TaskLaunch {
        let TaskLaunch { attempt, job, slots, wall_clock_ms, retention_ms, last_try, spec } = self;
        let mut spec = spec.into();
        process_settings_as_shell::restore(&mut spec);
        today::TaskLaunch {
            attempt,
            job,
            slots,
            wall_clock_ms,
            retention_ms,
            last_try,
            part,
            grant,
            spec,
        }
    }
}

/// One kind of detail (such as resource usage) for several attempts. An old-format
/// command holds only one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptDetailList {
    Used(Vec<(AttemptRef, Usage)>),
    Contained(Vec<(AttemptRef, String)>),
    Said(Vec<(AttemptRef, String)>),
    Peaked(Vec<(AttemptRef, u32)>),
}

impl AttemptDetailList {
    /// Splits attempt details into one list per kind, dropping the kinds that the older releases
    /// lack.
    pub fn split(attempts: &[(AttemptRef, ReportedAttemptDetails)]) -> Vec<AttemptDetailList> {
        fn of<T>(
            attempts: &[(AttemptRef, ReportedAttemptDetails)],
            fact: impl Fn(&ReportedAttemptDetails) -> Option<T>,
        ) -> Option<Vec<(AttemptRef, T)>> {
            let list: Vec<_> = attempts
                .iter()
                .filter_map(|(attempt, facts)| Some((*attempt, fact(facts)?)))
                .collect();
            (!list.is_empty()).then_some(list)
        }

        let lists = [
            of(attempts, |facts| facts.usage).map(AttemptDetailList::Used),
            of(attempts, |facts| facts.container.clone()).map(AttemptDetailList::Contained),
            of(attempts, |facts| facts.failure_line.clone()).map(AttemptDetailList::Said),
            of(attempts, |facts| facts.peak_mib).map(AttemptDetailList::Peaked),
        ];
        lists.into_iter().flatten().collect()
    }
}

impl From<AttemptDetailList> for Vec<(AttemptRef, ReportedAttemptDetails)> {
    fn from(list: AttemptDetailList) -> Self {
        fn each<T>(
            list: Vec<(AttemptRef, T)>,
            facts: fn(T) -> ReportedAttemptDetails,
        ) -> Vec<(AttemptRef, ReportedAttemptDetails)> {
            list.into_iter().map(|(attempt, fact)| (attempt, facts(fact))).collect()
        }

        match list {
            AttemptDetailList::Used(list) => each(list, ReportedAttemptDetails::of_usage),
            AttemptDetailList::Contained(list) => each(list, ReportedAttemptDetails::of_container),
            AttemptDetailList::Said(list) => each(list, ReportedAttemptDetails::of_failure),
            AttemptDetailList::Peaked(list) => each(list, ReportedAttemptDetails::of_peak),
        }
    }
}
