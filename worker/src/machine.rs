//! This machine's resources, and their allocation to tasks: slot numbers, cores and GPUs.
//!
//! The leader ensures that enough is free; this module chooses the specific cores and GPUs. Workers
//! in one process share the allocation.

pub mod address;
pub mod clock;
pub(crate) mod container_runtime;
mod cores;
mod gpu_choice;
mod gpus;
pub(crate) mod known_folders;
pub(crate) mod podman;
pub(crate) mod sendmail;

pub use gpu_choice::VisibleGpuLists;
pub(crate) use gpus::{OfferedGpus, VISIBLE_GPUS};

use cores::Cores;
use gpu_choice::GpuChoice;
use gpus::GpuRefusal;
use lote_keeper::isolation::systemd_scope::memory_limit_mib;
use lote_keeper::sys::boottime_ms;
use lote_types::model::{
    EnvironmentSetting, FaultSubject, MachineFault, NodeKey, Resources, TaskKey,
};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The system's part of the search path, for when the user sets none.
pub(crate) const DEFAULT_PATH: &str =
    "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The variable with a task's slot number, which starts at 1 and is unique among the machine's
/// running tasks.
const SLOT_VARIABLE: &str = "LOTE_SLOT";
/// The variable that lists a task's reserved cores, separated by commas.
const CORES_VARIABLE: &str = "LOTE_CORES";
const CORE_COUNT_VARIABLE: &str = "LOTE_CORE_COUNT";

