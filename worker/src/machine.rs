//! What this machine has, and which parts of it tasks have: a number each, cores, GPUs.
//!
//! The leader sees to it that there is enough; here is decided which. Workers of one process share it.

use lote_shared::model::{EnvironmentSetting, NodeKey, Resources, TaskKey, VisibleGpus};
use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Weak};

/// The number of a task, from 1 up; no other that runs on the machine at the same time has it.
const NUMBER: &str = "LOTE_SLOT";
/// What it has for itself, by commas.
const CORES: &str = "LOTE_CORES";
const GPUS: &str = "LOTE_GPUS";

/// The name of a variable that is a setting, or `None` in a task, where it lists what the task has.
pub fn unless_in_task(variable: &'static str) -> Option<&'static str> {
    std::env::var_os(NUMBER).is_none().then_some(variable)
}

/// Where programs look which GPUs they may use. What names some for us is not ours to exceed.
pub(crate) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";
/// What numbers mean there: by default 0 is the fastest, and elsewhere, as in `nvidia-smi`, the first in the machine.
const ORDER_OF_GPUS: &str = "CUDA_DEVICE_ORDER";
const BY_PLACE: &str = "PCI_BUS_ID";

/// How often each part is in use.
#[derive(Debug, Default)]
struct Parts {
    numbers: BTreeSet<u32>,
    cores: BTreeMap<u32, u32>,
    gpus: BTreeMap<String, u32>,
    /// The seat of each multi-node task's subtask, which the task's own command shares.
    shared: BTreeMap<(NodeKey, TaskKey), Weak<Seat>>,
}

#[derive(Debug, Clone)]
pub struct Machine {
    has: Resources,
    parts: Arc<Mutex<Parts>>,
}

impl Machine {
    /// This one; `gpus`: so many, if they are not to be looked for, but only those that `CUDA_VISIBLE_DEVICES` names.
    pub fn this(gpus: Option<u32>) -> Machine {
        let allowed = sched_getaffinity(None).unwrap_or_default();
        let cores: BTreeMap<u32, u32> =
            (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).map(|core| (core as u32, 0)).collect();
        let gpus: BTreeMap<String, u32> = match gpus {
            Some(count) if let Ok(named) = std::env::var(VISIBLE_GPUS) => {
                visible(&named).into_iter().take(count as usize).map(|name| (name, 0)).collect()
            }
            Some(count) => (0..count).map(|number| (number.to_string(), 0)).collect(),
            None => gpus_here().into_iter().map(|name| (name, 0)).collect(),
        };
        // A quota of processor time may be less.
        let usable = std::thread::available_parallelism().map_or(1, usize::from);
        let has = Resources {
            cores: u32::try_from(usable).unwrap_or(u32::MAX),
            memory_mib: memory_mib().min(allowed_mib()),
            gpus: u32::try_from(gpus.len()).unwrap_or(u32::MAX),
        };
        let parts = Parts { cores, gpus, ..Parts::default() };
        Machine { has, parts: Arc::new(Mutex::new(parts)) }
    }

    /// As [`Machine::this`], but refuses more GPUs than it may use.
    pub fn with_gpus(gpus: Option<u32>) -> Result<Machine, String> {
        let machine = Machine::this(gpus);
        match gpus.filter(|gpus| *gpus > machine.has.gpus) {
            None => Ok(machine),
            Some(gpus) => Err(format!(
                "--gpus {gpus}: {VISIBLE_GPUS} names only {}; unset it, or offer fewer",
                machine.has.gpus
            )),
        }
    }

    pub fn has(&self) -> Resources {
        self.has
    }

    /// No more than that of it, for tasks that ask.
    #[must_use]
    pub fn offering(mut self, cores: u32, memory_mib: u64) -> Machine {
        self.has.cores = self.has.cores.min(cores);
        self.has.memory_mib = self.has.memory_mib.min(memory_mib);
        self
    }

    /// For a task that begins.
    pub fn seat(&self, wanted: &Resources) -> Seat {
        let mut parts = self.parts.lock();
        let number = (1..).find(|number| !parts.numbers.contains(number)).unwrap_or(1);
        parts.numbers.insert(number);
        let cores = least_used(&mut parts.cores, wanted.cores);
        let gpus = least_used(&mut parts.gpus, wanted.gpus);
        Seat { machine: self.clone(), number, cores, gpus }
    }

    /// The variables that tell a task without GPUs of its own which it may use; none on a machine without GPUs.
    pub fn offer(&self, visible: VisibleGpus) -> Vec<(&'static str, String)> {
        let parts = self.parts.lock();
        let free = parts.gpus.iter().filter(|(_, uses)| **uses == 0).map(|(name, _)| name.as_str());
        match visible {
            _ if parts.gpus.is_empty() => Vec::new(),
            VisibleGpus::All => Vec::new(),
            VisibleGpus::Free => {
                vec![(VISIBLE_GPUS, free.collect::<Vec<_>>().join(",")), (ORDER_OF_GPUS, order_of_gpus())]
            }
            VisibleGpus::Nothing => vec![(VISIBLE_GPUS, String::new())],
        }
    }

    /// Keeps the seat of a subtask for the command of its multi-node task on the same node.
    pub fn share(&self, node: NodeKey, task: TaskKey, seat: &Arc<Seat>) {
        let mut parts = self.parts.lock();
        parts.shared.retain(|_, seat| seat.strong_count() > 0);
        parts.shared.insert((node, task), Arc::downgrade(seat));
    }

    pub fn shared_seat(&self, node: NodeKey, task: TaskKey) -> Option<Arc<Seat>> {
        self.parts.lock().shared.get(&(node, task))?.upgrade()
    }

    /// For a task that an earlier worker began, by what that told it.
    pub fn seat_again(&self, environment: &[EnvironmentSetting]) -> Option<Seat> {
        let told = |name: &str| {
            environment.iter().rfind(|setting| setting.name == name).map(|setting| setting.value.as_str())
        };
        let number = told(NUMBER)?.parse().ok()?;
        let list = |name| told(name).into_iter().flat_map(|value: &str| value.split(','));
        let cores: Vec<u32> = list(CORES).filter_map(|core| core.parse().ok()).collect();
        let gpus: Vec<String> = list(GPUS).map(str::to_owned).collect();
        let mut parts = self.parts.lock();
        parts.numbers.insert(number);
        cores.iter().for_each(|core| *parts.cores.entry(*core).or_default() += 1);
        gpus.iter().for_each(|gpu| *parts.gpus.entry(gpu.clone()).or_default() += 1);
        Some(Seat { machine: self.clone(), number, cores, gpus })
    }
}

fn order_of_gpus() -> String {
    std::env::var(ORDER_OF_GPUS).unwrap_or_else(|_| BY_PLACE.to_owned())
}

fn least_used<K: Ord + Clone>(parts: &mut BTreeMap<K, u32>, count: u32) -> Vec<K> {
    let mut by_use: Vec<(u32, K)> = parts.iter().map(|(part, uses)| (*uses, part.clone())).collect();
    by_use.sort();
    by_use.truncate(count as usize);
    let mut taken: Vec<K> = by_use.into_iter().map(|(_, part)| part).collect();
    taken.sort();
    for part in &taken {
        parts.entry(part.clone()).and_modify(|uses| *uses += 1);
    }
    taken
}

/// What a running task has; given back when this is dropped.
#[derive(Debug)]
pub struct Seat {
    machine: Machine,
    number: u32,
    pub cores: Vec<u32>,
    gpus: Vec<String>,
}

impl Seat {
    /// As the task is told.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let mut settings = vec![(NUMBER, self.number.to_string())];
        if !self.cores.is_empty() {
            let cores: Vec<String> = self.cores.iter().map(u32::to_string).collect();
            settings.push((CORES, cores.join(",")));
        }
        if !self.gpus.is_empty() {
            let gpus = self.gpus.join(",");
            settings.extend([(VISIBLE_GPUS, gpus.clone()), (GPUS, gpus), (ORDER_OF_GPUS, order_of_gpus())]);
        }
        settings
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut parts = self.machine.parts.lock();
        parts.numbers.remove(&self.number);
        let give_back = |uses: &mut u32| *uses = uses.saturating_sub(1);
        for core in &self.cores {
            parts.cores.entry(*core).and_modify(give_back);
        }
        for gpu in &self.gpus {
            parts.gpus.entry(gpu.clone()).and_modify(give_back);
        }
    }
}

