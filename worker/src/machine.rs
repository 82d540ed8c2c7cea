//! This machine's resources, and their allocation to tasks: slot numbers, cores and GPUs.
//!
//! The leader ensures that enough is free; this module chooses the specific cores and GPUs. Workers
//! in one process share the allocation.

pub mod address;
pub mod clock;
mod cores;
mod gpus;
pub(crate) mod known_folders;
mod offer;
pub(crate) mod sendmail;

pub(crate) use gpus::VISIBLE_GPUS;
use lote_gpus::{GPUS, reader};

use cores::Cores;
use gpus::Gpus;
use lote_keeper::scope::allowed_mib;
use lote_keeper::sys::boottime_ms;
use lote_types::model::{
    EnvironmentSetting, FaultSubject, MachineFault, NodeKey, Resources, TaskKey,
};
use offer::GpuChoice;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The variable with a task's slot number, which starts at 1 and is unique among the machine's
/// running tasks.
const NUMBER: &str = "LOTE_SLOT";
/// The variable that lists a task's reserved cores, separated by commas.
const CORES: &str = "LOTE_CORES";
const CORE_COUNT: &str = "LOTE_CORE_COUNT";

/// Returns `variable`, or `None` inside a task, where the variable lists the task's resources and
/// is not a setting.
pub fn unless_in_task(variable: &'static str) -> Option<&'static str> {
    std::env::var_os(NUMBER).is_none().then_some(variable)
}

/// A worker waits no longer for its first look at the GPUs, because the lease of its running tasks
/// would end.
const FIRST_LOOK_WITHIN: Duration = Duration::from_secs(10);
const ASSUMED_MEMORY_MIB: u64 = 1_024;

/// The node and task that hold a reservation.
pub type Holder = (NodeKey, TaskKey);

/// The current reservations of the machine's resources.
#[derive(Debug, Default)]
struct Parts {
    numbers: BTreeSet<u32>,
    cores: Cores,
    shared_cores: watch::Sender<Vec<u32>>,
    gpus: Gpus,
    /// The reservation of each subtask of a multi-node task, which the task's main command shares.
    shared: BTreeMap<(NodeKey, TaskKey), Weak<Seat>>,
}

#[derive(Debug, Clone)]
pub struct Machine {
    has: Resources,
    memory_fault: Option<MachineFault>,
    parts: Arc<Mutex<Parts>>,
}

impl Machine {
    /// Detects this machine's cores and memory. It has only the GPUs that `gpus` or
    /// `CUDA_VISIBLE_DEVICES` states.
    pub fn this(gpus: Option<u32>) -> Machine {
        let gpus = Gpus::new(GpuChoice::of_worker(gpus));
        let memory_fault = read_memory_mib().err().map(|error| {
            let message = format!(
                "only {ASSUMED_MEMORY_MIB} MiB are offered, because /proc/meminfo cannot be read: \
                 {error}; restart the worker with a whole /proc"
            );
            MachineFault::fatal(FaultSubject::Memory, &message)
        });

        // A CPU quota may allow fewer cores than the affinity mask.
        let usable = std::thread::available_parallelism().map_or(1, usize::from);
        let has = Resources {
            cores: u32::try_from(usable).unwrap_or(u32::MAX),
            memory_mib: memory_mib().min(allowed_mib()),
            gpus: gpus.usable(),
        };
        let parts = Parts { cores: Cores::here(), gpus, ..Parts::default() };
        Machine { has, memory_fault, parts: Arc::new(Mutex::new(parts)) }
    }

    /// Like [`Machine::this`], but also finds and monitors the GPUs, and fails if `gpus` exceeds
    /// the number that the worker may use.
    pub fn with_gpus(gpus: Option<u32>) -> Result<Machine, String> {
        let machine = Machine::this(gpus);
        machine.watch_gpus(gpus).map_err(|error| format!("the GPUs cannot be watched: {error}"))?;
        machine.gpus().check_count()?;
        Ok(machine)
    }

    pub fn has(&self) -> Resources {
        Resources { gpus: self.gpus().usable(), ..self.has }
    }

    pub(crate) fn faults(&self) -> Vec<MachineFault> {
        self.gpus().fault().into_iter().chain(self.memory_fault.clone()).collect()
    }

    /// Caps the cores and memory that the machine offers to tasks.
    #[must_use]
    pub fn offering(mut self, cores: u32, memory_mib: u64) -> Machine {
        self.has.cores = self.has.cores.min(cores);
        self.has.memory_mib = self.has.memory_mib.min(memory_mib);
        self
    }

    pub(crate) fn gpus(&self) -> MappedMutexGuard<'_, Gpus> {
        MutexGuard::map(self.parts.lock(), |parts| &mut parts.gpus)
    }

    /// How long a task has used none of its GPUs.
    pub(crate) fn gpus_unused_ms(&self, holder: Holder) -> u64 {
        self.gpus().unused_ms(holder, boottime_ms())
    }

    /// Starts the thread that reads the GPUs, and waits for its first look.
    fn watch_gpus(&self, stated: Option<u32>) -> io::Result<()> {
        self.gpus().update(reader::failed_look(&io::ErrorKind::TimedOut.into()), boottime_ms());

        let parts = Arc::downgrade(&self.parts);
        let (looked, first_look) = sync_channel(1);
        let note = move |look| {
            let Some(parts) = parts.upgrade() else { return false };
            parts.lock().gpus.update(look, boottime_ms());
            // Only the first look is awaited.
            let _ = looked.try_send(());
            // A worker that offers no GPU needs only one look, for its device filter.
            stated != Some(0)
        };
        std::thread::Builder::new()
            .name("gpus".into())
            .spawn(move || reader::watch(stated.unwrap_or(0), note))?;

        // After a timeout, the fault from above stands until the look arrives.
        let _ = first_look.recv_timeout(FIRST_LOOK_WITHIN);
        Ok(())
    }

    /// Subscribes to the list of cores for tasks without reserved cores; empty means all cores.
    pub fn shared_cores(&self) -> watch::Receiver<Vec<u32>> {
        self.parts.lock().shared_cores.subscribe()
    }

    /// Reserves resources for a new task.
    pub fn seat(&self, holder: Holder, wanted: &Resources) -> Seat {
        let mut parts = self.parts.lock();
        let number = (1..).find(|number| !parts.numbers.contains(number)).unwrap_or(1);
        let cores = parts.cores.choose(wanted.cores);
        let gpus = parts.gpus.choose(wanted.gpus);
        let lacks_gpus = gpus.is_none();
        let gpus = gpus.unwrap_or_default();

        parts.enter(Seat {
            machine: self.clone(),
            holder,
            number,
            cores,
            core_count: wanted.cores,
            gpus,
            lacks_gpus,
        })
    }

    /// Registers a subtask's reservation, so that the main command of its multi-node task can share
    /// it on the same node.
    pub fn share(&self, node: NodeKey, task: TaskKey, seat: &Arc<Seat>) {
        let mut parts = self.parts.lock();
        parts.shared.retain(|_, seat| seat.strong_count() > 0);
        parts.shared.insert((node, task), Arc::downgrade(seat));
    }

    pub fn shared_seat(&self, node: NodeKey, task: TaskKey) -> Option<Arc<Seat>> {
        self.parts.lock().shared.get(&(node, task))?.upgrade()
    }

    /// Restores the reservation of an adopted task from its environment variables.
    pub fn seat_again(&self, holder: Holder, environment: &[EnvironmentSetting]) -> Option<Seat> {
        let told = |name: &str| {
            environment
                .iter()
                .rfind(|setting| setting.name == name)
                .map(|setting| setting.value.as_str())
        };

        let number = told(NUMBER)?.parse().ok()?;
        let list = |name| told(name).into_iter().flat_map(|value: &str| value.split(','));
        let cores: Vec<u32> = list(CORES).filter_map(|core| core.parse().ok()).collect();
        let gpus: Vec<String> = list(GPUS).map(str::to_owned).collect();
        let core_count = told(CORE_COUNT).and_then(|count| count.parse().ok()).unwrap_or(0);

        let seat = Seat {
            machine: self.clone(),
            holder,
            number,
            cores,
            core_count,
            gpus,
            lacks_gpus: false,
        };
        Some(self.parts.lock().enter(seat))
    }
}

