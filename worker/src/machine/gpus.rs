//! Allocates GPUs to tasks, names them inside each task, and detects their faults. The caller passes in the driver's readings.

use super::Holder;
use lote_shared::model::{GpuTrouble, GpuUse, NodeKey};

/// The environment variable that tells CUDA programs which GPUs they may use.
pub(crate) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";
/// The environment variable that tells programs which AMD GPUs they may use.
pub(super) const AMD_GPUS: &str = "ROCR_VISIBLE_DEVICES";
/// The variable that makes CUDA number GPUs in bus order, as the worker and `nvidia-smi` do. By default CUDA puts the fastest first.
const ORDER_OF_GPUS: &str = "CUDA_DEVICE_ORDER";
const BY_PLACE: &str = "PCI_BUS_ID";
const IDLE_AFTER_MS: u64 = 3_600_000;
/// An older reading says nothing about the load now.
const READING_VALID_MS: u64 = 30_000;

/// A GPU as its driver knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Card {
    pub index: u32,
    pub uuid: Option<String>,
    /// The major and minor number of the GPU's device file.
    pub device: Option<(u32, u32)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Reading {
    pub is_lost: bool,
    pub load_percent: Option<u32>,
    pub used_mib: Option<u64>,
    pub all_mib: Option<u64>,
    pub has_processes: bool,
    pub has_foreign_process: bool,
}

/// A GPU that the worker offers.
#[derive(Debug, Default)]
struct Gpu {
    name: String,
    /// The physical card; `None` for a partition of a GPU, and for a GPU that is known only from `--gpus`.
    card: Option<Card>,
    /// The tasks that hold the GPU: briefly two, if a task starts while its predecessor ends.
    holders: Vec<Holder>,
    reading: Reading,
    /// When the GPU was last reserved or seen busy.
    busy_ms: u64,
    /// When the GPU was last sampled.
    read_ms: u64,
    /// The sum and count of the load samples since the GPU was reserved.
    loads: (u64, u64),
}

impl Gpu {
    fn device(&self) -> Option<(u32, u32)> {
        self.card.as_ref()?.device
    }

    fn idle_ms(&self) -> Option<u64> {
        Some(self.read_ms.saturating_sub(self.busy_ms)).filter(|ms| *ms >= IDLE_AFTER_MS)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Gpus {
    offered: Vec<Gpu>,
    /// All of the machine's GPUs, including any that the worker does not offer.
    cards: Vec<Card>,
    is_amd: bool,
}

impl Gpus {
    /// Determines the GPUs that the worker offers. `named` is the worker's own list of visible GPUs, and `count` the number that the
    /// operator has stated.
    pub(super) fn new(cards: Vec<Card>, is_amd: bool, named: Option<&str>, count: Option<u32>) -> Gpus {
        let count = count.map(|count| count as usize);
        let names = named.map_or_else(|| numbers(count.unwrap_or(cards.len())), visible);
        let offered = names.into_iter().take(count.unwrap_or(usize::MAX)).map(|name| {
            let is_it = |card: &&Card| {
                name.parse() == Ok(card.index)
                    || card.uuid.as_ref().is_some_and(|uuid| uuid.starts_with(&name))
            };
            Gpu { card: cards.iter().find(is_it).cloned(), name, ..Gpu::default() }
        });
        Gpus { offered: offered.collect(), cards, is_amd }
    }

    fn working(&self) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(|gpu| !gpu.reading.is_lost)
    }

    fn named(&self, names: &[String]) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(|gpu| names.contains(&gpu.name))
    }

