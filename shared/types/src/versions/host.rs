//! The messages between a host and the leader in the format of the older releases. Used if either
//! side runs an older release.
//!
//! Older releases have no protocol version. A host advertises its features as labels, and the
//! leader requests each kind of attempt detail (such as resource usage) with a separate message.
//! Workers also save grants and launches in this format, to allow a downgrade.

use super::task::{StartTask, TaskSpec};
use super::{convert_all, process_settings_as_shell};
use crate::model::{
    AccountId, AttemptRef, Grant, HostCapacity, HostKey, Machine, NodeError, NodeKey,
    ReportedAttemptDetails, StartTaskInfo, TaskKey, Timestamp, Usage,
};
use crate::protocol::host::{
    self as today, AttemptReport, AttemptRole, KillReason, NodePhase, SharedJobData, TaskDirectory,
};
use crate::protocol::members::Member;
use serde::{Deserialize, Serialize};

/// Host labels that advertise features. A leader of an older release uses a feature only if the
/// host has its label.
pub const FEATURE_LABELS: [(&str, &str); 8] = [
    ("lote.packages", "zip"),
    ("lote.multi-instance", "1"),
    ("lote.containers.with", "registries mounts parts"),
    ("lote.usage", "1"),
    ("lote.limits", "1"),
    ("lote.more", "1"),
    ("lote.reboot", "1"),
    ("lote.logs", "1"),
];

