//! Allocates GPUs to tasks, names them inside each task, and detects their faults. The caller
//! passes in the driver's readings.
//!
//! With `--tasks-per-gpu`, the worker offers each card several times. The leader counts these
//! shares as GPUs, and only this module knows which card a task is on.

use super::ReservationHolder;
use super::gpu_choice::{self, GpuChoice};
use lote_gpus::{AMD_GPUS, Card, GpuProbe, GpuReading, amd};
use lote_types::model::{FaultSubject, GpuProblem, GpuUsage, MachineFault, NodeKey, Resources};
use std::collections::BTreeSet;
use std::path::Path;

/// The environment variable that tells CUDA programs which GPUs they may use.
pub(crate) const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";
/// Ray refuses [`AMD_GPUS`] without this variable.
const HIP_GPUS: &str = "HIP_VISIBLE_DEVICES";
/// The variable that makes CUDA number GPUs in bus order, as the worker and `nvidia-smi` do. By
/// default CUDA puts the fastest first.
const DEVICE_ORDER_VARIABLE: &str = "CUDA_DEVICE_ORDER";
const BUS_ORDER: &str = "PCI_BUS_ID";
/// By default, JAX and TensorFlow take most of a card's memory when they start.
const NO_PREALLOCATION: [(&str, &str); 2] =
    [("XLA_PYTHON_CLIENT_PREALLOCATE", "false"), ("TF_FORCE_GPU_ALLOW_GROWTH", "true")];
const IDLE_AFTER_MS: u64 = 3_600_000;
/// An older reading says nothing about the load now.
const READING_VALID_MS: u64 = 30_000;

/// Why a task cannot have the GPUs that the leader has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GpuRefusal {
    /// Too few remain after a GPU or the driver has failed.
    Failed,
    /// See [`Resources::splits_gpu_shares`].
    SplitsShares,
}

/// One task's hold on a GPU.
#[derive(Debug)]
struct GpuHold {
    holder: ReservationHolder,
    /// When the task last received bytes through a tunnel; 0 if it has not.
    tunnel_input_ms: u64,
    /// The sum and count of the load samples since the task reserved the GPU.
    loads: (u64, u64),
}

/// A GPU that the worker offers.
#[derive(Debug, Default)]
struct Gpu {
    name: String,
    /// The physical card; `None` for a partition of a GPU, and for a GPU that is known only from
    /// `--gpus`.
    card: Option<Card>,
    /// The tasks that hold the GPU: briefly one too many, if a task starts while its predecessor
    /// ends.
    holds: Vec<GpuHold>,
    reading: GpuReading,
    /// When the GPU was last reserved or seen busy.
    busy_ms: u64,
    /// When the GPU was last sampled.
    read_ms: u64,
}

impl Gpu {
    fn device(&self) -> Option<(u32, u32)> {
        self.card.as_ref()?.device
    }

    fn is_mig_instance(&self) -> bool {
        self.name.starts_with(gpu_choice::MIG_PREFIX)
    }

    fn record_reading(&mut self, reading: GpuReading, now_ms: u64) {
        self.read_ms = self.read_ms.max(now_ms);

        // Treat an unknown load as busy. A change of the used memory shows work that was too short
        // for the samples of the load.
        if reading.load_percent != Some(0) || reading.used_mib != self.reading.used_mib {
            self.busy_ms = self.read_ms;
        }

        if let Some(load) = reading.load_percent {
            for hold in &mut self.holds {
                hold.loads = (hold.loads.0 + u64::from(load), hold.loads.1 + 1);
            }
        }
        self.reading = reading;
    }

    fn hold_of(&self, holder: ReservationHolder) -> Option<&GpuHold> {
        self.holds.iter().find(|hold| hold.holder == holder)
    }

    fn idle_ms(&self) -> Option<u64> {
        Some(self.read_ms.saturating_sub(self.busy_ms)).filter(|ms| *ms >= IDLE_AFTER_MS)
    }
}