    fn held_by(&self, holder: Holder) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(move |gpu| gpu.holders.contains(&holder))
    }

    pub fn usable(&self) -> u32 {
        self.working().count().try_into().unwrap_or(u32::MAX)
    }

    pub fn free(&self) -> Vec<String> {
        self.working().filter(|gpu| gpu.holders.is_empty()).map(|gpu| gpu.name.clone()).collect()
    }

    /// Chooses `count` GPUs for a task; `None` if too few remain after a GPU has failed.
    pub(super) fn choose(&self, count: u32) -> Option<Vec<String>> {
        let mut gpus: Vec<(usize, &Gpu)> = self.working().enumerate().collect();
        if gpus.len() < self.offered.len() && self.free().len() < count as usize {
            return None;
        }
        gpus.sort_by_key(|(_, gpu)| {
            (gpu.holders.len(), gpu.reading.has_foreign_process, gpu.reading.has_processes)
        });
        gpus.truncate(count as usize);
        gpus.sort_by_key(|(place, _)| *place);
        Some(gpus.into_iter().map(|(_, gpu)| gpu.name.clone()).collect())
    }

    pub(super) fn take(&mut self, names: &[String], holder: Holder, now_ms: u64) {
        for gpu in self.offered.iter_mut().filter(|gpu| names.contains(&gpu.name)) {
            gpu.holders.push(holder);
            (gpu.busy_ms, gpu.loads) = (now_ms, (0, 0));
        }
    }

    pub(super) fn give_back(&mut self, names: &[String], holder: Holder) {
        for gpu in self.offered.iter_mut().filter(|gpu| names.contains(&gpu.name)) {
            if let Some(place) = gpu.holders.iter().position(|known| *known == holder) {
                gpu.holders.remove(place);
            }
        }
    }

    /// Returns the variables that select these GPUs. `is_renumbered`: the task can open no other GPUs, so the driver numbers them from 0.
    pub fn variables(&self, names: &[String], is_renumbered: bool) -> Vec<(&'static str, String)> {
        if self.offered.is_empty() && self.cards.is_empty() {
            return Vec::new();
        }
        let from_zero = numbers(names.len()).join(",");
        let list = if is_renumbered { from_zero.clone() } else { names.join(",") };
        if self.is_amd {
            // Number CUDA's variable from 0: HIP reads it too, as indices into the GPUs that AMD's variable selects.
            return vec![(AMD_GPUS, list), (VISIBLE_GPUS, from_zero)];
        }
        let order = std::env::var(ORDER_OF_GPUS).unwrap_or_else(|_| BY_PLACE.to_owned());
        vec![(VISIBLE_GPUS, list), (ORDER_OF_GPUS, order)]
    }

    /// Whether the device of every GPU is known, so that a device filter cannot block a task's own GPU.
    pub fn can_be_filtered(&self) -> bool {
        !self.cards.is_empty() && self.working().all(|gpu| gpu.device().is_some())
    }

    pub fn devices_other_than(&self, names: &[String]) -> Option<Vec<(u32, u32)>> {
        let is_other = |device: &(u32, u32)| self.named(names).all(|gpu| gpu.device() != Some(*device));
        self.can_be_filtered()
            .then(|| self.cards.iter().filter_map(|card| card.device).filter(is_other).collect())
    }

    /// The files that a container needs for these GPUs, if they are AMD's.
    pub fn amd_files(&self, names: &[String]) -> Vec<String> {
        if !self.is_amd || names.is_empty() {
            return Vec::new();
        }
        let own =
            self.named(names).filter_map(Gpu::device).map(|(_, number)| format!("/dev/dri/renderD{number}"));
        own.chain(["/dev/kfd".to_owned()]).collect()
    }

    pub(super) fn offered_cards(&self) -> Vec<(String, Card)> {
        self.offered.iter().filter_map(|gpu| Some((gpu.name.clone(), gpu.card.clone()?))).collect()
    }

    pub(super) fn note(&mut self, name: &str, reading: Reading, now_ms: u64) {
        let Some(gpu) = self.offered.iter_mut().find(|gpu| gpu.name == name) else { return };
        gpu.read_ms = gpu.read_ms.max(now_ms);
        // Treat an unknown load as busy.
        if reading.load_percent != Some(0) {
            gpu.busy_ms = gpu.read_ms;
        }
        if let Some(load) = reading.load_percent {
            gpu.loads = (gpu.loads.0 + u64::from(load), gpu.loads.1 + 1);
        }
        gpu.reading = reading;
    }

    pub fn use_of(&self, holder: Holder) -> Vec<GpuUse> {
        let used = |gpu: &Gpu| {
            let Reading { load_percent, used_mib, all_mib, .. } = gpu.reading;
            GpuUse { name: gpu.name.clone(), load_percent, used_mib, all_mib, idle_ms: gpu.idle_ms() }
        };
        self.held_by(holder).map(used).collect()
    }

    /// How long a task has used none of its GPUs; 0 if the load of one is unknown.
    pub(super) fn unused_ms(&self, holder: Holder, now_ms: u64) -> u64 {
        let unused_ms = |gpu: &Gpu| {
            let is_idle =
                gpu.reading.load_percent == Some(0) && now_ms.saturating_sub(gpu.read_ms) < READING_VALID_MS;
            if is_idle { now_ms.saturating_sub(gpu.busy_ms) } else { 0 }
        };
        self.held_by(holder).map(unused_ms).min().unwrap_or(0)
    }

    pub fn mean_load_of(&self, holder: Holder) -> Option<u64> {
        let (sum, count) =
            self.held_by(holder).fold((0, 0), |(sum, count), gpu| (sum + gpu.loads.0, count + gpu.loads.1));
        sum.checked_div(count)
    }

    /// Returns the GPUs' problems. Reports idle GPUs only for this worker's nodes, because several workers can share a machine.
    pub fn troubles(&self, is_own: impl Fn(NodeKey) -> bool) -> Vec<(String, GpuTrouble)> {
        let trouble = |gpu: &Gpu| match gpu.holders.last() {
            _ if gpu.reading.is_lost => Some(GpuTrouble::Lost),
            _ if gpu.reading.has_foreign_process => Some(GpuTrouble::Foreign),
            Some((node, task)) if is_own(*node) && gpu.idle_ms().is_some() => Some(GpuTrouble::Idle(*task)),
            _ => None,
        };
        self.offered.iter().filter_map(|gpu| Some((gpu.name.clone(), trouble(gpu)?))).collect()
    }
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses the list as CUDA does, stopping at the first invalid name. So `-1` and `NoDevFiles` hide all GPUs.
fn visible(named: &str) -> Vec<String> {
    let is_gpu = |name: &&str| is_number(name) || ["GPU-", "MIG-"].iter().any(|kind| name.starts_with(kind));
    named.split(',').map(str::trim).take_while(is_gpu).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_shared::model::TaskKey;

    const HOLDER: Holder = (NodeKey(1), TaskKey(7));

    /// The device files are numbered in the reverse order of the GPUs.
    fn three(is_amd: bool, named: Option<&str>) -> Gpus {
        let card =
            |index| Card { index, uuid: Some(format!("GPU-{index}abc")), device: Some((195, 2 - index)) };
        Gpus::new((0..3).map(card).collect(), is_amd, named, None)
    }

    #[test]
    fn only_what_cuda_would_show_is_offered() {
        assert_eq!(visible("0, 2"), ["0", "2"]);
        assert_eq!(visible("MIG-a/1/0,GPU-8f"), ["MIG-a/1/0", "GPU-8f"]);
        assert_eq!(visible("1,-1,0"), ["1"]);
        for none in ["", "-1", "NoDevFiles", "none"] {
            assert_eq!(visible(none), [""; 0], "{none}");
        }
    }

    #[test]
    fn a_filter_also_refuses_the_gpus_that_the_worker_does_not_offer() {
        let own = ["GPU-2a".to_owned()];
        assert_eq!(three(false, Some("1,GPU-2a")).devices_other_than(&own), Some(vec![(195, 2), (195, 1)]));
        assert_eq!(three(false, Some("MIG-a,GPU-2a")).devices_other_than(&own), None);
    }

    #[test]
    fn variables_count_gpus_as_the_driver_does_inside_the_task() {
        let values = |is_amd, is_renumbered| {
            let all = three(is_amd, None).variables(&["2".to_owned()], is_renumbered);
            all.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(values(false, false), ["CUDA_VISIBLE_DEVICES=2", "CUDA_DEVICE_ORDER=PCI_BUS_ID"]);
        assert_eq!(values(false, true)[0], "CUDA_VISIBLE_DEVICES=0");
        assert_eq!(values(true, false), ["ROCR_VISIBLE_DEVICES=2", "CUDA_VISIBLE_DEVICES=0"]);
    }

    #[test]
    fn a_lost_gpu_is_never_handed_out_and_an_occupied_one_last() {
        let mut gpus = three(false, None);
        gpus.note("0", Reading { is_lost: true, ..Reading::default() }, 0);
        gpus.note("1", Reading { has_foreign_process: true, ..Reading::default() }, 0);
        for expected in ["2", "1"] {
            let chosen = gpus.choose(1).unwrap();
            assert_eq!(chosen, [expected]);
            gpus.take(&chosen, HOLDER, 0);
        }
        assert_eq!((gpus.choose(1), gpus.choose(0), gpus.usable()), (None, Some(Vec::new()), 2));
    }

    #[test]
    fn a_gpu_is_idle_an_hour_after_its_last_work() {
        let mut gpus = three(false, None);
        gpus.take(&["0".to_owned()], HOLDER, 0);
        for (minute, load, is_idle) in
            [(59, 0, false), (60, 0, true), (61, 100, false), (120, 0, false), (121, 0, true)]
        {
            gpus.note("0", Reading { load_percent: Some(load), ..Reading::default() }, minute * 60_000);
            let expected = Vec::from_iter(is_idle.then(|| ("0".to_owned(), GpuTrouble::Idle(HOLDER.1))));
            assert_eq!(gpus.troubles(|_| true), expected, "{minute}");
        }
        assert_eq!(gpus.mean_load_of(HOLDER), Some(20));
    }
}