/// Names of the GPUs that we may use. Only those of NVIDIA tell by files that they are there.
fn gpus_here() -> Vec<String> {
    if let Ok(named) = std::env::var(VISIBLE_GPUS) {
        return visible(&named);
    }
    let count = |directory: &str, is_gpu: fn(&str) -> bool| {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_name().to_str().is_some_and(is_gpu)).count()
    };
    let cards = count("/proc/driver/nvidia/gpus", |_| true);
    // A container sees all of its host's there, and has only these. A host may have none before the first program uses one.
    let devices = count("/dev", is_gpu_device);
    (0..if devices == 0 { cards } else { devices.min(cards) }).map(|number| number.to_string()).collect()
}

/// The driver's name for the model of this machine's GPUs; `None` if there is no driver, or they are of several models.
pub fn gpu_model() -> Option<String> {
    let cards = std::fs::read_dir("/proc/driver/nvidia/gpus").ok()?.flatten();
    let texts = cards.filter_map(|card| std::fs::read_to_string(card.path().join("information")).ok());
    only_model(texts)
}

fn only_model(informations: impl Iterator<Item = String>) -> Option<String> {
    let model =
        |text: String| text.lines().find_map(|line| Some(line.strip_prefix("Model:")?.trim().to_owned()));
    let mut models: BTreeSet<String> =
        informations.filter_map(model).filter(|model| model != "Unknown").collect();
    models.pop_first().filter(|_| models.is_empty())
}

