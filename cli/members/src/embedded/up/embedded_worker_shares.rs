//! The workers of `lote up`: their folders and identities, their shares of the machine, and the
//! users that their tasks run as.

use super::{EmbeddedCluster, admission, keeper_command, worker_data_dir, worker_name};
use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::up_settings::UpSettings;
use anyhow::{Context, ensure};
use lote_client::local_cluster::personal_queue;
use lote_core::state::AdmissionRequest;
use lote_shared::network::{PeerIdentity, multiaddr};
use lote_terminal::note;
use lote_types::model::HostCapacity;
use lote_worker::WorkerConfig;
use lote_worker::machine::MachineResources;
use lote_worker::machine::address::AnnouncedAddress;
use lote_worker::users::TaskUsers;
use lote_worker::users::permissions::allow_traversal;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The machine that all embedded workers share.
pub(super) struct SharedMachine {
    /// Tasks claim the machine's real cores, memory and GPUs, whatever capacity the workers offer
    /// to pools.
    resources: MachineResources,
    is_personal_queue: bool,
}

impl SharedMachine {
    pub(super) fn detect(
        settings: &UpSettings,
        folder: &LockedDataDir,
    ) -> anyhow::Result<SharedMachine> {
        let mut resources =
            MachineResources::with_listed_gpus(settings.gpus, settings.gpu_lists.clone())
                .map_err(anyhow::Error::msg)?
                .sharing_gpus(settings.tasks_per_gpu);
        if settings.tasks_per_gpu > 1 && resources.has().gpus == 0 {
            note!("warning: --tasks-per-gpu has no effect, because no GPU is offered");
        }

        let is_personal_queue = personal_queue::is_personal(folder.path());
        if is_personal_queue {
            ensure!(
                settings.workers == 1,
                "--workers: a personal queue always has one worker; use --cores to set how many \
                 cores it offers"
            );
            resources = resources.offering(settings.cores, u64::MAX);
        }
        Ok(SharedMachine { resources, is_personal_queue })
    }
}

/// A worker that has its folder and identity, but does not run yet.
pub(super) struct PreparedWorker {
    number: u32,
    data_dir: PathBuf,
    identity: PeerIdentity,
    pub admission: AdmissionRequest,
}

/// Creates the workers' folders and identities. They are needed before the coordinator starts,
/// because it admits the workers at its start.
pub(super) fn prepare(
    settings: &UpSettings,
    folder: &LockedDataDir,
) -> anyhow::Result<Vec<PreparedWorker>> {
    let mut workers = Vec::new();
    for number in 0..settings.workers {
        let data_dir = worker_data_dir(folder.path(), number);
        fs_err::create_dir_all(&data_dir)?;

        let identity = PeerIdentity::load_or_create(&data_dir.join("identity"))?;
        let admission = admission(worker_name(folder.path(), number)?, &identity);
        workers.push(PreparedWorker { number, data_dir, identity, admission });
    }
    Ok(workers)
}

/// What the configurations of all embedded workers have in common.
pub(super) struct WorkerTemplate<'a> {
    pub settings: &'a UpSettings,
    pub machine: SharedMachine,
    pub task_users: TaskUsers,
    /// Where the coordinator listens for libp2p. The workers listen on the same IP address.
    pub p2p_bind: SocketAddr,
    /// The name or address by which other machines reach this one; `None` without `--allow-join`.
    pub host: Option<String>,
}

impl WorkerTemplate<'_> {
    pub(super) fn config_for(
        &self,
        worker: PreparedWorker,
        cluster: &EmbeddedCluster,
    ) -> anyhow::Result<WorkerConfig> {
        let capacity = self.capacity_of(worker.number);
        let coordinator = (cluster.coordinator.peer(), cluster.coordinator.p2p_addresses());
        let mut config = WorkerConfig::new(
            worker.data_dir,
            worker_name(cluster.folder.path(), worker.number)?,
            vec![coordinator],
            capacity,
            keeper_command()?,
        );

        config.identity = Some(worker.identity);
        self.settings.tasks.configure(&mut config, self.task_users);
        config.shares = self.machine.resources.clone();
        config.serves_root = true;
        config.node_images = self.settings.node_images.clone();
        config.kept_logs = self.settings.kept_logs.clone();
        config.listen = vec![multiaddr(&self.p2p_bind.ip().to_string(), 0)];
        if let Some(host) = &self.host {
            config.address = AnnouncedAddress::fixed(host.clone());
        }
        Ok(config)
    }

    /// The capacity of the worker with this number. The cores are divided evenly, and the first
    /// workers get the remainder.
    fn capacity_of(&self, number: u32) -> HostCapacity {
        let worker_count = self.settings.workers;
        let share = |cores: u32| cores / worker_count + u32::from(number < cores % worker_count);
        let resources = &self.machine.resources;

        let mut offered = offered_capacity(share(self.settings.cores));
        if self.machine.is_personal_queue {
            let real = resources.has();
            offered.memory_mib = if offered.cores > real.cores {
                offered.memory_mib.max(real.memory_mib)
            } else {
                real.memory_mib
            };
            offered.mark_as_personal_machine();
        }

        let real_cores = share(resources.has().cores).clamp(1, offered.cores);
        offered.with_real_cores(real_cores)
    }
}

/// The capacity that an embedded worker offers to pools. It may exceed the machine's real capacity,
/// because programs request cloud VM sizes.
fn offered_capacity(cores: u32) -> HostCapacity {
    HostCapacity {
        cores,
        memory_mib: u64::from(cores) * HostCapacity::MEMORY_MIB_PER_OFFERED_CORE,
        disk_mib: u64::from(cores) * 10 * 1024,
        labels: Vec::new(),
    }
}

/// Chooses the users that tasks run as.
pub(super) fn choose_task_users(
    settings: &UpSettings,
    folder: &LockedDataDir,
) -> anyhow::Result<TaskUsers> {
    // Other users cannot enter the folder of a personal queue.
    if personal_queue::is_personal(folder.path()) && settings.tasks.users.is_none() {
        ensure!(
            settings.join.is_none() || !rustix::process::geteuid().is_root(),
            "--allow-join: the tasks of root's personal queue run as root; to allow that, add \
             --task-users worker"
        );
        return Ok(TaskUsers::Worker);
    }

    let workers = folder.path().join("workers");
    if rustix::process::geteuid().is_root() && settings.tasks.users != Some(TaskUsers::Worker) {
        // Separate task users must be able to enter their nodes' folders, whatever the umask was
        // when these folders were created.
        for directory in [folder.path(), &workers] {
            allow_traversal(directory).with_context(|| {
                format!("could not make {} accessible to the tasks' users", directory.display())
            })?;
        }
    }

    TaskUsers::choose(settings.tasks.users, &workers).map_err(anyhow::Error::msg)
}
