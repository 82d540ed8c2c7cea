//! Reserves an attempt's cores, memory, GPUs and temporary folders, and enforces these limits.

use super::checks_before_start::CANNOT_RUN;
use super::{AttemptActor, AttemptProgress, AttemptSubject};
use crate::attempt::container::{GpuAccess, ResourceLimits};
use crate::machine::{
    MachineResources, OfferedGpus, ReservationHolder, ResourceReservation, VISIBLE_GPUS,
};
use crate::users::{TaskUsers, pool_group_id};
use lote_gpus::GPU_UUIDS;
use lote_keeper::process::ProcessSpec;
use lote_types::model::{AttemptOutcome, InaccessibleResource, SetupFailure, VisibleGpus};
use lote_types::protocol::host::{AttemptRole, HostMessage, TaskLaunch};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

impl AttemptActor {
    /// Holds the process to the attempt's cores, memory and GPUs.
    pub(super) fn set_limits(&self, spec: &mut ProcessSpec) {
        if self.host.pins_cores {
            spec.shares_cores = self.shares_cores();
            spec.cores = if spec.shares_cores {
                self.host.machine.shared_cores().borrow().clone()
            } else {
                self.cores()
            };
        }

        // A container's runtime limits its memory.
        if self.memory_mib() > 0 && !self.plan.is_in_container() {
            spec.memory_mib = Some(self.memory_mib());
        }

        if self.plan.subject.is_slurm_job() {
            spec.memory_grace_ms = self.host.slurm_grace_ms;
        }
        spec.memory_mark = self.memory_marker_path();

        spec.denied_devices = self.denied_devices().unwrap_or_default();
    }

    pub(super) fn memory_mib(&self) -> u64 {
        match &self.plan.subject {
            AttemptSubject::Task(work) => work.launch.grant.resources.memory_mib,
            AttemptSubject::Start { .. } => 0,
        }
    }

    /// Reserves the cores and GPUs that `find` chooses. The main command of a multi-node task
    /// shares its subtask's reservation.
    pub(super) fn reserve_resources(
        &mut self,
        find: impl FnOnce(
            &MachineResources,
            ReservationHolder,
            &TaskLaunch,
        ) -> Option<ResourceReservation>,
    ) {
        let AttemptSubject::Task(work) = &self.plan.subject else { return };
        let machine = &self.host.machine;
        let node = self.plan.node.grant.node;
        let launch = &work.launch;

        self.reservation = match launch.part {
            AttemptRole::Application if !launch.grant.resources.is_nothing() => {
                machine.shared_reservation(node, work.owner())
            }
            _ if launch.slots > 0 => find(machine, (node, work.owner()), launch).map(Arc::new),
            _ => None,
        };

        if let (AttemptRole::Coordination { task, .. }, Some(reservation)) =
            (launch.part, &self.reservation)
        {
            machine.share(node, task, reservation);
        }
    }

    /// The outcome of an attempt that did not get the GPUs that the leader granted it.
    pub(super) fn outcome_without_gpus(&mut self) -> Option<AttemptOutcome> {
        let reservation = self.reservation.as_ref()?;
        if reservation.lacks_gpus {
            // The leader assigned the task before it learnt that a GPU is withheld. It has to learn
            // that first, or it would assign the task again until its restarts are used up.
            let own_node = self.plan.node.grant.node;
            self.host
                .outgoing
                .push(HostMessage::Condition(self.host.health(|node| node == own_node)));

            let reason = "a GPU on the task's machine is no longer available".to_owned();
            return Some(AttemptOutcome::Lost { reason });
        }
        if !reservation.splits_gpu_shares {
            return None;
        }

        self.failure_line = format!(
            "{} shares its GPUs between tasks (--tasks-per-gpu), so a task can request either one \
             share with --gpus 1, or all GPUs with --exclusive",
            self.host.name
        );
        // As with a missing path, the leader then tries the other machines, even busy ones.
        Some(AttemptOutcome::SetupFailed(Box::new(SetupFailure {
            exit_code: CANNOT_RUN,
            upload: None,
            reason: self.failure_line.clone(),
            lack: InaccessibleResource::Path,
        })))
    }

    /// Reports a process that would have seen the free GPUs, but starts while none is free. Many
    /// programs then use the processor without a word.
    pub(super) fn report_if_no_gpu_is_free(&self, process: &ProcessSpec) {
        let AttemptSubject::Task(work) = &self.plan.subject else { return };
        if self.visible_gpus() != VisibleGpus::Free || self.host.machine.gpus().usable() == 0 {
            return;
        }

        let sees_none = process
            .environment
            .iter()
            .any(|(name, value)| name == VISIBLE_GPUS && value.is_empty());
        let mut own_variables = work.job.environment.iter().chain(&work.launch.spec.environment);
        if sees_none && !own_variables.any(|variable| variable.name == VISIBLE_GPUS) {
            #[expect(clippy::disallowed_methods, reason = "one for each attempt")]
            self.parent.progress.do_send(AttemptProgress::SeesNoGpu(work.launch.attempt));
        }
    }

    fn cores(&self) -> Vec<u32> {
        self.reservation.iter().flat_map(|reservation| reservation.cores.clone()).collect()
    }