/// `nvidia0`, and not `nvidiactl`.
fn is_gpu_device(name: &str) -> bool {
    name.strip_prefix("nvidia").is_some_and(is_number)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// As CUDA reads such a list: up to the first name that no GPU can have. So `-1` and `NoDevFiles` hide all.
fn visible(named: &str) -> Vec<String> {
    let is_gpu = |name: &&str| is_number(name) || ["GPU-", "MIG-"].iter().any(|kind| name.starts_with(kind));
    named.split(',').map(str::trim).take_while(is_gpu).map(str::to_owned).collect()
}

/// All of this machine's memory; a gigabyte where it does not say.
pub fn memory_mib() -> u64 {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kib.map_or(1_024, |kib| kib / 1_024)
}

/// What the control groups allow that we run in: that of a container, or that of a service with `MemoryMax=`.
fn allowed_mib() -> u64 {
    let own = crate::keeper::control_group().unwrap_or_default();
    let groups = Path::new(own.trim_start_matches('/')).ancestors();
    let limits = groups.map(|group| Path::new("/sys/fs/cgroup").join(group).join("memory.max"));
    let limits = limits.chain(["/sys/fs/cgroup/memory/memory.limit_in_bytes".into()]);
    limits.filter_map(|path| limit_mib(&path)).min().unwrap_or(u64::MAX)
}

fn limit_mib(path: &Path) -> Option<u64> {
    let bytes: u64 = std::fs::read_to_string(path).ok()?.trim().parse().ok()?;
    Some(bytes >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_shares_a_number_or_a_gpu() {
        let machine = Machine::this(Some(2));
        assert_eq!(machine.has().gpus, 2);
        let one = Resources { gpus: 1, cores: 1, ..Resources::default() };
        let (first, second) = (machine.seat(&one), machine.seat(&one));
        let told = |seat: &Seat, name: &str| {
            seat.settings().iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
        };
        assert_eq!(told(&first, NUMBER).as_deref(), Some("1"));
        assert_eq!(told(&first, VISIBLE_GPUS).as_deref(), Some("0"));
        assert_eq!(told(&second, VISIBLE_GPUS).as_deref(), Some("1"));
        assert_eq!(told(&second, ORDER_OF_GPUS).as_deref(), Some("PCI_BUS_ID"));
        drop(first);
        let third = machine.seat(&one);
        assert_eq!((told(&third, NUMBER).as_deref(), told(&third, GPUS).as_deref()), (Some("1"), Some("0")));
        let plain = machine.seat(&Resources::default());
        assert_eq!(plain.settings(), [(NUMBER, "3".to_owned())]);
    }

    #[test]
    fn gpus_have_a_type_only_if_all_are_of_one_model() {
        let of = |models: &[&str]| {
            only_model(models.iter().map(|model| format!("Model: \t\t {model}\nIRQ:   \t\t 140\n")))
        };
        assert_eq!(of(&["NVIDIA A100-SXM4-80GB"; 2]).as_deref(), Some("NVIDIA A100-SXM4-80GB"));
        assert_eq!([of(&["Tesla T4", "Tesla V100"]), of(&["Unknown"]), of(&[])], [None, None, None]);
    }

    #[test]
    fn only_what_cuda_would_show_is_offered() {
        assert_eq!(visible("0, 2"), ["0", "2"]);
        assert_eq!(visible("MIG-a/1/0,GPU-8f"), ["MIG-a/1/0", "GPU-8f"]);
        assert_eq!(visible("1,-1,0"), ["1"]);
        for none in ["", "-1", "NoDevFiles", "none"] {
            assert_eq!(visible(none), [""; 0], "{none}");
        }
        assert!(is_gpu_device("nvidia12") && !is_gpu_device("nvidiactl") && !is_gpu_device("nvidia"));
    }

    #[test]
    fn a_worker_that_was_started_anew_knows_who_has_what() {
        let kept = Machine::this(Some(2)).seat(&Resources { gpus: 1, ..Resources::default() }).settings();
        let environment: Vec<EnvironmentSetting> = kept
            .into_iter()
            .map(|(name, value)| EnvironmentSetting { name: name.to_owned(), value })
            .collect();
        let machine = Machine::this(Some(2));
        let again = machine.seat_again(&environment).unwrap();
        let next = machine.seat(&Resources { gpus: 1, ..Resources::default() });
        assert_eq!((again.number, again.gpus.as_slice()), (1, &["0".to_owned()][..]));
        assert_eq!((next.number, next.gpus.as_slice()), (2, &["1".to_owned()][..]));
        assert!(machine.seat_again(&[]).is_none());
    }
}
