//! Attributes changes to their callers for the audit log ([`lote_core::state::accounts::audit`]). A
//! task-local variable holds the caller of the current API request, and most changes proposed for
//! the request record that caller.
//!
//! Adding tasks and writing blobs are not audited: they are too frequent, and add little to the
//! job's or container's entry.

use crate::auth::bearer::TokenAudience;
use lote_core::state::accounts::access_tokens::AccessChange;
use lote_core::state::accounts::audit::{AuditActor, AuditedChange};
use lote_core::state::blobs::BlobAction;
use lote_core::state::cluster_version::OLDEST_SERVED;
use lote_core::state::command::{NodeChange, ScheduleOperation};
use lote_core::state::people::known_people::PersonChange;
use lote_core::state::{Action, ClusterVersion};
use lote_types::spec::StartChange;

tokio::task_local! {
    static AGENT: AuditActor;
}

/// Runs `work`, and records `agent` as the caller of the changes that `work` proposes.
pub async fn on_behalf_of<T>(agent: AuditActor, work: impl Future<Output = T>) -> T {
    AGENT.scope(agent, work).await
}

/// Wraps `action` with the current caller if the action is audited; otherwise returns it unchanged.
pub(crate) fn with_caller(action: Action, version: impl FnOnce() -> ClusterVersion) -> Action {
    let Ok(agent) = AGENT.try_with(AuditActor::clone) else { return action };
    let Some((name, object)) = describe_action(&action) else { return action };

    // Below that version, the commands of an upgrade keep the form that every release can read.
    if version() < OLDEST_SERVED {
        return action;
    }

    let change = AuditedChange { agent, action: name.to_owned(), object };
    Action::By { deed: Box::new(change), action: Box::new(action) }
}

/// Returns the audit log's name for an action and the name of the changed object; `None` if the
/// action is not audited.
fn describe_action(action: &Action) -> Option<(&'static str, String)> {
    Some(match action {
        Action::AccountAdd { name, .. } => ("create account", name.clone()),
        Action::AccountRemove { name } => ("delete account", name.clone()),
        Action::AccountKeys { .. } => ("change keys", String::new()),
        Action::AccessChange { change } => return describe_access_change(change),
        Action::PersonChange { name, change: PersonChange::Remove } => {
            ("remove person", name.clone())
        }
        Action::PersonChange { name, change: PersonChange::Allow } => {
            ("allow person", name.clone())
        }
        Action::RestoredJobs { are_held: false, .. } => ("release restored jobs", String::new()),
        Action::TokenAdd { .. } => ("create join token", String::new()),
        Action::TrustTokenAdd { token, .. } => {
            ("create join token that grants trust", token.to_string())
        }
        Action::OwnedTokenAdd { token } => {
            ("create join token for one owner", token.id.to_string())
        }
        Action::OwnAccountSet { is_own: true } => ("declare account own", String::new()),
        Action::OwnAccountSet { is_own: false } => ("declare account not own", String::new()),
        Action::TokenRevoke { token } => ("revoke join token", token.to_string()),
        Action::PoolAdd { spec } => ("create pool", spec.id.to_string()),
        Action::PoolPatch { pool, .. } | Action::PoolAutoScale { pool, .. } => {
            ("change pool", pool.to_string())
        }
        Action::PoolResize { pool, .. }
        | Action::PoolStopResize { pool, .. }
        | Action::NodesRemove { pool, .. } => ("resize pool", pool.to_string()),
        Action::PoolDelete { pool, .. } => ("delete pool", pool.to_string()),
        Action::NodeChange { pool, node, change } => {
            (describe_node_change(*change), format!("{pool}/{node}"))
        }
        Action::ReimageAllow { .. } => ("allow reimaging", String::new()),
        Action::HostMaintain { peer, begins: true } | Action::HostDrain { peer, .. } => {
            ("drain machine", peer.clone())
        }
        Action::HostReboot { peer, .. } => ("reboot machine", peer.clone()),
        Action::HostDrainAt { peer, .. } => ("drain machine", peer.clone()),
        Action::PoolRulesSet { pool, .. } | Action::PoolSpread { pool } => {
            ("change pool", pool.to_string())
        }
        Action::ClockSet { .. } => ("set time", String::new()),
        Action::LeaseSet { .. } => ("change lease", String::new()),
        Action::HostMaintain { peer, begins: false } => ("resume machine", peer.clone()),
        Action::MemberRemove { peer } | Action::CoordinatorLeave { peer } => {
            ("remove machine", peer.clone())
        }
        Action::HostTrust { peer, is_trusted: true } => ("trust machine", peer.clone()),
        Action::HostTrust { peer, is_trusted: false } => ("distrust machine", peer.clone()),
        Action::LimitSet { name, .. } | Action::LimitEach { name, .. } => {
            ("set limit", name.clone())
        }
        Action::CoreQuotaSet { cores: Some(cores) } => ("set core quota", cores.to_string()),
        Action::CoreQuotaSet { cores: None } => ("remove core quota", String::new()),
        Action::TurnsSet { .. } => ("change turns", String::new()),
        Action::RetentionSet { .. } => ("set retention", String::new()),
        Action::CertificateChange { .. } => ("change certificates", String::new()),
        Action::ApplicationChange { application, .. } => {
            ("change application", application.to_string())
        }
        Action::VersionHold => ("hold upgrade", String::new()),
        Action::VersionRelease => ("release upgrade", String::new()),
        Action::JobAdd { spec } => ("create job", spec.id.to_string()),
        Action::JobsMake { jobs } => {
            let ids: Vec<&str> = jobs.iter().map(|job| job.spec.id.as_str()).collect();
            ("create job", ids.join(","))
        }
        Action::JobPatch { job, .. }
        | Action::JobRequest { job, .. }
        | Action::JobFollow { job, .. } => ("change job", job.to_string()),
        Action::JobStart { job, change } => {
            let name = match change {
                StartChange::Hold(_) => "hold job",
                StartChange::Release(_) | StartChange::Proceed => "release job",
                StartChange::NotBefore(_) | StartChange::After { .. } => "change job",
            };
            (name, job.to_string())
        }
        Action::JobDisable { job, .. } => ("hold job", job.to_string()),
        Action::JobEnable { job, .. } => ("release job", job.to_string()),
        Action::JobTerminate { job, .. } => ("cancel job", job.to_string()),
        Action::JobDelete { job, .. } => ("delete job", job.to_string()),
        Action::TaskPut { job, .. } => ("change tasks", job.to_string()),
        Action::TaskTerminate { job, .. } | Action::TasksTerminate { job, .. } => {
            ("cancel tasks", job.to_string())
        }
        Action::TaskReactivate { job, .. } | Action::TaskRequeue { job, .. } => {
            ("retry tasks", job.to_string())
        }
        Action::GiveUp { attempts } => ("declare tasks dead", attempts.len().to_string()),
        Action::TaskDelete { job, .. } => ("delete tasks", job.to_string()),
        Action::ScheduleAdd { spec } => ("create schedule", spec.id.to_string()),
        Action::ScheduleChange { schedule, change, .. } => {
            let name = match change {
                ScheduleOperation::Patch(_) => "change schedule",
                ScheduleOperation::Disable => "hold schedule",
                ScheduleOperation::Enable => "release schedule",
                ScheduleOperation::Terminate { .. } => "end schedule",
                ScheduleOperation::Delete | ScheduleOperation::Discard => "delete schedule",
            };
            (name, schedule.to_string())
        }
        Action::Blob(action) => match &**action {
            BlobAction::ContainerCreate { name, .. } => ("create container", name.clone()),
            BlobAction::ContainerDelete { name, .. } => ("delete container", name.clone()),
            BlobAction::ContainerMetadata { name, .. }
            | BlobAction::ContainerPolicies { name, .. } => ("change container", name.clone()),
            _ => return None,
        },
        _ => return None,
    })
}