/// Whether the host runs release 07d097f, which lacks resource reservations, mounts, running tasks
/// as the submitting user, and log uploads.
pub fn is_first_release(host: &HostCapacity) -> bool {
    Machine::of(host).is_none()
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    host: HostKey,
    lease_ms: u64,
    now: Timestamp,
    grants: Vec<NodeGrant>,
    keep: Vec<AttemptRef>,
    storage_endpoints: Vec<String>,
    members: Vec<Member>,
}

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

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskChunk {
    node: NodeKey,
    jobs: Vec<SharedJobData>,
    tasks: Vec<TaskLaunch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderMessage {
    Chunk(TaskChunk),
    Grant(Box<NodeGrant>),
    Revoke(NodeKey),
    Recall { node: NodeKey, attempts: Vec<AttemptRef> },
    Kill { node: NodeKey, attempt: AttemptRef, reason: KillReason },
    WallClock { node: NodeKey, attempt: AttemptRef, wall_clock_ms: Option<u64> },
    Clean { node: NodeKey, directories: Vec<TaskDirectory> },
    Members { members: Vec<Member>, storage_endpoints: Vec<String> },
    Parts { chunk: TaskChunk, parts: Vec<AttemptRole> },
    TellUsage,
    Limits { node: NodeKey, attempt: AttemptRef, retention_ms: Option<u64>, last_try: bool },
    TellMore,
    Forget { node: NodeKey, tasks: Vec<TaskKey> },
    Reboot { grant: Box<NodeGrant>, asked: Timestamp },
    // Release 07d097f lacks the variants below.
    Granted { chunk: TaskChunk, parts: Vec<AttemptRole>, grants: Vec<Grant> },
    TellFailures,
    Trust(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostMessage {
    Report {
        node: NodeKey,
        attempts: Vec<AttemptReport>,
    },
    Ask {
        node: NodeKey,
        slots: u32,
    },
    Recalled {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    Node {
        node: NodeKey,
        phase: NodePhase,
        start_task: Option<Box<StartTaskInfo>>,
        errors: Vec<NodeError>,
    },
    NodeGone {
        node: NodeKey,
    },
    Coordinated {
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    },
    Used {
        node: NodeKey,
        attempts: Vec<(AttemptRef, Usage)>,
    },
    Contained {
        node: NodeKey,
        attempts: Vec<(AttemptRef, String)>,
    },
    Kept {
        node: NodeKey,
        tasks: Vec<TaskKey>,
    },
    Rebooted {
        node: NodeKey,
        asked: Timestamp,
    },
    // Release 07d097f lacks the variants below.
    Said {
        node: NodeKey,
        attempts: Vec<(AttemptRef, String)>,
    },
    Peaked {
        node: NodeKey,
        attempts: Vec<(AttemptRef, u32)>,
    },
}

impl From<today::Welcome> for Welcome {
    fn from(welcome: today::Welcome) -> Welcome {
        let today::Welcome {
            host, lease_ms, now, grants, keep, storage_endpoints, members, ..
        } = welcome;
        Welcome {
            host,
            lease_ms,
            now,
            grants: convert_all(grants),
            keep,
            storage_endpoints,
            members,
        }
    }
}

impl From<Welcome> for today::Welcome {
    fn from(welcome: Welcome) -> today::Welcome {
        let Welcome { host, lease_ms, now, grants, keep, storage_endpoints, members } = welcome;
        today::Welcome {
            protocol: 0,
            host,
            lease_ms,
            now,
            grants: convert_all(grants),
            keep,
            storage_endpoints,
            members,
        }
    }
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

impl TaskChunk {
    /// Converts a task chunk to the old format, choosing the smallest of the three message variants
    /// that can hold it.
    fn split(chunk: today::TaskChunk) -> LeaderMessage {
        let parts: Vec<AttemptRole> = chunk.tasks.iter().map(|task| task.part).collect();
        let grants: Vec<Grant> = chunk.tasks.iter().map(|task| task.grant).collect();
        let chunk =
            TaskChunk { node: chunk.node, jobs: chunk.jobs, tasks: convert_all(chunk.tasks) };

        if grants.iter().any(|grant| *grant != Grant::default()) {
            LeaderMessage::Granted { chunk, parts, grants }
        } else if parts.iter().any(|part| *part != AttemptRole::Whole) {
            LeaderMessage::Parts { chunk, parts }
        } else {
            LeaderMessage::Chunk(chunk)
        }
    }

    fn join(self, parts: Vec<AttemptRole>, grants: Vec<Grant>) -> today::LeaderMessage {
        let mut parts = parts.into_iter();
        let mut grants = grants.into_iter();
        let join = |task: TaskLaunch| {
            task.join(parts.next().unwrap_or(AttemptRole::Whole), grants.next().unwrap_or_default())
        };
        let tasks = self.tasks.into_iter().map(join).collect();
        today::LeaderMessage::Run(today::TaskChunk { node: self.node, jobs: self.jobs, tasks })
    }
}

impl LeaderMessage {
    /// Returns the messages that ask a host of an older release to report attempt details, such as
    /// usage. Sent when a session begins.
    pub fn requests_for_facts(host: &HostCapacity) -> Vec<LeaderMessage> {
        let failures = (!is_first_release(host)).then_some(LeaderMessage::TellFailures);
        [LeaderMessage::TellUsage, LeaderMessage::TellMore].into_iter().chain(failures).collect()
    }

    /// Converts a message for a host of an older release; `None` if that release has no such
    /// message.
    pub fn for_host(message: today::LeaderMessage, host: &HostCapacity) -> Option<LeaderMessage> {
        use today::LeaderMessage as Today;
        Some(match message {
            Today::Run(chunk) => TaskChunk::split(chunk),
            Today::Grant(grant) => LeaderMessage::Grant(Box::new((*grant).into())),
            Today::Revoke(node) => LeaderMessage::Revoke(node),
            Today::Recall { node, attempts } => LeaderMessage::Recall { node, attempts },
            Today::Kill { node, attempt, reason } => LeaderMessage::Kill { node, attempt, reason },
            Today::WallClock { node, attempt, wall_clock_ms } => {
                LeaderMessage::WallClock { node, attempt, wall_clock_ms }
            }
            Today::Clean { node, directories } => LeaderMessage::Clean { node, directories },
            Today::Members { members, storage_endpoints } => {
                LeaderMessage::Members { members, storage_endpoints }
            }
            Today::Limits { node, attempt, retention_ms, last_try } => {
                LeaderMessage::Limits { node, attempt, retention_ms, last_try }
            }
            Today::Forget { node, tasks } => LeaderMessage::Forget { node, tasks },
            Today::Reboot { grant, asked } => {
                LeaderMessage::Reboot { grant: Box::new((*grant).into()), asked }
            }
            Today::Trust(authority) if !is_first_release(host) => LeaderMessage::Trust(authority),
            _ => return None,
        })
    }

    /// Converts the message to the current format; `None` for requests for attempt details, which
    /// the current protocol does not need.
    pub fn into_today(self) -> Option<today::LeaderMessage> {
        use today::LeaderMessage as Today;
        Some(match self {
            LeaderMessage::Chunk(chunk) => chunk.join(Vec::new(), Vec::new()),
            LeaderMessage::Parts { chunk, parts } => chunk.join(parts, Vec::new()),
            LeaderMessage::Granted { chunk, parts, grants } => chunk.join(parts, grants),
            LeaderMessage::Grant(grant) => Today::Grant(Box::new((*grant).into())),
            LeaderMessage::Revoke(node) => Today::Revoke(node),
            LeaderMessage::Recall { node, attempts } => Today::Recall { node, attempts },
            LeaderMessage::Kill { node, attempt, reason } => Today::Kill { node, attempt, reason },
            LeaderMessage::WallClock { node, attempt, wall_clock_ms } => {
                Today::WallClock { node, attempt, wall_clock_ms }
            }
            LeaderMessage::Clean { node, directories } => Today::Clean { node, directories },
            LeaderMessage::Members { members, storage_endpoints } => {
                Today::Members { members, storage_endpoints }
            }
            LeaderMessage::Limits { node, attempt, retention_ms, last_try } => {
                Today::Limits { node, attempt, retention_ms, last_try }
            }
            LeaderMessage::Forget { node, tasks } => Today::Forget { node, tasks },
            LeaderMessage::Reboot { grant, asked } => {
                Today::Reboot { grant: Box::new((*grant).into()), asked }
            }
            LeaderMessage::Trust(authority) => Today::Trust(authority),
            LeaderMessage::TellUsage | LeaderMessage::TellMore | LeaderMessage::TellFailures => {
                return None;
            }
        })
    }
}

impl From<HostMessage> for today::HostMessage {
    fn from(message: HostMessage) -> today::HostMessage {
        use today::HostMessage as Today;
        let facts = |node, list: AttemptDetailList| Today::Facts { node, attempts: list.into() };
        match message {
            HostMessage::Report { node, attempts } => Today::Report { node, attempts },
            HostMessage::Ask { node, slots } => Today::Ask { node, slots },
            HostMessage::Recalled { node, attempts } => Today::Recalled { node, attempts },
            HostMessage::Node { node, phase, start_task, errors } => {
                Today::Node { node, phase, start_task, errors }
            }
            HostMessage::NodeGone { node } => Today::NodeGone { node },
            HostMessage::Coordinated { node, attempts } => Today::Coordinated { node, attempts },
            HostMessage::Kept { node, tasks } => Today::Kept { node, tasks },
            HostMessage::Rebooted { node, asked } => Today::Rebooted { node, asked },
            HostMessage::Used { node, attempts } => facts(node, AttemptDetailList::Used(attempts)),
            HostMessage::Contained { node, attempts } => {
                facts(node, AttemptDetailList::Contained(attempts))
            }
            HostMessage::Said { node, attempts } => facts(node, AttemptDetailList::Said(attempts)),
            HostMessage::Peaked { node, attempts } => {
                facts(node, AttemptDetailList::Peaked(attempts))
            }
        }
    }
}

impl HostMessage {
    /// Converts a message for a leader of an older release, dropping content that the old format
    /// cannot hold. `knows_failures` is true if the leader has sent
    /// [`LeaderMessage::TellFailures`].
    pub fn for_leader(message: today::HostMessage, knows_failures: bool) -> Vec<HostMessage> {
        use today::HostMessage as Today;
        vec![match message {
            Today::Report { node, attempts } => HostMessage::Report { node, attempts },
            Today::Ask { node, slots } => HostMessage::Ask { node, slots },
            Today::Recalled { node, attempts } => HostMessage::Recalled { node, attempts },
            Today::Node { node, phase, start_task, errors } => {
                HostMessage::Node { node, phase, start_task, errors }
            }
            Today::NodeGone { node } => HostMessage::NodeGone { node },
            Today::Coordinated { node, attempts } => HostMessage::Coordinated { node, attempts },
            Today::Kept { node, tasks } => HostMessage::Kept { node, tasks },
            Today::Rebooted { node, asked } => HostMessage::Rebooted { node, asked },
            Today::Facts { node, attempts } => {
                let message = |list| match list {
                    AttemptDetailList::Used(attempts) => Some(HostMessage::Used { node, attempts }),
                    AttemptDetailList::Contained(attempts) => {
                        Some(HostMessage::Contained { node, attempts })
                    }
                    AttemptDetailList::Said(attempts) => {
                        knows_failures.then_some(HostMessage::Said { node, attempts })
                    }
                    AttemptDetailList::Peaked(attempts) => {
                        knows_failures.then_some(HostMessage::Peaked { node, attempts })
                    }
                };
                return AttemptDetailList::split(&attempts)
                    .into_iter()
                    .filter_map(message)
                    .collect();
            }
            _ => return Vec::new(),
        }]
    }
}

/// One kind of detail (such as resource usage) for several attempts. An old-format message or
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
