//! Decides which cards can be used, and which of them a task gets.
//!
//! With `--tasks-per-gpu`, the worker offers each card several times. The leader counts these
//! shares as GPUs, and only the worker knows which card a task is on.

use super::{Gpu, GpuHold, HoldActivity, OfferedGpus};
use crate::machine::ReservationHolder;
use lote_gpus::GpuReading;
use lote_types::model::{GpuProblem, Resources, is_gpu_type};

/// Why a task cannot have the GPUs that the leader has granted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::machine) enum GpuRefusal {
    /// Too few remain, because a card is withheld or the driver has failed.
    Unavailable,
    /// See [`Resources::splits_gpu_shares`].
    SplitsShares,
}

/// How much of a card's memory the processes outside Lote hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ForeignUse {
    #[default]
    LessThanHalf,
    Half,
    NineTenths,
}

impl ForeignUse {
    /// The use that a new reading shows. Without a list of processes the memory may be that of
    /// Lote's own tasks, so the use cannot rise. It falls only as far as memory has been freed.
    fn after(self, reading: &GpuReading) -> ForeignUse {
        match reading.processes {
            Some(processes) => ForeignUse::of(processes.foreign_mib, reading),
            None => self.min(ForeignUse::of(reading.used_mib.unwrap_or(0), reading)),
        }
    }

    fn of(foreign_mib: u64, reading: &GpuReading) -> ForeignUse {
        let foreign_tenths = foreign_mib.saturating_mul(10);
        match foreign_tenths.checked_div(reading.all_mib.unwrap_or(0)) {
            Some(9..) => ForeignUse::NineTenths,
            Some(5..) => ForeignUse::Half,
            _ => ForeignUse::LessThanHalf,
        }
    }
}

impl Gpu {
    /// Why no further task gets this GPU.
    pub(super) fn withheld_for(&self) -> Option<GpuProblem> {
        if self.reading.is_lost {
            return Some(GpuProblem::Lost);
        }
        let is_occupied = self.foreign_use == ForeignUse::NineTenths;
        self.reading.defect.or(is_occupied.then_some(GpuProblem::Occupied))
    }
}

impl OfferedGpus {
    pub fn tasks_per_gpu(&self) -> u32 {
        self.shares_per_card.unwrap_or(1)
    }

    pub(in crate::machine) fn set_tasks_per_gpu(&mut self, tasks: u32) {
        self.shares_per_card = Some(tasks).filter(|tasks| *tasks > 1);
    }

    /// The number of GPUs that the leader counts for this machine.
    pub fn usable(&self) -> u32 {
        self.offered.iter().map(|gpu| self.counted_shares(gpu)).fold(0, u32::saturating_add)
    }

    /// A withheld card counts while tasks hold it. The leader would otherwise subtract those tasks
    /// from the other cards, and leave these unused.
    pub(super) fn counted_shares(&self, gpu: &Gpu) -> u32 {
        let shares = self.tasks_per_gpu();
        if self.has_failed() {
            0
        } else if gpu.withheld_for().is_some() {
            shares.min(gpu.holds.len().try_into().unwrap_or(u32::MAX))
        } else {
            shares
        }
    }

    fn available(&self) -> impl Iterator<Item = &Gpu> {
        self.working().filter(|gpu| gpu.withheld_for().is_none())
    }

    pub fn free(&self) -> Vec<String> {
        self.available().filter(|gpu| gpu.holds.is_empty()).map(|gpu| gpu.name.clone()).collect()
    }

