//! The embedded workers that remain after `lote init` has converted a `lote up` folder. They hold
//! nodes and task output, so they keep running in the coordinator's process until an operator
//! removes them.

use super::cluster::{SavedCoordinator, SavedWorker};
use super::folder::Folder;
use super::member_settings::{CoordinatorSettings, WorkerArguments};
use super::stop::Signals;
use super::{up, worker};
use actix_rt::task::JoinHandle;
use clap::{Args, FromArgMatches};
use lote_client::data_dir;
use lote_coordinator::join::message::Member;
use lote_coordinator::service::Coordinator;
use lote_core::state::Admission;
use lote_shared::network::Identity;
use lote_types::model::MemberRole;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct KeptWorkers(Vec<(PathBuf, Admission)>);

impl KeptWorkers {
    pub fn find(data_dir: &Path) -> anyhow::Result<KeptWorkers> {
        let homes = (0..).map(|number| (number, up::worker_home(data_dir, number)));
        let found =
            homes.take_while(|(_, home)| home.join("identity").exists()).map(|(number, home)| {
                let identity = Identity::load_or_create(&home.join("identity"))?;
                Ok((home, up::admission(up::worker_name(data_dir, number)?, &identity)))
            });
        Ok(KeptWorkers(found.collect::<anyhow::Result<_>>()?))
    }

    fn newcomers(&self) -> impl Iterator<Item = &(PathBuf, Admission)> {
        self.0.iter().filter(|(home, _)| !data_dir::is_member(home))
    }

    /// The workers that the cluster has not admitted yet. Each is admitted only once, so that a
    /// removed worker stays removed.
    pub fn admissions(&self) -> Vec<Admission> {
        self.newcomers().map(|(_, admission)| admission.clone()).collect()
    }

    /// Saves the cluster's details in the folders of the newly admitted workers.
    pub fn introduce(
        &self,
        coordinator: &Coordinator,
        facts: &SavedCoordinator,
    ) -> anyhow::Result<()> {
        for (home, admission) in self.newcomers() {
            let own = Member {
                peer: coordinator.peer().to_string(),
                role: MemberRole::Coordinator,
                name: facts.name.clone(),
                addresses: coordinator.p2p_addresses().iter().map(ToString::to_string).collect(),
                member: None,
            };
            let worker = SavedWorker {
                name: admission.name.clone(),
                cluster_id: facts.cluster_id.clone(),
                coordinators: vec![own],
                token: String::new(),
                earlier_tokens: Vec::new(),
                authority: Some(facts.authority.fingerprint()?),
            };
            worker.write(&Folder::open(home)?)?;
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
        for (home, Admission { name, .. }) in
            self.0.into_iter().filter(|(_, admission)| is_member(&admission.peer))
        {
            let arguments = worker_arguments(&home, settings)?;
            let signals = Signals::listen()?;
            running.push(actix_rt::spawn(async move {
                let ran = async { worker::run(arguments.resolve()?, Some(signals)).await };
                if let Err(error) = ran.await {
                    eprintln!(
                        "lote: {name} does not run in this coordinator: {error:#}. Start it with \
                         `lote worker --data-dir {}`, or free its nodes with `lote host remove \
                         {name}`",
                        home.display()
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
    home: &Path,
    settings: &CoordinatorSettings,
) -> anyhow::Result<WorkerArguments> {
    let mut data_dir = OsString::from("--data-dir=");
    data_dir.push(home);
    let p2p_bind = format!("--p2p-bind={}", SocketAddr::new(settings.p2p_bind.ip(), 0));
    let command = WorkerArguments::augment_args(clap::Command::new("worker"));
    let matches = command.try_get_matches_from(["worker".into(), data_dir, p2p_bind.into()])?;

    // In this process, the variables for these settings describe the coordinator.
    Ok(WorkerArguments {
        config: None,
        join: None,
        name: None,
        advertise: settings.advertise.clone(),
        ..WorkerArguments::from_arg_matches(&matches)?
    })
}