/// Returns `variable`, or `None` inside a task, where the variable lists the task's resources and
/// is not a setting.
pub fn unless_in_task(variable: &'static str) -> Option<&'static str> {
    std::env::var_os(SLOT_VARIABLE).is_none().then_some(variable)
}

/// A worker waits no longer for its first probe of the GPUs, because the lease of its running tasks
/// would end.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const ASSUMED_MEMORY_MIB: u64 = 1_024;

/// The node and task that hold a reservation.
pub type ReservationHolder = (NodeKey, TaskKey);

/// The current reservations of the machine's resources.
#[derive(Debug, Default)]
struct MachineReservations {
    slot_numbers: BTreeSet<u32>,
    cores: Cores,
    shared_cores: watch::Sender<Vec<u32>>,
    gpus: OfferedGpus,
    /// The reservation of each subtask of a multi-node task, which the task's main command shares.
    shared: BTreeMap<(NodeKey, TaskKey), Weak<ResourceReservation>>,
}

#[derive(Debug, Clone)]
pub struct MachineResources {
    resources: Resources,
    memory_fault: Option<MachineFault>,
    reservations: Arc<Mutex<MachineReservations>>,
}

impl MachineResources {
    /// Detects this machine's cores and memory. It has only the GPUs that `gpus` or
    /// `CUDA_VISIBLE_DEVICES` states.
    pub fn detect(gpus: Option<u32>) -> MachineResources {
        MachineResources::new(GpuChoice { count: gpus, lists: VisibleGpuLists::from_environment() })
    }

    fn new(gpu_choice: GpuChoice) -> MachineResources {
        let gpus = OfferedGpus::new(gpu_choice);
        let memory_fault = read_meminfo_mib("MemTotal").err().map(|error| {
            let message = format!(
                "only {ASSUMED_MEMORY_MIB} MiB of memory are offered, because /proc/meminfo cannot \
                 be read ({error}); restart the worker with full access to /proc"
            );
            MachineFault::fatal(FaultSubject::Memory, &message)
        });

        // A CPU quota may allow fewer cores than the affinity mask.
        let usable = std::thread::available_parallelism().map_or(1, usize::from);
        let resources = Resources {
            cores: u32::try_from(usable).unwrap_or(u32::MAX),
            memory_mib: memory_mib().min(memory_limit_mib()),
            gpus: gpus.usable(),
        };
        let reservations =
            MachineReservations { cores: Cores::detect(), gpus, ..MachineReservations::default() };
        MachineResources {
            resources,
            memory_fault,
            reservations: Arc::new(Mutex::new(reservations)),
        }
    }

    /// Like [`MachineResources::detect`], but also finds and monitors the GPUs that `lists` allow,
    /// and fails if `gpus` exceeds their number.
    pub fn with_listed_gpus(
        gpus: Option<u32>,
        lists: VisibleGpuLists,
    ) -> Result<MachineResources, String> {
        let machine = MachineResources::new(GpuChoice { count: gpus, lists });
        machine
            .watch_gpus(gpus)
            .map_err(|error| format!("the GPUs cannot be monitored: {error}"))?;
        machine.gpus().check_count()?;
        Ok(machine)
    }

    pub fn has(&self) -> Resources {
        Resources { gpus: self.gpus().usable(), ..self.resources }
    }

    pub(crate) fn faults(&self) -> Vec<MachineFault> {
        self.gpus().fault().into_iter().chain(self.memory_fault.clone()).collect()
    }

    /// Caps the cores and memory that the machine offers to tasks.
    #[must_use]
    pub fn offering(mut self, cores: u32, memory_mib: u64) -> MachineResources {
        self.resources.cores = self.resources.cores.min(cores);
        self.resources.memory_mib = self.resources.memory_mib.min(memory_mib);
        self
    }

    /// Offers each card this many times. The caller ensures that all tasks run as one Unix user,
    /// because tasks on one card are not isolated from each other.
    #[must_use]
    pub fn sharing_gpus(self, tasks_per_gpu: u32) -> MachineResources {
        self.gpus().set_tasks_per_gpu(tasks_per_gpu);
        self
    }

    pub(crate) fn gpus(&self) -> MappedMutexGuard<'_, OfferedGpus> {
        MutexGuard::map(self.reservations.lock(), |reservations| &mut reservations.gpus)
    }

    /// Records that a task has received bytes through a tunnel, as a notebook in use does.
    pub(crate) fn note_tunnel_input(&self, holder: ReservationHolder) {
        self.gpus().note_tunnel_input(holder, boottime_ms());
    }

    /// How long a task has used none of its GPUs, and received nothing through a tunnel.
    pub(crate) fn gpus_unused_ms(&self, holder: ReservationHolder) -> u64 {
        self.gpus().unused_ms(holder, boottime_ms())
    }

    /// Starts the thread that reads the GPUs, and waits for its first probe.
    fn watch_gpus(&self, stated: Option<u32>) -> io::Result<()> {
        self.gpus().update(
            lote_gpus::reader_process::failed_probe(&io::ErrorKind::TimedOut.into()),
            boottime_ms(),
        );

        let reservations = Arc::downgrade(&self.reservations);
        let (probed, first_probe) = sync_channel(1);
        let on_probe = move |probe| {
            let Some(reservations) = reservations.upgrade() else { return false };
            reservations.lock().gpus.update(probe, boottime_ms());
            // Only the first probe is awaited.
            let _ = probed.try_send(());
            // A worker that offers no GPU needs only one probe, for its device filter.
            stated != Some(0)
        };
        std::thread::Builder::new()
            .name("gpus".into())
            .spawn(move || lote_gpus::reader_process::watch(stated.unwrap_or(0), on_probe))?;

        // After a timeout, the fault from above stands until the probe's result arrives.
        let _ = first_probe.recv_timeout(FIRST_PROBE_TIMEOUT);
        Ok(())
    }

    /// Subscribes to the list of cores for tasks without reserved cores; empty means all cores.
    pub fn shared_cores(&self) -> watch::Receiver<Vec<u32>> {
        self.reservations.lock().shared_cores.subscribe()
    }

    /// Reserves resources for a new task, whose GPUs have to be of `gpu_type` if it names one.
    pub fn reserve(
        &self,
        holder: ReservationHolder,
        requested: &Resources,
        gpu_type: Option<&str>,
    ) -> ResourceReservation {
        let mut reservations = self.reservations.lock();
        let number = (1..).find(|number| !reservations.slot_numbers.contains(number)).unwrap_or(1);
        let cores = reservations.cores.choose(requested.cores);
        let gpus = reservations.gpus.choose(requested.gpus, gpu_type);
        let lacks_gpus = gpus == Err(GpuRefusal::Unavailable);
        let splits_gpu_shares = gpus == Err(GpuRefusal::SplitsShares);
        let gpus = gpus.unwrap_or_default();

        reservations.register(ResourceReservation {
            machine: self.clone(),
            holder,
            slot_number: number,
            cores,
            core_count: requested.cores,
            gpus,
            lacks_gpus,
            splits_gpu_shares,
        })
    }

    /// Registers a subtask's reservation, so that the main command of its multi-node task can share
    /// it on the same node.
    pub fn share(&self, node: NodeKey, task: TaskKey, reservation: &Arc<ResourceReservation>) {
        let mut reservations = self.reservations.lock();
        reservations.shared.retain(|_, reservation| reservation.strong_count() > 0);
        reservations.shared.insert((node, task), Arc::downgrade(reservation));
    }

    pub(crate) fn shared_reservation(
        &self,
        node: NodeKey,
        task: TaskKey,
    ) -> Option<Arc<ResourceReservation>> {
        self.reservations.lock().shared.get(&(node, task))?.upgrade()
    }

    /// Restores the reservation of an adopted task from its environment variables.
    pub(crate) fn restore_reservation(
        &self,
        holder: ReservationHolder,
        environment: &[EnvironmentSetting],
    ) -> Option<ResourceReservation> {
        let variable = |name: &str| {
            environment
                .iter()
                .rfind(|setting| setting.name == name)
                .map(|setting| setting.value.as_str())
        };

        let number = variable(SLOT_VARIABLE)?.parse().ok()?;
        let list = |name| variable(name).into_iter().flat_map(|value: &str| value.split(','));
        let cores: Vec<u32> = list(CORES_VARIABLE).filter_map(|core| core.parse().ok()).collect();
        let gpus: Vec<String> = list(lote_gpus::GPUS).map(str::to_owned).collect();
        let core_count =
            variable(CORE_COUNT_VARIABLE).and_then(|count| count.parse().ok()).unwrap_or(0);

        let reservation = ResourceReservation {
            machine: self.clone(),
            holder,
            slot_number: number,
            cores,
            core_count,
            gpus,
            lacks_gpus: false,
            splits_gpu_shares: false,
        };
        Some(self.reservations.lock().register(reservation))
    }
}