impl Parts {
    fn enter(&mut self, seat: Seat) -> Seat {
        self.numbers.insert(seat.number);
        self.count_cores(&seat.cores, 1);
        self.gpus.take(&seat.gpus, seat.holder, boottime_ms());
        seat
    }

    fn count_cores(&mut self, cores: &[u32], by: i32) {
        if !cores.is_empty() {
            self.cores.count(cores, by);
            self.shared_cores.send_replace(self.cores.shared());
        }
    }
}

/// The resources reserved for a running task; released on drop.
#[derive(Debug)]
pub struct Seat {
    machine: Machine,
    holder: Holder,
    number: u32,
    pub cores: Vec<u32>,
    /// The number of cores granted. It can exceed `cores.len()` if the worker offers more cores
    /// than its machine has.
    core_count: u32,
    pub gpus: Vec<String>,
    /// Whether the task could not get its GPUs because a GPU has failed.
    pub lacks_gpus: bool,
}

impl Seat {
    /// The environment variables that describe the reservation to the task.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![(NUMBER, self.number.to_string())];
        if !self.cores.is_empty() {
            let cores: Vec<String> = self.cores.iter().map(u32::to_string).collect();
            settings.push((CORES, cores.join(",")));
        }
        if self.core_count > 0 {
            settings.push((CORE_COUNT, self.core_count.to_string()));
        }
        if !self.gpus.is_empty() {
            settings.push((GPUS, self.gpus.join(",")));
        }
        settings
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut parts = self.machine.parts.lock();
        parts.numbers.remove(&self.number);
        parts.count_cores(&self.cores, -1);
        parts.gpus.give_back(&self.gpus, self.holder);
    }
}

