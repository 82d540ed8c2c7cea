//! This machine's resources, and their allocation to tasks: slot numbers, cores and GPUs.
//!
//! The leader ensures that enough is free; this module chooses the specific cores and GPUs. Workers in one process share the allocation.

mod cores;
mod driver;
mod gpus;

pub use driver::gpu_model;
pub(crate) use gpus::VISIBLE_GPUS;

use crate::keeper::scope::allowed_mib;
use crate::keeper::sys::boottime_ms;
use cores::Cores;
use driver::Driver;
use gpus::Gpus;
use lote_shared::model::{EnvironmentSetting, NodeKey, Resources, TaskKey};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The variable with a task's slot number, which starts at 1 and is unique among the machine's running tasks.
const NUMBER: &str = "LOTE_SLOT";
/// The variable that lists a task's reserved cores, separated by commas.
const CORES: &str = "LOTE_CORES";
const CORE_COUNT: &str = "LOTE_CORE_COUNT";
const GPUS: &str = "LOTE_GPUS";

/// Returns `variable`, or `None` inside a task, where the variable lists the task's resources and is not a setting.
pub fn unless_in_task(variable: &'static str) -> Option<&'static str> {
    std::env::var_os(NUMBER).is_none().then_some(variable)
}

const SAMPLE_EVERY: Duration = Duration::from_secs(2);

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
    driver: Arc<Driver>,
    parts: Arc<Mutex<Parts>>,
}

impl Machine {
    /// Detects this machine's resources. `gpus` overrides the number of GPUs, but `CUDA_VISIBLE_DEVICES` still restricts them.
    pub fn this(gpus: Option<u32>) -> Machine {
        let driver = Arc::new(Driver::find());
        let named = std::env::var(driver.variable()).ok();
        let gpus = Gpus::new(driver.cards(gpus.unwrap_or(0)), driver.is_amd(), named.as_deref(), gpus);
        // A CPU quota may allow fewer cores than the affinity mask.
        let usable = std::thread::available_parallelism().map_or(1, usize::from);
        let has = Resources {
            cores: u32::try_from(usable).unwrap_or(u32::MAX),
            memory_mib: memory_mib().min(allowed_mib()),
            gpus: gpus.usable(),
        };
        let parts = Parts { cores: Cores::here(), gpus, ..Parts::default() };
        Machine { has, driver, parts: Arc::new(Mutex::new(parts)) }
    }

    /// Like [`Machine::this`], but also monitors the GPUs, and fails if `gpus` exceeds the number that the worker may use.
    pub fn with_gpus(gpus: Option<u32>) -> Result<Machine, String> {
        let machine = Machine::this(gpus);
        match gpus.filter(|gpus| *gpus > machine.has.gpus) {
            None => machine
                .watch_gpus()
                .map(|()| machine)
                .map_err(|error| format!("the GPUs cannot be watched: {error}")),
            Some(gpus) => Err(format!(
                "--gpus {gpus}: {} names only {}; unset it, or offer fewer",
                machine.driver.variable(),
                machine.has.gpus
            )),
        }
    }

    pub fn has(&self) -> Resources {
        self.has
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

    fn watch_gpus(&self) -> std::io::Result<()> {
        if !self.driver.can_read() {
            return Ok(());
        }
        let (driver, parts) = (Arc::clone(&self.driver), Arc::downgrade(&self.parts));
        let watch = move || {
            while let Some(parts) = parts.upgrade() {
                sample(&driver, &parts);
                std::thread::sleep(SAMPLE_EVERY);
            }
        };
        std::thread::Builder::new().name("gpus".into()).spawn(watch).map(drop)
    }

    /// Subscribes to the list of cores for tasks without reserved cores; empty means all cores.
    pub fn shared_cores(&self) -> watch::Receiver<Vec<u32>> {
        self.parts.lock().shared_cores.subscribe()
    }

    /// Reserves resources for a new task.
    pub fn seat(&self, holder: Holder, wanted: &Resources) -> Seat {
        let mut parts = self.parts.lock();
        let number = (1..).find(|number| !parts.numbers.contains(number)).unwrap_or(1);
        let (cores, gpus) = (parts.cores.choose(wanted.cores), parts.gpus.choose(wanted.gpus));
        let (lacks_gpus, gpus) = (gpus.is_none(), gpus.unwrap_or_default());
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

    /// Registers a subtask's reservation, so that the main command of its multi-node task can share it on the same node.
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
            environment.iter().rfind(|setting| setting.name == name).map(|setting| setting.value.as_str())
        };
        let number = told(NUMBER)?.parse().ok()?;
        let list = |name| told(name).into_iter().flat_map(|value: &str| value.split(','));
        let cores: Vec<u32> = list(CORES).filter_map(|core| core.parse().ok()).collect();
        let gpus: Vec<String> = list(GPUS).map(str::to_owned).collect();
        let core_count = told(CORE_COUNT).and_then(|count| count.parse().ok()).unwrap_or(0);
        let seat = Seat { machine: self.clone(), holder, number, cores, core_count, gpus, lacks_gpus: false };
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

fn sample(driver: &Driver, parts: &Mutex<Parts>) {
    let cards = parts.lock().gpus.offered_cards();
    for (name, card) in cards {
        let reading = driver.read(&card);
        parts.lock().gpus.note(&name, reading, boottime_ms());
    }
}

/// The resources reserved for a running task; released on drop.
#[derive(Debug)]
pub struct Seat {
    machine: Machine,
    holder: Holder,
    number: u32,
    pub cores: Vec<u32>,
    /// The number of cores granted. It can exceed `cores.len()` if the worker offers more cores than its machine has.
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

/// This machine's total memory; one gigabyte if unknown.
pub fn memory_mib() -> u64 {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kib.map_or(1_024, |kib| kib / 1_024)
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
        let (first, second) = (machine.seat(HOLDER, &one), machine.seat(HOLDER, &one));
        let told = |seat: &Seat, name: &str| {
            seat.settings().iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
        };
        assert_eq!(told(&first, NUMBER).as_deref(), Some("1"));
        assert_eq!(told(&first, GPUS).as_deref(), Some("0"));
        assert_eq!(told(&second, GPUS).as_deref(), Some("1"));
        drop(first);
        let third = machine.seat(HOLDER, &one);
        assert_eq!((told(&third, NUMBER).as_deref(), told(&third, GPUS).as_deref()), (Some("1"), Some("0")));
        let plain = machine.seat(HOLDER, &Resources::default());
        assert_eq!(plain.settings(), [(NUMBER, "3".to_owned())]);
    }

    #[test]
    fn a_worker_that_was_started_anew_knows_who_has_what() {
        let kept =
            Machine::this(Some(2)).seat(HOLDER, &Resources { gpus: 1, ..Resources::default() }).settings();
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