#[derive(Debug, Default)]
pub(crate) struct GpuAllocator {
    offered: Vec<Gpu>,
    /// All of the machine's GPUs, including any that the worker does not offer.
    cards: Vec<Card>,
    is_amd: bool,
    choice: GpuChoice,
    /// The value of `--tasks-per-gpu`, if that is more than 1.
    shares_per_card: Option<u32>,
    model: Option<String>,
    /// The fault of the last probe.
    fault: Option<MachineFault>,
    /// The GPUs of adopted tasks that no probe has shown yet.
    awaited: Vec<(String, ReservationHolder)>,
}

impl GpuAllocator {
    /// The GPUs that the operator has stated, before any probe.
    pub(super) fn new(choice: GpuChoice) -> GpuAllocator {
        let mut gpus = GpuAllocator { choice, ..GpuAllocator::default() };
        gpus.update(GpuProbe::default(), 0);
        gpus
    }

    pub(super) fn update(&mut self, probe: GpuProbe, now_ms: u64) {
        self.fault = probe.fault;
        self.model = probe.model.or(self.model.take());
        if self.has_failed() && !self.offered.is_empty() {
            return self
                .offered
                .iter_mut()
                .for_each(|gpu| gpu.record_reading(GpuReading::default(), now_ms));
        }

        if !probe.cards.is_empty() && probe.is_amd != self.is_amd {
            self.is_amd = probe.is_amd;
            self.cards.clear();
        }
        let readings = gpu_choice::merge(&mut self.cards, probe.cards);

        let mut earlier = std::mem::take(&mut self.offered);
        for name in self.choice.names(&self.cards, self.is_amd) {
            let known = earlier.extract_if(.., |gpu| gpu.name == name).next();
            let mut gpu = known.unwrap_or(Gpu { name, ..Gpu::default() });
            let index = gpu_choice::find_card(&gpu.name, &self.cards);
            gpu.card = index.map(|index| self.cards[index].clone());
            gpu.record_reading(
                index.map(|index| readings[index].clone()).unwrap_or_default(),
                now_ms,
            );
            self.offered.push(gpu);
        }

        for (name, holder) in std::mem::take(&mut self.awaited) {
            self.reserve(&[name], holder, now_ms);
        }
    }

