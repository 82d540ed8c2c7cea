//! A machine with three cards, for the tests of the GPUs.

use super::OfferedGpus;
use crate::machine::gpu_choice::GpuChoice;
use crate::machine::{ReservationHolder, VisibleGpuLists};
use lote_gpus::{Card, CardProcesses, GpuProbe, GpuReading};
use lote_types::model::{NodeKey, TaskKey};

pub const HOLDER: ReservationHolder = (NodeKey(1), TaskKey(7));

/// The device files are numbered in the reverse order of the GPUs.
pub fn look_at(cards: &[u32]) -> GpuProbe {
    let card = |(index, number): (u32, &u32)| {
        let uuid = Some(format!("GPU-{number}abc"));
        (
            Card { index, uuid, device: Some((195, 2 - number)), ..Card::default() },
            GpuReading::default(),
        )
    };
    GpuProbe { cards: (0..).zip(cards).map(card).collect(), ..GpuProbe::default() }
}

pub fn three(is_amd: bool, named: Option<&str>) -> OfferedGpus {
    let mut gpus = OfferedGpus::new(GpuChoice {
        lists: VisibleGpuLists::for_nvidia(named),
        ..GpuChoice::default()
    });
    gpus.update(GpuProbe { is_amd, ..look_at(&[0, 1, 2]) }, 0);
    gpus
}

pub fn with_models(models: [&str; 3]) -> GpuProbe {
    let mut probe = look_at(&[0, 1, 2]);
    for ((card, _), model) in probe.cards.iter_mut().zip(models) {
        card.model = Some(model.to_owned());
    }
    probe
}

/// Processes outside Lote hold these percentages of the cards' memory.
pub fn with_foreign_use(percentages: [u64; 3]) -> GpuProbe {
    let mut probe = look_at(&[0, 1, 2]);
    for ((_, reading), foreign_mib) in probe.cards.iter_mut().zip(percentages) {
        *reading = listed_reading(foreign_mib);
    }
    probe
}

/// Processes outside Lote hold this percentage of the card's memory.
pub fn listed_reading(foreign_mib: u64) -> GpuReading {
    let has_foreign = foreign_mib > 0;
    let processes = CardProcesses { has_computing: has_foreign, has_foreign, foreign_mib };
    GpuReading { processes: Some(processes), ..unlisted_reading(foreign_mib) }
}

/// Unknown processes hold this percentage of the card's memory.
pub fn unlisted_reading(used_mib: u64) -> GpuReading {
    GpuReading { used_mib: Some(used_mib), all_mib: Some(100), ..GpuReading::default() }
}