fn describe_access_change(change: &AccessChange) -> Option<(&'static str, String)> {
    match change {
        // Console tokens are issued and revoked automatically, so they are not audited.
        AccessChange::Issue(token) => (TokenAudience::from_token(token)
            == TokenAudience::Interfaces)
            .then(|| ("create token", token.name.clone())),
        AccessChange::Revoke(name) => {
            (!TokenAudience::is_console_token(name)).then(|| ("revoke token", name.clone()))
        }
        AccessChange::SuspendAll { .. } => None,
        AccessChange::Enable(name) => Some(("enable token", name.clone())),
        AccessChange::Allow(name) => Some(("allow user", name.clone())),
        AccessChange::Disallow(name) => Some(("disallow user", name.clone())),
    }
}

fn describe_node_change(change: NodeChange) -> &'static str {
    match change {
        NodeChange::DisableScheduling(_) => "drain node",
        NodeChange::EnableScheduling => "resume node",
        NodeChange::Reimage(_) => "reimage node",
        NodeChange::Reboot(_) => "reboot node",
        NodeChange::Deallocate(_) => "deallocate node",
        NodeChange::Start => "start node",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changes_by_request_are_signed_at_the_versions_that_are_served() {
        let hold = || Action::VersionHold;
        let version = |version| move || version;
        assert_eq!(with_caller(hold(), version(OLDEST_SERVED)), hold(), "without a caller");
        let by = |action, at| {
            on_behalf_of(AuditActor::Key, async move { with_caller(action, version(at)) })
        };
        assert_eq!(by(hold(), lote_core::state::cluster_version::OLDEST).await, hold());
        let Action::By { deed, action } = by(hold(), OLDEST_SERVED).await else {
            panic!("not signed")
        };
        assert_eq!(
            (deed.agent, deed.action.as_str(), *action),
            (AuditActor::Key, "hold upgrade", hold())
        );
        let sweep = || Action::Blob(Box::new(BlobAction::Sweep));
        assert_eq!(by(sweep(), OLDEST_SERVED).await, sweep());
    }
}
