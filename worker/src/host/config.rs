//! Construction and validation of a worker's configuration.

use crate::machine::MachineResources;
use crate::machine::address::AnnouncedAddress;
use crate::session::Coordinator;
use crate::transfer::Retries;
use crate::transfer::http::HttpLimits;
use crate::users::TaskUsers;
use crate::{Error, WorkerConfig};
use lote_keeper::isolation::core_pinning;
use lote_keeper::protocol::client;
use lote_shared::open_files;
use lote_types::model::{HostCapacity, PortRange};
use std::time::Duration;

impl WorkerConfig {
    /// Returns a configuration with the default limits.
    pub fn new(
        data_dir: std::path::PathBuf,
        name: String,
        coordinators: Vec<Coordinator>,
        capacity: HostCapacity,
        keeper_command: Vec<std::ffi::OsString>,
    ) -> WorkerConfig {
        WorkerConfig {
            data_dir,
            name,
            coordinators,
            capacity,
            keeper_command,
            address: AnnouncedAddress::fixed("127.0.0.1".to_owned()),
            step_ports: PortRange::default(),
            listen: Vec::new(),
            identity: None,
            machine: lote_shared::machine_id::hash(),
            shares: MachineResources::detect(None),
            discover: false,
            coordinator_names: Vec::new(),
            external_faults: tokio::sync::watch::channel(Vec::new()).1,
            grace: Duration::from_secs(5),
            slurm_grace_ms: lote_types::spec::slurm::GRACE_MS,
            transfers: HttpLimits::default(),
            rates: crate::transfer::swarm::Rates::default(),
            retries: Retries::default(),
            user: user_name(),
            task_users: None,
            account_groups: Default::default(),
            no_reserved_ports: false,
            serves_root: false,
            login_port: None,
            node_images: Vec::new(),
            reserved_disk_bytes: 0,
            cache_bytes: None,
            chunk_folder: None,
            kept_logs: None,
            hooks: Default::default(),
            temporary: None,
            gateway: None,
        }
    }

    /// The longest time that a task gets between SIGTERM and SIGKILL.
    pub fn longest_grace(&self) -> Duration {
        self.grace.max(Duration::from_millis(self.slurm_grace_ms))
    }

    pub(super) fn keeper_config(&self) -> client::KeeperConfig {
        let mut environment = Vec::new();
        if let Some(limit) = open_files::original_limit() {
            environment.push((open_files::ORIGINAL_LIMIT_VARIABLE, limit));
        }
        // No later worker adopts the tasks of a temporary one that is killed.
        if self.temporary.is_some() {
            environment.push((lote_keeper::ENDS_WITH_VARIABLE, std::process::id().to_string()));
        }

        client::KeeperConfig {
            directory: self.data_dir.join("keeper"),
            command: self.keeper_command.clone(),
            environment,
            wants_scope: self.task_users.is_some_and(|users| users != TaskUsers::Worker),
            longest_grace: self.longest_grace(),
        }
    }

    /// Whether tasks are held to their cores. A temporary worker that offers only a part of the
    /// cores may have neighbours, as in pods, and all of them would choose the same cores.
    pub(super) fn pins_cores(&self) -> bool {
        self.temporary.is_none() || self.capacity.cores as usize >= core_pinning::allowed().len()
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.coordinators.is_empty() {
            return Err(Error::Config("no coordinator was specified"));
        }
        if self.keeper_command.is_empty() {
            return Err(Error::Config(
                "no command for starting the task supervisor (keeper) was specified",
            ));
        }
        Ok(())
    }
}

/// Returns the name of the user that this process runs as, or its uid if it has no name.
fn user_name() -> String {
    let id = rustix::process::getuid().as_raw().to_string();
    lote_shared::user_database::best_effort_user(&id).map_or(id, |user| user.name)
}