    /// Chooses the cards for a task that was granted `count` GPUs, of `gpu_type` if it names one.
    pub(in crate::machine) fn choose(
        &self,
        count: u32,
        gpu_type: Option<&str>,
    ) -> Result<Vec<String>, GpuRefusal> {
        let shares = self.tasks_per_gpu() as usize;
        let has_type = |gpu: &&Gpu| {
            gpu_type.is_none_or(|wanted| {
                self.model_of(gpu).is_some_and(|model| is_gpu_type(model, wanted))
            })
        };
        let mut gpus: Vec<(usize, &Gpu)> = self.available().filter(has_type).enumerate().collect();

        let is_short = gpus.len() < self.offered.len() || self.has_failed();
        let free_shares: usize =
            gpus.iter().map(|(_, gpu)| shares.saturating_sub(gpu.holds.len())).sum();
        if is_short && free_shares < count as usize {
            return Err(GpuRefusal::Unavailable);
        }

        let all_shares = (gpus.len() * shares).try_into().unwrap_or(u32::MAX);
        let offered = Resources { gpus: all_shares, ..Resources::default() };
        if self.shares_per_card.is_some() && offered.splits_gpu_shares(count) {
            return Err(GpuRefusal::SplitsShares);
        }

        // Full cards come last, and before them those that are also used outside Lote.
        gpus.sort_by_key(|(_, gpu)| {
            let tasks = gpu.holds.len();
            let foreign_use = (gpu.foreign_use, gpu.reading.shows_foreign_process());
            (tasks / shares, foreign_use, tasks, gpu.reading.occupancy())
        });
        gpus.truncate(count as usize);
        gpus.sort_by_key(|(index, _)| *index);
        Ok(gpus.into_iter().map(|(_, gpu)| gpu.name.clone()).collect())
    }

    pub(in crate::machine) fn reserve(
        &mut self,
        names: &[String],
        holder: ReservationHolder,
        now_ms: u64,
    ) {
        for gpu in self.offered.iter_mut().filter(|gpu| names.contains(&gpu.name)) {
            gpu.holds.push(GpuHold { holder, activity: HoldActivity::default() });
            gpu.activity.note_use(now_ms);
        }

        let unknown = names.iter().filter(|name| self.offered.iter().all(|gpu| gpu.name != **name));
        self.awaited.extend(unknown.map(|name| (name.clone(), holder)));
    }

    pub(in crate::machine) fn release(&mut self, names: &[String], holder: ReservationHolder) {
        self.awaited.retain(|(_, other)| *other != holder);
        for gpu in self.offered.iter_mut().filter(|gpu| names.contains(&gpu.name)) {
            if let Some(index) = gpu.holds.iter().position(|hold| hold.holder == holder) {
                gpu.holds.remove(index);
            }
        }
        self.judge_foreign_use();
    }

