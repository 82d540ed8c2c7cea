//! Decides which of the machine's GPUs a worker offers, and under which names. A GPU keeps its name
//! while drivers and cards come and go.

use super::gpus::VISIBLE_GPUS;
use lote_gpus::{AMD_GPUS, Card, GpuReading};
use serde::{Deserialize, Serialize};

/// The start of the UUID of an instance of a divided card.
pub(super) const MIG_PREFIX: &str = "MIG-";

/// The operator's choice of GPUs.
#[derive(Debug, Clone, Default)]
pub(super) struct GpuChoice {
    /// The value of `--gpus`.
    pub count: Option<u32>,
    pub lists: VisibleGpuLists,
}

/// The worker's own lists of visible GPUs, which choose the cards that it offers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisibleGpuLists {
    nvidia: Option<String>,
    amd: Option<String>,
}

impl VisibleGpuLists {
    pub fn from_environment() -> VisibleGpuLists {
        VisibleGpuLists {
            nvidia: std::env::var(VISIBLE_GPUS).ok(),
            amd: std::env::var(AMD_GPUS).ok(),
        }
    }

    /// The lists as a shell would set them: `CUDA_VISIBLE_DEVICES=1`.
    pub fn assignments(&self) -> Vec<String> {
        [(VISIBLE_GPUS, &self.nvidia), (AMD_GPUS, &self.amd)]
            .into_iter()
            .filter_map(|(variable, list)| Some(format!("{variable}={}", list.as_ref()?)))
            .collect()
    }

    #[cfg(test)]
    pub(super) fn for_nvidia(list: Option<&str>) -> VisibleGpuLists {
        VisibleGpuLists { nvidia: list.map(str::to_owned), amd: None }
    }
}

impl GpuChoice {
    fn list(&self, is_amd: bool) -> Option<Vec<String>> {
        let list = if is_amd { &self.lists.amd } else { &self.lists.nvidia };
        list.as_deref().map(parse_visible_gpus)
    }

    pub fn wants_none(&self, is_amd: bool) -> bool {
        self.count == Some(0) || self.list(is_amd).is_some_and(|names| names.is_empty())
    }

    /// The names of the offered GPUs. Built-in graphics is offered only if the operator's list or
    /// count includes it.
    pub fn names(&self, cards: &[Card], is_amd: bool) -> Vec<String> {
        let count = self.count.map(|count| count as usize);
        if let Some(mut names) = self.list(is_amd) {
            names.truncate(count.unwrap_or(usize::MAX));
            return names;
        }

        let (built_in, discrete): (Vec<usize>, Vec<usize>) =
            (0..cards.len()).partition(|index| cards[*index].is_built_in);
        let count = count.unwrap_or(discrete.len());
        let mut indices: Vec<usize> =
            discrete.into_iter().chain(built_in).chain(cards.len()..).take(count).collect();
        indices.sort_unstable();
        indices.iter().map(usize::to_string).collect()
    }
}

/// The index of the card that a number or the start of a UUID names.
pub(super) fn find_card(name: &str, cards: &[Card]) -> Option<usize> {
    match name.parse() {
        Ok(index) => (index < cards.len()).then_some(index),
        Err(_) => cards
            .iter()
            .position(|card| card.uuid.as_ref().is_some_and(|uuid| uuid.starts_with(name))),
    }
}

/// Adds the cards of a probe to the known ones, and returns a reading for each known card. Cards
/// keep their positions, although the driver renumbers them when one is gone.
pub(super) fn merge(known: &mut Vec<Card>, probed: Vec<(Card, GpuReading)>) -> Vec<GpuReading> {
    let is_nameless = |card: &Card| card.uuid.is_none() && card.device.is_none();
    let is_same = |left: &Card, right: &Card| match (&left.uuid, &right.uuid) {
        (Some(left), Some(right)) => left == right,
        _ => left.device.is_some() && left.device == right.device,
    };

    let mut readings = vec![GpuReading { is_lost: true, ..GpuReading::default() }; known.len()];
    for (card, reading) in probed {
        // A card that the driver cannot reach has only its number.
        let has_its_number =
            |old: &Card| old.index == card.index && (is_nameless(old) || is_nameless(&card));
        let index = known.iter().position(|old| is_same(old, &card));
        match index.or_else(|| known.iter().position(has_its_number)) {
            Some(_) if reading.is_lost => {}
            Some(index) => {
                known[index] = card;
                readings[index] = reading;
            }
            None => {
                known.push(card);
                readings.push(reading);
            }
        }
    }
    readings
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses the list as CUDA does, stopping at the first invalid name. So `-1` and `NoDevFiles` hide
/// all GPUs.
fn parse_visible_gpus(list: &str) -> Vec<String> {
    let is_gpu = |name: &&str| {
        is_number(name) || ["GPU-", MIG_PREFIX].iter().any(|kind| name.starts_with(kind))
    };
    list.split(',').map(str::trim).take_while(is_gpu).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cuda_would_show_is_offered() {
        assert_eq!(parse_visible_gpus("0, 2"), ["0", "2"]);
        assert_eq!(parse_visible_gpus("MIG-a/1/0,GPU-8f"), ["MIG-a/1/0", "GPU-8f"]);
        assert_eq!(parse_visible_gpus("1,-1,0"), ["1"]);
        for none in ["", "-1", "NoDevFiles", "none"] {
            assert_eq!(parse_visible_gpus(none), [""; 0], "{none}");
        }
    }

    #[test]
    fn built_in_graphics_is_offered_last() {
        let cards = [true, false].map(|is_built_in| Card { is_built_in, ..Card::default() });
        let names =
            |count| GpuChoice { count, ..GpuChoice::default() }.names(&cards, true).join(",");
        assert_eq!([None, Some(1), Some(2), Some(3)].map(names), ["1", "1", "0,1", "0,1,2"]);
    }
}
