//! The GPUs that a worker offers, card by card. The caller passes in the driver's readings.
//!
//! | module | decides |
//! | --- | --- |
//! | [`allocation`] | which cards can be used, and which of them a task gets |
//! | [`variables`] | how a task's programs learn of its cards |
//! | [`devices`] | which device files a task may open |
//! | [`idleness`] | how much a task uses its cards |
//! | [`faults`] | what the operator and the leader are told |

mod allocation;
mod devices;
mod faults;
mod idleness;
#[cfg(test)]
mod testing;
mod variables;

pub(super) use allocation::GpuRefusal;
pub(crate) use variables::VISIBLE_GPUS;

use super::ReservationHolder;
use super::gpu_choice::{self, GpuChoice};
use allocation::ForeignUse;
use idleness::{CardActivity, HoldActivity};
use lote_gpus::{Card, GpuProbe, GpuReading};
use lote_types::model::{MachineCards, MachineFault};

/// Stands for the model of a card beside others whose model is known.
const UNKNOWN_MODEL: &str = "unknown";

#[derive(Debug, Default)]
pub(crate) struct OfferedGpus {
    offered: Vec<Gpu>,
    /// All of the machine's GPUs, including any that the worker does not offer.
    cards: Vec<Card>,
    is_amd: bool,
    choice: GpuChoice,
    /// The value of `--tasks-per-gpu`, if that is more than 1.
    shares_per_card: Option<u32>,
    /// The fault of the last probe.
    fault: Option<MachineFault>,
    /// The GPUs of adopted tasks that no probe has shown yet.
    awaited: Vec<(String, ReservationHolder)>,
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
    foreign_use: ForeignUse,
    activity: CardActivity,
}

/// One task's hold on a GPU.
#[derive(Debug)]
struct GpuHold {
    holder: ReservationHolder,
    activity: HoldActivity,
}

impl OfferedGpus {
    /// The GPUs that the operator has stated, before any probe.
    pub(super) fn new(choice: GpuChoice) -> OfferedGpus {
        let mut gpus = OfferedGpus { choice, ..OfferedGpus::default() };
        gpus.update(GpuProbe::default(), 0);
        gpus
    }

    pub(super) fn update(&mut self, probe: GpuProbe, now_ms: u64) {
        self.fault = probe.fault;
        if self.has_failed() && !self.offered.is_empty() {
            for gpu in &mut self.offered {
                gpu.record_reading(GpuReading::default(), now_ms);
            }
            return;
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

        self.judge_foreign_use();

        for (name, holder) in std::mem::take(&mut self.awaited) {
            self.reserve(&[name], holder, now_ms);
        }
    }

    /// The models of the cards that the leader counts, or of all offered cards if it counts none.
    pub fn models_label(&self) -> Option<String> {
        let is_counted = |gpu: &&Gpu| self.usable() == 0 || self.counted_shares(gpu) > 0;
        let models: Vec<Option<&str>> =
            self.offered.iter().filter(is_counted).map(|gpu| self.model_of(gpu)).collect();
        if models.iter().all(Option::is_none) {
            return None;
        }
        MachineCards::label(models.into_iter().map(|model| model.unwrap_or(UNKNOWN_MODEL)))
    }

    /// A GPU whose card is unknown has a model if all cards that it could be on have the same.
    fn model_of<'a>(&'a self, gpu: &'a Gpu) -> Option<&'a str> {
        if let Some(model) = gpu.card.as_ref().and_then(|card| card.model.as_deref()) {
            return Some(model);
        }

        let cards = self.cards.iter().filter(|card| card.is_partitioned || !gpu.is_mig_instance());
        let mut models = cards.filter_map(|card| card.model.as_deref());
        let first = models.next()?;
        models.all(|model| model == first).then_some(first)
    }

    fn has_failed(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.is_fatal)
    }

    /// The GPUs that the driver reaches.
    fn working(&self) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(|gpu| !gpu.reading.is_lost && !self.has_failed())
    }

    fn named(&self, names: &[String]) -> impl Iterator<Item = &Gpu> {
        self.offered.iter().filter(|gpu| names.contains(&gpu.name))
    }
}

impl Gpu {
    fn is_mig_instance(&self) -> bool {
        self.name.starts_with(gpu_choice::MIG_PREFIX)
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{HOLDER, look_at, three, with_models};
    use super::*;
    use lote_types::model::GpuProblem;

    #[test]
    fn a_task_keeps_its_gpu_while_the_driver_and_cards_come_and_go() {
        let mut gpus = OfferedGpus::new(GpuChoice::default());
        gpus.reserve(&["1".to_owned()], HOLDER, 0);
        gpus.update(look_at(&[0, 1, 2]), 0);
        assert_eq!(gpus.free(), ["0", "2"]);

        gpus.update(
            lote_gpus::reader_process::failed_probe(&std::io::ErrorKind::TimedOut.into()),
            0,
        );
        assert_eq!(
            (gpus.usable(), gpus.choose(1, None), gpus.choose(0, None)),
            (0, Err(GpuRefusal::Unavailable), Ok(Vec::new()))
        );

        gpus.update(look_at(&[1, 2]), 0);
        assert_eq!(gpus.free(), ["2"]);
        assert_eq!(gpus.variables(&gpus.free(), false)[0].1, "1");
        assert_eq!(gpus.problems(|_| true), [("0".to_owned(), GpuProblem::Lost)]);
    }

    #[test]
    fn the_label_names_the_models_of_the_cards_that_are_offered_and_usable() {
        let probe = with_models(["T400", "A100", "A100"]);
        for (named, expected) in [(None, "2 x A100 + 1 x T400"), (Some("1,2"), "A100")] {
            let mut gpus = three(false, named);
            assert_eq!(gpus.models_label(), None);
            gpus.update(probe.clone(), 0);
            assert_eq!(gpus.models_label().as_deref(), Some(expected));
        }

        let mut gpus = three(false, None);
        gpus.update(probe.clone(), 0);
        gpus.update(GpuProbe { cards: probe.cards[1..].to_vec(), ..probe }, 0);
        assert_eq!(gpus.models_label().as_deref(), Some("A100"));
    }
}