    /// The foreign use of a full card does not rise until a task has left it. A worker without root
    /// cannot tell the processes of Docker's containers from foreign ones, and a task must not make
    /// the leader wait for its own card.
    pub(super) fn judge_foreign_use(&mut self) {
        let shares = self.tasks_per_gpu() as usize;
        for gpu in &mut self.offered {
            let measured = gpu.foreign_use.after(&gpu.reading);
            let is_full = gpu.holds.len() >= shares;
            gpu.foreign_use = if is_full { measured.min(gpu.foreign_use) } else { measured };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::gpus::testing::{
        HOLDER, listed_reading, look_at, three, unlisted_reading, with_foreign_use, with_models,
    };
    use lote_types::model::{NodeKey, TaskKey};

    #[test]
    fn a_lost_gpu_is_never_handed_out_and_an_occupied_one_last() {
        let mut gpus = three(false, None);
        gpus.offered[0].record_reading(GpuReading { is_lost: true, ..GpuReading::default() }, 0);
        gpus.offered[1].record_reading(listed_reading(1), 0);
        for expected in ["2", "1"] {
            let chosen = gpus.choose(1, None).unwrap();
            assert_eq!(chosen, [expected]);
            gpus.reserve(&chosen, HOLDER, 0);
        }
        assert_eq!(
            (gpus.choose(1, None), gpus.choose(0, None), gpus.usable()),
            (Err(GpuRefusal::Unavailable), Ok(Vec::new()), 2)
        );
    }

    #[test]
    fn a_card_is_withheld_while_it_is_unusable_or_nine_tenths_are_taken() {
        let mut gpus = three(false, None);
        let mut probe = with_foreign_use([90, 0, 89]);
        probe.cards[1].1.defect = Some(GpuProblem::MemoryErrors);
        gpus.update(probe, 0);
        assert_eq!((gpus.usable(), gpus.free()), (1, vec!["2".to_owned()]));
        assert_eq!(gpus.choose(2, None), Err(GpuRefusal::Unavailable));

        gpus.update(with_foreign_use([50, 49, 49]), 0);
        assert_eq!(gpus.usable(), 3);
        assert_eq!(gpus.choose(2, None).unwrap(), ["1", "2"]);
    }

    #[test]
    fn a_taken_card_stays_withheld_while_its_processes_cannot_be_listed() {
        let mut gpus = three(false, None);
        gpus.update(with_foreign_use([95, 0, 0]), 0);

        // A card that was freed is usable again, even if it is then filled and no list ever comes.
        for (used_percent, usable) in [(95, 2), (95, 2), (10, 3), (95, 3)] {
            let mut probe = with_foreign_use([0, 0, 0]);
            probe.cards[0].1 = unlisted_reading(used_percent);
            gpus.update(probe, 0);
            assert_eq!(gpus.usable(), usable, "{used_percent}");
        }
    }

    #[test]
    fn cards_with_unknown_processes_are_usable_but_come_after_vacant_ones() {
        let mut gpus = three(false, None);
        let mut probe = with_foreign_use([0, 0, 0]);
        probe.cards[0].1 = unlisted_reading(95);
        probe.cards[1].1 = unlisted_reading(1);
        gpus.update(probe, 0);

        for expected in ["2", "1", "0"] {
            let chosen = gpus.choose(1, None).unwrap();
            assert_eq!(chosen, [expected]);
            gpus.reserve(&chosen, HOLDER, 0);
        }
    }

    #[test]
    fn a_card_is_counted_until_its_task_has_left() {
        let held = ["0".to_owned(), "1".to_owned()];
        let mut gpus = three(false, None);
        gpus.reserve(&held, HOLDER, 0);

        let mut probe = with_foreign_use([95, 0, 0]);
        probe.cards[1].1.defect = Some(GpuProblem::Prohibited);
        gpus.update(probe, 0);
        assert_eq!(gpus.usable(), 3);
        assert_eq!(gpus.offered[0].foreign_use, ForeignUse::LessThanHalf);

        gpus.release(&held, HOLDER);
        assert_eq!(gpus.usable(), 1);
    }

    #[test]
    fn a_task_gets_only_cards_of_its_type() {
        let mut gpus = three(false, None);
        gpus.update(with_models(["NVIDIA T400", "NVIDIA A100", "NVIDIA A100"]), 0);
        assert_eq!(gpus.choose(3, Some("a100")), Err(GpuRefusal::Unavailable));

        let chosen = gpus.choose(2, Some("a100")).unwrap();
        assert_eq!(chosen, ["1", "2"]);
        gpus.reserve(&chosen, HOLDER, 0);
        assert_eq!(gpus.choose(1, Some("a100")), Err(GpuRefusal::Unavailable));
    }

    #[test]
    fn a_task_takes_one_share_of_the_emptiest_card_or_all_cards() {
        let mut gpus = three(false, Some("0,1"));
        gpus.set_tasks_per_gpu(3);
        assert_eq!(gpus.usable(), 6);
        assert_eq!(gpus.choose(6, None).unwrap(), ["0", "1"]);
        for count in 2..6 {
            assert_eq!(gpus.choose(count, None), Err(GpuRefusal::SplitsShares));
        }

        for (task, expected) in (0..).zip(["0", "1", "0", "1", "0", "1"]) {
            let chosen = gpus.choose(1, None).unwrap();
            assert_eq!(chosen, [expected]);
            gpus.reserve(&chosen, (NodeKey(1), TaskKey(task)), 0);
        }
        gpus.release(&["1".to_owned()], (NodeKey(1), TaskKey(3)));
        assert_eq!(gpus.choose(1, None).unwrap(), ["1"]);
    }

    #[test]
    fn a_lost_card_takes_all_its_shares_along() {
        let mut gpus = three(false, Some("0,1"));
        gpus.set_tasks_per_gpu(2);
        gpus.update(look_at(&[1, 2]), 0);
        assert_eq!((gpus.usable(), gpus.choose(4, None)), (2, Err(GpuRefusal::Unavailable)));

        for task in 0..2 {
            let chosen = gpus.choose(1, None).unwrap();
            assert_eq!(chosen, ["1"]);
            gpus.reserve(&chosen, (NodeKey(1), TaskKey(task)), 0);
        }
        assert_eq!(gpus.choose(1, None), Err(GpuRefusal::Unavailable));
    }
}