    fn has_failed(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.is_fatal)
    }

    /// What the operator should know about the GPUs as a whole.
    pub fn fault(&self) -> Option<MachineFault> {
        if self.choice.wants_none(self.is_amd) {
            return None;
        }
        self.fault.clone().or_else(|| {
            let divided = self
                .offered
                .iter()
                .find(|gpu| gpu.card.as_ref().is_some_and(|card| card.is_partitioned))?;
            let message = format!(
                "GPU {} is divided with MIG, so a task that gets it can use only one MIG instance; \
                 list the instances' UUIDs in the worker's {VISIBLE_GPUS}",
                divided.name
            );
            Some(MachineFault::warning(FaultSubject::Gpus, &message))
        })
    }

    /// Names the offered cards that may look busy only because each probe initialises them.
    pub fn persistence_fault(&self) -> Option<MachineFault> {
        let lacks_persistence =
            |gpu: &&Gpu| gpu.card.as_ref().is_some_and(|card| card.lacks_persistence);
        let names: Vec<&str> =
            self.working().filter(lacks_persistence).map(|gpu| gpu.name.as_str()).collect();
        let which = match names[..] {
            [] => return None,
            [name] => format!("GPU {name}"),
            [first, ..] => format!("GPU {first} and {} more", names.len() - 1),
        };

        let message = format!(
            "persistence mode is off for {which}, so an unused card may look busy to \
             --reclaim-idle; start nvidia-persistenced, or run `nvidia-smi -pm 1`"
        );
        Some(MachineFault::warning(FaultSubject::GpuPersistence, &message))
    }

    /// Fails if the worker's own list of visible GPUs is shorter than `--gpus`.
    pub(super) fn check_count(&self) -> Result<(), String> {
        let variable = if self.is_amd { AMD_GPUS } else { VISIBLE_GPUS };
        let listed = self.offered.len();
        match self.choice.count {
            Some(count) if count as usize > listed => Err(format!(
                "--gpus {count} was given, but {variable} lists only {listed} of the GPUs; unset \
                 the variable, or offer fewer GPUs"
            )),
            _ => Ok(()),
        }
    }

    pub fn model(&self) -> Option<&str> {
        self.model.as_deref()
    }

    fn working(&self) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(|gpu| !gpu.reading.is_lost && !self.has_failed())
    }

    fn named(&self, names: &[String]) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(|gpu| names.contains(&gpu.name))
    }

    fn held_by(&self, holder: ReservationHolder) -> impl Iterator<Item = (&Gpu, &GpuHold)> {
        self.offered.iter().filter_map(move |gpu| Some((gpu, gpu.hold_of(holder)?)))
    }

    pub fn usable(&self) -> u32 {
        let cards: u32 = self.working().count().try_into().unwrap_or(u32::MAX);
        cards.saturating_mul(self.tasks_per_gpu())
    }

    pub fn tasks_per_gpu(&self) -> u32 {
        self.shares_per_card.unwrap_or(1)
    }

    pub(super) fn set_tasks_per_gpu(&mut self, tasks: u32) {
        self.shares_per_card = Some(tasks).filter(|tasks| *tasks > 1);
    }

    /// The variables that a task with `count` GPUs gets unless it sets them itself.
    pub fn default_variables(&self, count: u32) -> &'static [(&'static str, &'static str)] {
        if self.shares_per_card.is_some() && count == 1 { &NO_PREALLOCATION } else { &[] }
    }

    pub fn free(&self) -> Vec<String> {
        self.working().filter(|gpu| gpu.holds.is_empty()).map(|gpu| gpu.name.clone()).collect()
    }

    /// Chooses the cards for a task that was granted `count` GPUs.
    pub(super) fn choose(&self, count: u32) -> Result<Vec<String>, GpuRefusal> {
        let shares = self.tasks_per_gpu() as usize;
        let mut gpus: Vec<(usize, &Gpu)> = self.working().enumerate().collect();

        let is_short = gpus.len() < self.offered.len() || self.has_failed();
        let free_shares: usize =
            gpus.iter().map(|(_, gpu)| shares.saturating_sub(gpu.holds.len())).sum();
        if is_short && free_shares < count as usize {
            return Err(GpuRefusal::Failed);
        }

        let offered = Resources { gpus: self.usable(), ..Resources::default() };
        if self.shares_per_card.is_some() && offered.splits_gpu_shares(count) {
            return Err(GpuRefusal::SplitsShares);
        }

        // Full cards come last, and before them those that are also used outside Lote.
        gpus.sort_by_key(|(_, gpu)| {
            let tasks = gpu.holds.len();
            (tasks / shares, gpu.reading.has_foreign_process, tasks, gpu.reading.has_processes)
        });
        gpus.truncate(count as usize);
        gpus.sort_by_key(|(index, _)| *index);
        Ok(gpus.into_iter().map(|(_, gpu)| gpu.name.clone()).collect())
    }

    pub(super) fn reserve(&mut self, names: &[String], holder: ReservationHolder, now_ms: u64) {
        for gpu in self.offered.iter_mut().filter(|gpu| names.contains(&gpu.name)) {
            gpu.holds.push(GpuHold { holder, tunnel_input_ms: 0, loads: (0, 0) });
            gpu.busy_ms = now_ms;
        }

        let unknown = names.iter().filter(|name| self.offered.iter().all(|gpu| gpu.name != **name));
        self.awaited.extend(unknown.map(|name| (name.clone(), holder)));
    }

    pub(super) fn release(&mut self, names: &[String], holder: ReservationHolder) {
        self.awaited.retain(|(_, other)| *other != holder);
        for gpu in self.offered.iter_mut().filter(|gpu| names.contains(&gpu.name)) {
            if let Some(index) = gpu.holds.iter().position(|hold| hold.holder == holder) {
                gpu.holds.remove(index);
            }
        }
    }

    /// Returns the variables that select these GPUs. `is_renumbered`: the task can open no other
    /// GPUs, so the driver numbers them from 0.
    pub fn variables(&self, names: &[String], is_renumbered: bool) -> Vec<(&'static str, String)> {
        if self.offered.is_empty() && self.cards.is_empty() {
            return Vec::new();
        }

        let from_zero = indices_as_text(names.len()).join(",");
        let list =
            if is_renumbered { from_zero.clone() } else { self.driver_names(names).join(",") };
        if self.is_amd {
            // HIP reads the other two variables as indices into the GPUs that AMD's variable
            // selects.
            return vec![
                (AMD_GPUS, list),
                (HIP_GPUS, from_zero.clone()),
                (VISIBLE_GPUS, from_zero),
            ];
        }

        let order = std::env::var(DEVICE_ORDER_VARIABLE).unwrap_or_else(|_| BUS_ORDER.to_owned());
        vec![(VISIBLE_GPUS, list), (DEVICE_ORDER_VARIABLE, order)]
    }

    /// The driver's names for these GPUs. They differ from the worker's names once a card is gone.
    fn driver_names(&self, names: &[String]) -> Vec<String> {
        let renumbered =
            |name: &str| Some(self.cards.get(name.parse::<usize>().ok()?)?.index.to_string());
        names.iter().map(|name| renumbered(name).unwrap_or_else(|| name.clone())).collect()
    }

    /// The Unix groups that a process needs to open the offered GPUs.
    pub fn groups(&self) -> BTreeSet<u32> {
        // The probe does not say on which of the divided cards an instance is.
        let offers_instances = self.offered.iter().any(Gpu::is_mig_instance);
        let divided = self.cards.iter().filter(|card| offers_instances && card.is_partitioned);

        let whole = self.offered.iter().flat_map(|gpu| &gpu.card);
        whole.chain(divided).flat_map(|card| card.groups.iter().copied()).collect()
    }

    /// Whether the driver has found the cards of these GPUs, so that their maker is known.
    pub fn are_found(&self, names: &[String]) -> bool {
        let is_found = |gpu: &Gpu| gpu.card.is_some() || gpu.is_mig_instance();
        !self.cards.is_empty() && self.named(names).all(is_found)
    }

    /// The UUIDs of these GPUs, if the driver has named all of them.
    pub fn uuids(&self, names: &[String]) -> Option<Vec<String>> {
        names
            .iter()
            .map(|name| self.named(std::slice::from_ref(name)).next()?.card.as_ref()?.uuid.clone())
            .collect()
    }

    /// Whether the device of every GPU is known, so that a device filter cannot block a task's own
    /// GPU.
    pub fn can_be_filtered(&self) -> bool {
        !self.cards.is_empty() && self.working().all(|gpu| gpu.device().is_some())
    }

    pub fn devices_other_than(&self, names: &[String]) -> Option<Vec<(u32, u32)>> {
        let is_other =
            |device: &(u32, u32)| self.named(names).all(|gpu| gpu.device() != Some(*device));
        self.can_be_filtered()
            .then(|| self.cards.iter().filter_map(|card| card.device).filter(is_other).collect())
    }

    /// The files that a container needs for these GPUs, if they are AMD's.
    pub fn amd_files(&self, names: &[String]) -> Vec<String> {
        if !self.is_amd || names.is_empty() {
            return Vec::new();
        }
        let numbers = self.named(names).filter_map(Gpu::device).map(|(_, number)| number);
        amd::device_files(Path::new("/"), numbers)
            .iter()
            .map(|file| file.display().to_string())
            .collect()
    }

    pub fn usage(&self, holder: ReservationHolder) -> Vec<GpuUsage> {
        let used = |(gpu, _): (&Gpu, &GpuHold)| {
            let GpuReading { load_percent, used_mib, all_mib, .. } = gpu.reading;
            GpuUsage {
                name: gpu.name.clone(),
                load_percent,
                used_mib,
                all_mib,
                idle_ms: gpu.idle_ms(),
            }
        };
        self.held_by(holder).map(used).collect()
    }

    pub(super) fn note_tunnel_input(&mut self, holder: ReservationHolder, now_ms: u64) {
        let holds = self.offered.iter_mut().flat_map(|gpu| &mut gpu.holds);
        for hold in holds.filter(|hold| hold.holder == holder) {
            hold.tunnel_input_ms = now_ms;
        }
    }

    /// How long a task has used none of its GPUs, and received nothing through a tunnel; 0 if the
    /// load of a GPU is unknown.
    pub(super) fn unused_ms(&self, holder: ReservationHolder, now_ms: u64) -> u64 {
        let unused_ms = |(gpu, hold): (&Gpu, &GpuHold)| {
            let is_idle = gpu.reading.load_percent == Some(0)
                && now_ms.saturating_sub(gpu.read_ms) < READING_VALID_MS;
            if is_idle { now_ms.saturating_sub(gpu.busy_ms.max(hold.tunnel_input_ms)) } else { 0 }
        };
        self.held_by(holder).map(unused_ms).min().unwrap_or(0)
    }

    pub fn mean_load(&self, holder: ReservationHolder) -> Option<u64> {
        let (sum, count) = self
            .held_by(holder)
            .fold((0, 0), |(sum, count), (_, hold)| (sum + hold.loads.0, count + hold.loads.1));
        sum.checked_div(count)
    }

    /// Returns the GPUs' problems. Reports idle GPUs only for this worker's nodes, because several
    /// workers can share a machine.
    pub fn problems(&self, is_own: impl Fn(NodeKey) -> bool) -> Vec<(String, GpuProblem)> {
        let problem = |gpu: &Gpu| match gpu.holds.last().map(|hold| hold.holder) {
            _ if gpu.reading.is_lost => Some(GpuProblem::Lost),
            _ if gpu.reading.has_foreign_process => Some(GpuProblem::Foreign),
            Some((node, task)) if is_own(node) && gpu.idle_ms().is_some() => {
                Some(GpuProblem::Idle(task))
            }
            _ => None,
        };
        self.offered.iter().filter_map(|gpu| Some((gpu.name.clone(), problem(gpu)?))).collect()
    }
}