    fn gpus(&self) -> &[String] {
        self.reservation.as_ref().map_or(&[], |reservation| &reservation.gpus)
    }

    fn visible_gpus(&self) -> VisibleGpus {
        self.plan.subject.assignment().map(|assignment| assignment.gpus).unwrap_or_default()
    }

    /// The Unix groups of the GPUs' device files, if the attempt may use a GPU. A task that runs as
    /// the worker has the worker's groups.
    pub(super) fn gpu_groups(&self) -> Vec<u32> {
        let may_use_gpus = !self.gpus().is_empty() || self.visible_gpus() != VisibleGpus::Nothing;
        if !may_use_gpus || self.host.task_users == TaskUsers::Worker {
            return Vec::new();
        }
        self.host.machine.gpus().groups().into_iter().collect()
    }

    /// Whether the attempt is a task without cores of its own.
    fn shares_cores(&self) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| reservation.cores.is_empty())
            && !self.plan.is_in_container()
    }

    /// The GPU devices that the attempt may not open; `None` if the attempt gets no device filter.
    fn denied_devices(&self) -> Option<Vec<(u32, u32)>> {
        let is_filtered = self.visible_gpus() == VisibleGpus::Nothing
            && self.host.keeper_features.groups.filters_devices
            && self.plan.credentials().is_some();
        is_filtered.then(|| self.host.machine.gpus().devices_other_than(self.gpus()))?
    }

    /// Sets the environment variables that name the attempt's cores and GPUs.
    pub(super) fn add_resource_variables(&self, variables: &mut BTreeMap<String, String>) {
        let is_renumbered = self.plan.is_in_container() || self.denied_devices().is_some();
        let gpus = self.host.machine.gpus();
        let names = match self.visible_gpus() {
            visible if visible == VisibleGpus::Nothing || !self.gpus().is_empty() => {
                Some(self.gpus().to_vec())
            }
            VisibleGpus::Free
                if !self.plan.is_in_container() && !variables.contains_key(VISIBLE_GPUS) =>
            {
                Some(gpus.free())
            }
            _ => None,
        };

        for name in OfferedGpus::stale_variables(self.gpus()) {
            variables.remove(*name);
        }

        let gpu_variables =
            names.map(|names| gpus.variables(&names, is_renumbered)).unwrap_or_default();
        let core_variables = self.reservation.iter().flat_map(|reservation| reservation.settings());
        variables.extend(
            core_variables.chain(gpu_variables).map(|(name, value)| (name.to_owned(), value)),
        );

        if let Some(uuids) = gpus.uuids(self.gpus()).filter(|uuids| !uuids.is_empty()) {
            variables.insert(GPU_UUIDS.to_owned(), uuids.join(","));
        }

        if let AttemptSubject::Task(work) = &self.plan.subject {
            for (name, value) in gpus.default_variables(work.launch.grant.resources.gpus) {
                variables.entry((*name).to_owned()).or_insert_with(|| (*value).to_owned());
            }
        }
    }

    pub(super) fn container_limits(&self) -> ResourceLimits {
        let groups = self.gpu_groups();
        let shared_memory_mib = self.shared_memory_mib();
        let gpus = self.host.machine.gpus();
        let restricts_gpus = self.visible_gpus() == VisibleGpus::Nothing || !self.gpus().is_empty();
        let has_own_group = self.host.task_users != TaskUsers::Worker
            && self.plan.job_group() != pool_group_id(&self.plan.node.grant);

        ResourceLimits {
            memory_mib: self.memory_mib(),
            shared_memory_mib,
            cores: self.cores(),
            gpus: restricts_gpus.then(|| GpuAccess {
                names: gpus.engine_names(self.gpus()),
                are_found: gpus.are_found(self.gpus()),
                amd_files: gpus.amd_files(self.gpus()),
                groups,
            }),
            job_group: has_own_group.then(|| self.plan.job_group()),
        }
    }

    /// A runtime's 64 MiB are too little for PyTorch's data loaders, or for NCCL. The containers of
    /// Azure's programs keep them, as they do on Azure.
    fn shared_memory_mib(&self) -> Option<u64> {
        if !self.plan.subject.assignment()?.is_native {
            return None;
        }
        match self.memory_mib() {
            0 => Some(self.host.machine.has().memory_mib),
            limit => Some(limit),
        }
    }

    /// See [`ProcessSpec::private_tmp`].
    pub(super) fn private_tmp(&self) -> Result<Option<Vec<PathBuf>>, String> {
        // Skip containers, which already have private temporary folders.
        let wants_tmp = self.plan.subject.assignment().is_some_and(|task| task.private_tmp)
            && !self.plan.is_in_container();

        if wants_tmp && !rustix::process::geteuid().is_root() {
            return Err(format!(
                "the pool gives each task its own /tmp, but the worker on {} does not run as root; \
                 to turn the setting off, run `lote pool set {} --private-tmp=false`",
                self.host.name, self.plan.node.grant.pool_id
            ));
        }

        let needed_paths = || {
            let folder =
                self.plan.process().and_then(|process| process.folder.as_ref()).map(Into::into);
            [self.host.data_dir.clone(), self.host.program.clone().into()]
                .into_iter()
                .chain(folder)
                .collect()
        };
        Ok(wants_tmp.then(needed_paths))
    }
}
