//! The leader's work for jobs that run in a snapshot of the submitter's folder. The leader adds the
//! snapshot to task specs, has the tasks' results copied to the submitter's folder, and deletes old
//! snapshots and results.

mod delivery;
pub(crate) mod expiry;
pub(crate) mod free_quota;
mod old_output;

use crate::engine::{Engine, Unavailable};
use crate::leadership::Leadership;
use crate::node_files::HostFiles;
use lote_core::state::blobs::BlobAction;
use lote_core::state::{Action, Cluster};
use lote_types::model::{AccountId, JobKey, Producer, UserIdentity};
use lote_types::protocol::folder::Delivery;
use lote_types::protocol::host::AttemptRole;
use lote_types::spec::TaskSpec;
use lote_types::spec::folder_snapshot::{MountedSnapshot, ProjectMount, SnapshotContents};
use lote_types::spec::stored_job::Project;
use std::sync::Arc;
use tokio::sync::watch;

/// Delivers results and deletes old snapshots while this coordinator leads. The next leader can
/// safely repeat both.
pub async fn run(
    engine: Engine,
    hosts: Arc<HostFiles>,
    mut leadership: watch::Receiver<Leadership>,
) {
    while leadership.wait_for(|state| state.is_ours).await.is_ok() {
        tokio::select! {
            () = delivery::run(&engine, &hosts) => {}
            () = expiry::run(&engine) => {}
            () = old_output::run(&engine, hosts.chunks.as_ref()) => {}
            is_over = async {
                leadership.wait_for(|state| !state.is_ours).await.is_err()
            } => if is_over { return },
        }
    }
}

/// Proposes the actions in order. Ignores refusals, which mean that a concurrent change has already
/// replaced or deleted the blob.
pub(crate) async fn propose(
    engine: &Engine,
    account: AccountId,
    actions: Vec<BlobAction>,
) -> Result<(), Unavailable> {
    for action in actions {
        let _ = engine.propose(account, Action::Blob(Box::new(action))).await?;
    }
    Ok(())
}

/// Shortens the paths in a worker's or client's report about copying a task's result to the
/// submitter's folder.
pub(crate) fn bounded_delivery(report: &Delivery) -> Delivery {
    let mut delivery = Delivery::default();
    delivery.add(report);
    delivery
}

/// Adds the job's snapshot or project, if any, to the spec of a task that is sent to its node.
pub(crate) fn add_to_spec(
    cluster: &Cluster,
    job: JobKey,
    producer: Producer,
    role: AttemptRole,
    spec: &mut TaskSpec,
) {
    let Some(job) = cluster.job(job) else { return };
    if let Some(project) = job.spec.project() {
        return add_project(cluster, job.account, project, spec);
    }

    let Some(node) = cluster.node(producer.node) else { return };
    let Some(process) = &mut spec.process else { return };

    process.same_folder.take_if(|same| same.is_seen_by(node.host));
    let Some(snapshot) = job.spec.snapshot.as_deref() else { return };
    // The first node's subtask needs no snapshot: the steps on that node run as children of the
    // task's own command.
    if matches!(role, AttemptRole::Coordination { number: 0, .. }) {
        return;
    }

    let user = if let UserIdentity::Person(person) = &spec.user_identity {
        Some(person.user)
    } else {
        None
    };
    // Refuse the snapshot to another user's task, because results are written to the submitter's
    // folder with the submitter's rights.
    let contents = if user == snapshot.person.as_ref().map(|person| person.user) {
        cluster.contents_for(job, snapshot, &spec.id)
    } else {
        Err("the job's folder belongs to another user".to_owned())
    };

    spec.assignment.get_or_insert_default().mounted = Some(Box::new(MountedSnapshot {
        snapshot: snapshot.clone(),
        contents,
        ticket: cluster.result_ticket(producer),
        project: None,
    }));
}

fn add_project(cluster: &Cluster, account: AccountId, project: &Project, spec: &mut TaskSpec) {
    let Project { snapshot, mount, digest: _ } = project;

    // Such a task may have been added to the job later. A container's runtime runs as the worker,
    // so it must not see folders that a user has chosen.
    let is_plain = spec.container.is_none()
        && spec.multi_instance.is_none()
        && !matches!(spec.user_identity, UserIdentity::Person(_));
    let trees = if is_plain {
        cluster.trees_of(account, snapshot)
    } else {
        Err("a job with a project cannot run tasks in containers, on several nodes, or as their \
             submitter"
            .to_owned())
    };

    // Only a process with settings looks for its program after it has entered the mounts.
    spec.process.get_or_insert_default().folder =
        (*mount == ProjectMount::BeneathScratch).then(|| snapshot.folder.path.clone());
    spec.assignment.get_or_insert_default().mounted = Some(Box::new(MountedSnapshot {
        snapshot: snapshot.clone(),
        contents: trees.map(|trees| SnapshotContents { trees, ..SnapshotContents::default() }),
        ticket: None,
        project: Some(*mount),
    }));
}