fn indices_as_text(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::VisibleGpuLists;
    use lote_types::model::TaskKey;

    const HOLDER: ReservationHolder = (NodeKey(1), TaskKey(7));

    /// The device files are numbered in the reverse order of the GPUs.
    fn look_at(cards: &[u32]) -> GpuProbe {
        let card = |(index, number): (u32, &u32)| {
            let uuid = Some(format!("GPU-{number}abc"));
            (
                Card { index, uuid, device: Some((195, 2 - number)), ..Card::default() },
                GpuReading::default(),
            )
        };
        GpuProbe { cards: (0..).zip(cards).map(card).collect(), ..GpuProbe::default() }
    }

    fn three(is_amd: bool, named: Option<&str>) -> GpuAllocator {
        let mut gpus = GpuAllocator::new(GpuChoice {
            lists: VisibleGpuLists::for_nvidia(named),
            ..GpuChoice::default()
        });
        gpus.update(GpuProbe { is_amd, ..look_at(&[0, 1, 2]) }, 0);
        gpus
    }

    #[test]
    fn a_task_keeps_its_gpu_while_the_driver_and_cards_come_and_go() {
        let mut gpus = GpuAllocator::new(GpuChoice::default());
        gpus.reserve(&["1".to_owned()], HOLDER, 0);
        gpus.update(look_at(&[0, 1, 2]), 0);
        assert_eq!(gpus.free(), ["0", "2"]);

        gpus.update(
            lote_gpus::reader_process::failed_probe(&std::io::ErrorKind::TimedOut.into()),
            0,
        );
        assert_eq!(
            (gpus.usable(), gpus.choose(1), gpus.choose(0)),
            (0, Err(GpuRefusal::Failed), Ok(Vec::new()))
        );

        gpus.update(look_at(&[1, 2]), 0);
        assert_eq!(gpus.free(), ["2"]);
        assert_eq!(gpus.variables(&gpus.free(), false)[0].1, "1");
        assert_eq!(gpus.problems(|_| true), [("0".to_owned(), GpuProblem::Lost)]);
    }

    #[test]
    fn a_divided_gpu_is_reported_unless_its_parts_are_offered() {
        for (named, is_reported) in [(None, true), (Some("MIG-a,MIG-b"), false)] {
            let mut look = look_at(&[0, 1, 2]);
            look.cards[0].0.is_partitioned = true;
            let mut gpus = three(false, named);
            gpus.update(look, 0);
            assert_eq!(gpus.fault().is_some(), is_reported);
        }
    }

    #[test]
    fn an_instance_counts_as_found_and_has_the_groups_of_its_card() {
        let mut look = look_at(&[0, 1, 2]);
        look.cards[0].0.is_partitioned = true;
        look.cards[0].0.groups = vec![44];
        let mut gpus = three(false, Some("MIG-a,7"));
        gpus.update(look, 0);

        assert!(gpus.are_found(&["MIG-a".to_owned()]));
        assert!(!gpus.are_found(&["7".to_owned()]));
        assert_eq!(gpus.groups(), BTreeSet::from([44]));
    }

    #[test]
    fn only_offered_cards_without_persistence_mode_are_reported() {
        for (named, expected) in
            [("0,1,2", Some("GPU 1 and 1 more,")), ("0,2", Some("GPU 2,")), ("0", None)]
        {
            let mut look = look_at(&[0, 1, 2]);
            look.cards[1..].iter_mut().for_each(|(card, _)| card.lacks_persistence = true);
            let mut gpus = three(false, Some(named));
            gpus.update(look, 0);

            let message = gpus.persistence_fault().map(|fault| fault.message);
            assert_eq!(message.is_some(), expected.is_some(), "{named}");
            assert!(message.unwrap_or_default().contains(expected.unwrap_or_default()), "{named}");
        }
    }

    #[test]
    fn a_filter_also_refuses_the_gpus_that_the_worker_does_not_offer() {
        let own = ["GPU-2a".to_owned()];
        assert_eq!(
            three(false, Some("1,GPU-2a")).devices_other_than(&own),
            Some(vec![(195, 2), (195, 1)])
        );
        assert_eq!(three(false, Some("MIG-a,GPU-2a")).devices_other_than(&own), None);
    }

    #[test]
    fn variables_count_gpus_as_the_driver_does_inside_the_task() {
        let values = |is_amd, is_renumbered| {
            let all = three(is_amd, None).variables(&["2".to_owned()], is_renumbered);
            all.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>()
        };
        assert_eq!(
            values(false, false),
            ["CUDA_VISIBLE_DEVICES=2", "CUDA_DEVICE_ORDER=PCI_BUS_ID"]
        );
        assert_eq!(values(false, true)[0], "CUDA_VISIBLE_DEVICES=0");
        assert_eq!(
            values(true, false),
            ["ROCR_VISIBLE_DEVICES=2", "HIP_VISIBLE_DEVICES=0", "CUDA_VISIBLE_DEVICES=0"]
        );
    }

    #[test]
    fn a_lost_gpu_is_never_handed_out_and_an_occupied_one_last() {
        let mut gpus = three(false, None);
        gpus.offered[0].record_reading(GpuReading { is_lost: true, ..GpuReading::default() }, 0);
        gpus.offered[1]
            .record_reading(GpuReading { has_foreign_process: true, ..GpuReading::default() }, 0);
        for expected in ["2", "1"] {
            let chosen = gpus.choose(1).unwrap();
            assert_eq!(chosen, [expected]);
            gpus.reserve(&chosen, HOLDER, 0);
        }
        assert_eq!(
            (gpus.choose(1), gpus.choose(0), gpus.usable()),
            (Err(GpuRefusal::Failed), Ok(Vec::new()), 2)
        );
    }

    #[test]
    fn a_task_takes_one_share_of_the_emptiest_card_or_all_cards() {
        let mut gpus = three(false, Some("0,1"));
        gpus.set_tasks_per_gpu(3);
        assert_eq!(gpus.usable(), 6);
        assert_eq!(gpus.choose(6).unwrap(), ["0", "1"]);
        for count in 2..6 {
            assert_eq!(gpus.choose(count), Err(GpuRefusal::SplitsShares));
        }

        for (task, expected) in (0..).zip(["0", "1", "0", "1", "0", "1"]) {
            let chosen = gpus.choose(1).unwrap();
            assert_eq!(chosen, [expected]);
            gpus.reserve(&chosen, (NodeKey(1), TaskKey(task)), 0);
        }
        gpus.release(&["1".to_owned()], (NodeKey(1), TaskKey(3)));
        assert_eq!(gpus.choose(1).unwrap(), ["1"]);
    }

    #[test]
    fn a_lost_card_takes_all_its_shares_along() {
        let mut gpus = three(false, Some("0,1"));
        gpus.set_tasks_per_gpu(2);
        gpus.update(look_at(&[1, 2]), 0);
        assert_eq!((gpus.usable(), gpus.choose(4)), (2, Err(GpuRefusal::Failed)));

        for task in 0..2 {
            let chosen = gpus.choose(1).unwrap();
            assert_eq!(chosen, ["1"]);
            gpus.reserve(&chosen, (NodeKey(1), TaskKey(task)), 0);
        }
        assert_eq!(gpus.choose(1), Err(GpuRefusal::Failed));
    }

    #[test]
    fn a_change_of_used_memory_and_input_through_a_tunnel_are_use() {
        let mut gpus = three(false, None);
        gpus.reserve(&["0".to_owned()], HOLDER, 0);

        for (second, used_mib, has_input, unused_s) in [
            (10, 500, false, 0),
            (20, 500, false, 10),
            (30, 400, false, 0),
            (40, 400, true, 0),
            (50, 400, false, 10),
        ] {
            let now_ms = second * 1_000;
            let reading = GpuReading {
                load_percent: Some(0),
                used_mib: Some(used_mib),
                ..GpuReading::default()
            };
            gpus.offered[0].record_reading(reading, now_ms);
            if has_input {
                gpus.note_tunnel_input(HOLDER, now_ms);
            }

            assert_eq!(gpus.unused_ms(HOLDER, now_ms), unused_s * 1_000, "{second}");
        }
    }

    #[test]
    fn a_gpu_is_idle_an_hour_after_its_last_work() {
        let mut gpus = three(false, None);
        gpus.reserve(&["0".to_owned()], HOLDER, 0);
        for (minute, load, is_idle) in
            [(59, 0, false), (60, 0, true), (61, 100, false), (120, 0, false), (121, 0, true)]
        {
            gpus.offered[0].record_reading(
                GpuReading { load_percent: Some(load), ..GpuReading::default() },
                minute * 60_000,
            );
            let expected =
                Vec::from_iter(is_idle.then(|| ("0".to_owned(), GpuProblem::Idle(HOLDER.1))));
            assert_eq!(gpus.problems(|_| true), expected, "{minute}");
        }
        assert_eq!(gpus.mean_load(HOLDER), Some(20));
    }
}
