//! Random actions for resource requests, limits, access tokens, and facts about attempts (usage,
//! failure output).

use super::{Op, attempts, outcome};
use crate::state::command::Action;
use crate::state::subjects::accounts::access::{AccessChange, AccessToken, Rights};
use crate::state::subjects::usage::decay::FairShareRules;
use crate::state::testing::capacity;
use lote_types::model::{
    AttemptOutcome, ExtraProperties, HostCapacity, JobId, Machine, NodeKey, ReportedAttemptDetails,
    Resources, Timestamp, Usage,
};
use lote_types::stored_formats::job::ResourceRequest;

/// The capacity of host `number`. Two hosts share each machine.
pub fn host(number: u16) -> HostCapacity {
    let has = Resources { cores: 3, memory_mib: 4_000, gpus: 1 };
    let machine = Machine { id: (number / 2).to_string(), has };
    let mut capacity = capacity(4);
    capacity.labels.push(machine.label());
    capacity
}

/// A random attempt outcome, occasionally a kill for exceeding the memory limit.
pub fn end(n: u16) -> AttemptOutcome {
    match n % 11 {
        0 => AttemptOutcome::OverMemory { exit_code: 137, used_mib: 1_100, limit_mib: 1_000 },
        _ => outcome(n),
    }
}

pub fn action(
    cluster: &crate::state::Cluster,
    job: JobId,
    node: NodeKey,
    (_, a, b, c): Op,
) -> Action {
    let name = format!("l{}", b % 2);
    match a % 7 {
        6 if b.is_multiple_of(5) => Action::TurnsSet {
            rules: FairShareRules {
                half_life_hours: u32::from(c % 200),
                gpu_cores: u32::from(c % 30),
            },
        },
        6 => {
            // Allow at least four cores, so that multi-node tasks can still run.
            let (name, least) =
                if b.is_multiple_of(2) { ("cores".to_owned(), 4) } else { (name, 0) };
            Action::LimitEach {
                name,
                each: (!c.is_multiple_of(3)).then_some(u32::from(c % 5) + least),
            }
        }
        0 | 1 => {
            let resources = Resources {
                cores: u32::from(b % 3),
                memory_mib: u64::from(c % 4) * 1_000,
                gpus: u32::from(c.is_multiple_of(7)),
            };
            let limits = if c.is_multiple_of(3) { vec![name] } else { Vec::new() };
            let request = ResourceRequest { resources, memory_growth: (c % 3) as u8, limits };
            Action::JobRequest { job, request: Box::new(request) }
        }
        2 => Action::LimitSet { name, most: (!c.is_multiple_of(9)).then_some(u32::from(c % 3)) },
        3 if b.is_multiple_of(2) => Action::AccessChange { change: AccessChange::Revoke(name) },
        3 => {
            let number = u64::from(b);
            let expires = Timestamp(u64::from(c) * 1_000);
            let token = AccessToken { number, name, rights: Rights::Read, expires };
            Action::AccessChange { change: AccessChange::Issue(token) }
        }
        _ => {
            let facts = match (a % 7, b % 4) {
                (4, 0) => ReportedAttemptDetails::of_peak(b.into()),
                (4, 1) => ReportedAttemptDetails {
                    usage: Some(Usage { user_ms: c.into(), ..Usage::default() }),
                    ..ReportedAttemptDetails::of_others(ExtraProperties::from(
                        format!(r#"{{"signal":{}}}"#, c % 32).as_str(),
                    ))
                },
                _ => ReportedAttemptDetails::of_failure(format!("line {b}: {}", c % 3)),
            };
            let attempts =
                attempts(cluster, node, b, c).into_iter().map(|attempt| (attempt, facts.clone()));
            Action::Facts { attempts: attempts.collect() }
        }
    }
}