impl MachineReservations {
    fn register(&mut self, reservation: ResourceReservation) -> ResourceReservation {
        self.slot_numbers.insert(reservation.slot_number);
        self.count_cores(&reservation.cores, 1);
        self.gpus.reserve(&reservation.gpus, reservation.holder, boottime_ms());
        reservation
    }

    fn count_cores(&mut self, cores: &[u32], delta: i32) {
        if !cores.is_empty() {
            self.cores.add_uses(cores, delta);
            self.shared_cores.send_replace(self.cores.shared());
        }
    }
}

/// The resources reserved for a running task; released on drop.
#[derive(Debug)]
pub struct ResourceReservation {
    machine: MachineResources,
    holder: ReservationHolder,
    slot_number: u32,
    pub cores: Vec<u32>,
    /// The number of cores granted. It can exceed `cores.len()` if the worker offers more cores
    /// than its machine has.
    core_count: u32,
    pub gpus: Vec<String>,
    /// Whether the task could not get its GPUs because too few are still available.
    pub lacks_gpus: bool,
    /// Whether the task got no GPUs because it asked for several shares, but not for all.
    pub(crate) splits_gpu_shares: bool,
}

impl ResourceReservation {
    /// The environment variables that describe the reservation to the task.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![(SLOT_VARIABLE, self.slot_number.to_string())];
        if !self.cores.is_empty() {
            let cores: Vec<String> = self.cores.iter().map(u32::to_string).collect();
            settings.push((CORES_VARIABLE, cores.join(",")));
        }
        if self.core_count > 0 {
            settings.push((CORE_COUNT_VARIABLE, self.core_count.to_string()));
        }
        if !self.gpus.is_empty() {
            settings.push((lote_gpus::GPUS, self.gpus.join(",")));
        }
        settings
    }
}

impl Drop for ResourceReservation {
    fn drop(&mut self) {
        let mut reservations = self.machine.reservations.lock();
        reservations.slot_numbers.remove(&self.slot_number);
        reservations.count_cores(&self.cores, -1);
        reservations.gpus.release(&self.gpus, self.holder);
    }
}

/// This machine's total memory. If that is unknown, [`MachineResources`] reports a fault.
pub fn memory_mib() -> u64 {
    read_meminfo_mib("MemTotal").unwrap_or(ASSUMED_MEMORY_MIB)
}

pub(crate) fn read_meminfo_mib(name: &str) -> io::Result<u64> {
    let info = std::fs::read_to_string("/proc/meminfo")?;
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = value.and_then(|value| value.split_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib / 1_024)
        .ok_or_else(|| io::Error::other(format!("the {name} line is missing")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_gpus::GPUS;

    const HOLDER: ReservationHolder = (NodeKey(1), TaskKey(1));

    #[test]
    fn no_two_tasks_share_a_number_or_a_gpu() {
        let machine = MachineResources::detect(Some(2));
        assert_eq!(machine.has().gpus, 2);
        let one = Resources { gpus: 1, cores: 1, ..Resources::default() };
        let first = machine.reserve(HOLDER, &one, None);
        let second = machine.reserve(HOLDER, &one, None);
        let told = |reservation: &ResourceReservation, name: &str| {
            reservation
                .settings()
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, value)| value.clone())
        };
        assert_eq!(told(&first, SLOT_VARIABLE).as_deref(), Some("1"));
        assert_eq!(told(&first, GPUS).as_deref(), Some("0"));
        assert_eq!(told(&second, GPUS).as_deref(), Some("1"));
        drop(first);
        let third = machine.reserve(HOLDER, &one, None);
        assert_eq!(
            (told(&third, SLOT_VARIABLE).as_deref(), told(&third, GPUS).as_deref()),
            (Some("1"), Some("0"))
        );
        let plain = machine.reserve(HOLDER, &Resources::default(), None);
        assert_eq!(plain.settings(), [(SLOT_VARIABLE, "3".to_owned())]);
    }

    #[test]
    fn a_restarted_worker_restores_its_reservations() {
        let kept = MachineResources::detect(Some(2))
            .reserve(HOLDER, &Resources { gpus: 1, ..Resources::default() }, None)
            .settings();
        let environment: Vec<EnvironmentSetting> = kept
            .into_iter()
            .map(|(name, value)| EnvironmentSetting { name: name.to_owned(), value })
            .collect();
        let machine = MachineResources::detect(Some(2));
        let again = machine.restore_reservation(HOLDER, &environment).unwrap();
        let next = machine.reserve(HOLDER, &Resources { gpus: 1, ..Resources::default() }, None);
        assert_eq!((again.slot_number, again.gpus.as_slice()), (1, &["0".to_owned()][..]));
        assert_eq!((next.slot_number, next.gpus.as_slice()), (2, &["1".to_owned()][..]));
        assert!(machine.restore_reservation(HOLDER, &[]).is_none());
    }
}
