//! The version that added each command, up to version 18. **Frozen.**
//!
//! A log may hold a command that came too early, and was refused. It has to be refused again.

mod specs;

use self::specs::JobUse;
use super::command::single_fact_list;
use crate::state::blobs::BlobAction;
use crate::state::cluster_version::{ClusterVersion, OLDEST};
use crate::state::command::{Action, NodeChange, PackageChange, ScheduleOperation};
use crate::state::subjects::accounts::access::{AccessChange, Rights};
use crate::state::subjects::accounts::audit::AuditActor;
use lote_types::model::{AttemptRef, ReportedAttemptDetails};
use lote_types::stored_formats::host::AttemptDetailList;

pub fn first_version(mut action: &Action) -> ClusterVersion {
    // Use a loop, not recursion: with full link-time optimisation, Rust 1.95 wrongly infers from
    // `V10.max(first_version(inner))` that the function never returns V8.
    let mut minimum = OLDEST;
    while let Action::By { deed, action: inner } = action {
        let names_operator = deed.agent == AuditActor::Operator;
        minimum = if names_operator { ClusterVersion::V15 } else { ClusterVersion::V10 };
        action = inner;
    }

    minimum.max(bare_action_since(action))
}

fn bare_action_since(action: &Action) -> ClusterVersion {
    match action {
        Action::PoolAdd { spec } => specs::pool_since(spec),
        Action::JobAdd { spec } => specs::job_since(spec, JobUse::Create),
        Action::JobsMake { jobs } => {
            specs::jobs_since(jobs, JobUse::Create).max(ClusterVersion::V10)
        }
        Action::JobsCheck { jobs } => {
            specs::jobs_since(jobs, JobUse::DryRun).max(ClusterVersion::V11)
        }
        Action::JobPatch { patch, .. } => specs::job_patch_since(patch),
        Action::TasksAdd { tasks, .. } => specs::tasks_since(tasks),
        Action::ArrayAdd { array, .. } => specs::task_since(&array.task.spec),
        Action::ScheduleAdd { spec } => specs::job_since(&spec.job, JobUse::Schedule),
        Action::ScheduleChange { change: ScheduleOperation::Patch(patch), .. } => {
            patch.job.as_ref().map_or(OLDEST, |job| specs::job_since(job, JobUse::PatchSchedule))
        }

        Action::Storing { .. } => ClusterVersion::V17,
        Action::PoolWoken { .. } | Action::CoreQuotaSet { .. } => ClusterVersion::V15,
        Action::ClockStep { .. } => ClusterVersion::V14,
        Action::BackupSchedule { .. }
        | Action::RemoteChange { .. }
        | Action::HostLeft { .. }
        | Action::HostForgetDue { .. } => ClusterVersion::V13,
        Action::HostHook { .. }
        | Action::HostBoot { .. }
        | Action::HostReboot { .. }
        | Action::HostRebootDue { .. }
        | Action::BackupTaken
        | Action::RestoredJobs { .. }
        | Action::HostSurvey { .. }
        | Action::AssignParts { .. }
        | Action::IdleReport { .. } => ClusterVersion::V12,
        Action::PoolRulesSet { patch, .. }
            if patch.keep_cores_per_gpu.is_some()
                || patch.lends.is_some()
                || patch.preemptible_qos.is_some()
                || patch.reclaim_idle_s.is_some() =>
        {
            ClusterVersion::V12
        }
        Action::TrustTokenAdd { .. } => ClusterVersion::V12,
        Action::JobStart { .. } | Action::JobBegin { .. } => ClusterVersion::V11,
        Action::ApplicationChange { change: PackageChange::Make, .. }
        | Action::NodeChange { change: NodeChange::Deallocate(_) | NodeChange::Start, .. }
        | Action::AccountKeys { .. }
        | Action::HostMaintain { .. }
        | Action::JobFollow { .. }
        | Action::JobRequest { .. }
        | Action::LimitSet { .. }
        | Action::AccountRemove { .. }
        | Action::CertificateChange { .. } => ClusterVersion::V9,
        Action::MakeRoom { .. }
        | Action::PoolRulesSet { .. }
        | Action::PoolSpread { .. }
        | Action::HostDrainAt { .. }
        | Action::LeaseExpired { .. }
        | Action::Resume { .. }
        | Action::LeaseSet { .. }
        | Action::ClockSet { .. }
        | Action::LeaseSettled { .. }
        | Action::HostFailed { .. }
        | Action::HostCondition { .. }
        | Action::PersonChange { .. }
        | Action::HostDrainDue { .. } => ClusterVersion::V11,
        Action::LimitEach { .. } | Action::TurnsSet { .. } => ClusterVersion::V10,
        Action::PoolMachines { .. } | Action::RetentionSet { .. } | Action::HostLoad { .. } => {
            ClusterVersion::V10
        }
        Action::HostTrust { .. } | Action::TaskRequeue { .. } => ClusterVersion::V10,
        Action::Facts { attempts } => facts_since(attempts),
        Action::Blob(action) => blob_action_since(action),
        Action::AccessChange { change: AccessChange::Issue(token) } => match token.rights {
            Rights::Person(_) => ClusterVersion::V10,
            Rights::All | Rights::Read | Rights::Job(_) => ClusterVersion::V9,
        },
        Action::AccessChange { change: AccessChange::Revoke(_) } => ClusterVersion::V9,
        Action::AccessChange { change: AccessChange::Allow(_) | AccessChange::Disallow(_) } => {
            ClusterVersion::V10
        }
        _ => OLDEST,
    }
}

fn blob_action_since(action: &BlobAction) -> ClusterVersion {
    match action {
        BlobAction::SwapMetadata { .. } => ClusterVersion::V11,
        BlobAction::Holding { action, .. }
            if matches!(**action, BlobAction::SwapMetadata { .. }) =>
        {
            ClusterVersion::V11
        }
        BlobAction::Lease { .. } | BlobAction::Holding { .. } | BlobAction::Service { .. } => {
            ClusterVersion::V10
        }
        _ => OLDEST,
    }
}

fn facts_since(attempts: &[(AttemptRef, ReportedAttemptDetails)]) -> ClusterVersion {
    match single_fact_list(attempts) {
        Some(AttemptDetailList::Used(_) | AttemptDetailList::Contained(_)) => OLDEST,
        Some(AttemptDetailList::Said(_) | AttemptDetailList::Peaked(_)) => ClusterVersion::V9,
        None => ClusterVersion::V10,
    }
}