/// This machine's total memory. If that is unknown, [`Machine`] reports a fault.
pub fn memory_mib() -> u64 {
    read_memory_mib().unwrap_or(ASSUMED_MEMORY_MIB)
}

fn read_memory_mib() -> io::Result<u64> {
    let info = std::fs::read_to_string("/proc/meminfo")?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kib.map(|kib| kib / 1_024).ok_or_else(|| io::Error::other("it has no MemTotal"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDER: Holder = (NodeKey(1), TaskKey(1));

    #[test]
    fn nobody_shares_a_number_or_a_gpu() {
        let machine = Machine::this(Some(2));
        assert_eq!(machine.has().gpus, 2);
        let one = Resources { gpus: 1, cores: 1, ..Resources::default() };
        let first = machine.seat(HOLDER, &one);
        let second = machine.seat(HOLDER, &one);
        let told = |seat: &Seat, name: &str| {
            seat.settings().iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
        };
        assert_eq!(told(&first, NUMBER).as_deref(), Some("1"));
        assert_eq!(told(&first, GPUS).as_deref(), Some("0"));
        assert_eq!(told(&second, GPUS).as_deref(), Some("1"));
        drop(first);
        let third = machine.seat(HOLDER, &one);
        assert_eq!(
            (told(&third, NUMBER).as_deref(), told(&third, GPUS).as_deref()),
            (Some("1"), Some("0"))
        );
        let plain = machine.seat(HOLDER, &Resources::default());
        assert_eq!(plain.settings(), [(NUMBER, "3".to_owned())]);
    }

    #[test]
    fn a_worker_that_was_started_anew_knows_who_has_what() {
        let kept = Machine::this(Some(2))
            .seat(HOLDER, &Resources { gpus: 1, ..Resources::default() })
            .settings();
        let environment: Vec<EnvironmentSetting> = kept
            .into_iter()
            .map(|(name, value)| EnvironmentSetting { name: name.to_owned(), value })
            .collect();
        let machine = Machine::this(Some(2));
        let again = machine.seat_again(HOLDER, &environment).unwrap();
        let next = machine.seat(HOLDER, &Resources { gpus: 1, ..Resources::default() });
        assert_eq!((again.number, again.gpus.as_slice()), (1, &["0".to_owned()][..]));
        assert_eq!((next.number, next.gpus.as_slice()), (2, &["1".to_owned()][..]));
        assert!(machine.seat_again(HOLDER, &[]).is_none());
    }
}
