//! The embedded workers that remain after `lote init` has converted a `lote up` folder. They hold
//! nodes and task output, so they keep running in the coordinator's process until an operator
//! removes them.

use super::locked_data_dir::LockedDataDir;
use crate::embedded::up;
use crate::membership::discovery_switch::DiscoveryArguments;
use crate::membership::saved_membership::{SavedCoordinator, SavedWorker};
use crate::servers::member_settings::{CoordinatorSettings, WorkerArguments};
use crate::servers::stop_signals::StopSignals;
use crate::servers::worker;
use actix_rt::task::JoinHandle;
use clap::{Args, FromArgMatches};
use lote_client::local_cluster::data_dir;
use lote_coordinator::membership::join::message::ListedMember;
use lote_coordinator::service::Coordinator;
use lote_core::state::AdmissionRequest;
use lote_shared::network::PeerIdentity;
use lote_terminal::note;
use lote_types::model::MemberRole;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct EmbeddedWorkers(Vec<(PathBuf, AdmissionRequest)>);

impl EmbeddedWorkers {
    pub fn find(data_dir: &Path) -> anyhow::Result<EmbeddedWorkers> {
        let worker_dirs = (0..).map(|number| (number, up::worker_data_dir(data_dir, number)));
        let workers = worker_dirs
            .take_while(|(_, worker_dir)| worker_dir.join("identity").exists())
            .map(|(number, worker_dir)| {
                let identity = PeerIdentity::load_or_create(&worker_dir.join("identity"))?;
                Ok((worker_dir, up::admission(up::worker_name(data_dir, number)?, &identity)))
            });
        Ok(EmbeddedWorkers(workers.collect::<anyhow::Result<_>>()?))
    }

    fn not_yet_admitted(&self) -> impl Iterator<Item = &(PathBuf, AdmissionRequest)> {
        self.0.iter().filter(|(worker_dir, _)| !data_dir::is_member(worker_dir))
    }

    /// The workers that the cluster has not admitted yet. Each is admitted only once, so that a
    /// removed worker stays removed.
    pub fn admissions(&self) -> Vec<AdmissionRequest> {
        self.not_yet_admitted().map(|(_, admission)| admission.clone()).collect()
    }

    /// Saves the cluster's details in the folders of the newly admitted workers.
    pub fn save_memberships(
        &self,
        coordinator: &Coordinator,
        saved: &SavedCoordinator,
    ) -> anyhow::Result<()> {
        for (worker_dir, admission) in self.not_yet_admitted() {
            let own_member = ListedMember {
                peer: coordinator.peer().to_string(),
                role: MemberRole::Coordinator,
                name: saved.name.clone(),
                addresses: coordinator.p2p_addresses().iter().map(ToString::to_string).collect(),
                member: None,
            };
            let worker = SavedWorker {
                name: admission.name.clone(),
                cluster_id: saved.cluster_id.clone(),
                coordinators: vec![own_member],
                token: String::new(),
                earlier_tokens: Vec::new(),
                authority: Some(saved.authority.fingerprint()?),
            };
            worker.write(&LockedDataDir::open(worker_dir)?)?;
        }
        Ok(())
    }

    /// Starts the workers that are still members; they stop at the process's next signal. The
    /// coordinator keeps running if a worker cannot start, e.g. because that worker runs as a
    /// separate service.
    pub fn start(
        self,
        coordinator: &Coordinator,
        settings: &CoordinatorSettings,
    ) -> anyhow::Result<Vec<JoinHandle<()>>> {
        let is_member =
            |peer: &str| coordinator.engine().read(|cluster| cluster.member(peer).is_some());

        let mut running = Vec::new();
        for (worker_dir, AdmissionRequest { name, .. }) in
            self.0.into_iter().filter(|(_, admission)| is_member(&admission.peer))
        {
            let arguments = worker_arguments(&worker_dir, settings)?;
            let signals = StopSignals::listen()?;
            running.push(actix_rt::spawn(async move {
                if let Err(error) = worker::run(arguments, Some(signals)).await {
                    note!(
                        "the built-in worker {name} could not run inside this coordinator: \
                         {error:#}. Start it with `lote worker --data-dir {}`, or free its nodes \
                         with `lote host remove {name}`",
                        worker_dir.display()
                    );
                }
            }));
        }
        Ok(running)
    }
}

/// The settings of `lote worker --data-dir HOME --p2p-bind ADDRESS`, so that variables such as
/// `LOTE_TASK_USERS` apply as they do there.
fn worker_arguments(
    worker_dir: &Path,
    settings: &CoordinatorSettings,
) -> anyhow::Result<WorkerArguments> {
    let mut data_dir = OsString::from("--data-dir=");
    data_dir.push(worker_dir);
    let p2p_bind = format!("--p2p-bind={}", SocketAddr::new(settings.p2p_bind.ip(), 0));
    let command = WorkerArguments::augment_args(clap::Command::new("worker"));
    let matches = command.try_get_matches_from(["worker".into(), data_dir, p2p_bind.into()])?;
    let parsed = WorkerArguments::from_arg_matches(&matches)?;

    // In this process, the variables for these settings describe the coordinator.
    Ok(WorkerArguments {
        config: None,
        join: None,
        name: None,
        advertise: settings.advertise.clone(),
        discovery: DiscoveryArguments {
            discover: settings.discovery.is_requested(),
            no_discover: !settings.discovery.is_on(),
        },
        ..parsed
    })
}
