//! Decides which of the machine's GPUs a worker offers, and under which names. A GPU keeps its name
//! while drivers and cards come and go.

use super::gpus::VISIBLE_GPUS;
use lote_gpus::{AMD_GPUS, Card, Reading};

/// The operator's choice of GPUs.
#[derive(Debug, Clone, Default)]
pub(super) struct GpuChoice {
    /// The value of `--gpus`.
    pub count: Option<u32>,
    /// The worker's own lists of visible GPUs.
    pub of_nvidia: Option<String>,
    pub of_amd: Option<String>,
}

impl GpuChoice {
    pub fn of_worker(count: Option<u32>) -> GpuChoice {
        GpuChoice {
            count,
            of_nvidia: std::env::var(VISIBLE_GPUS).ok(),
            of_amd: std::env::var(AMD_GPUS).ok(),
        }
    }

    fn list(&self, is_amd: bool) -> Option<Vec<String>> {
        if is_amd { &self.of_amd } else { &self.of_nvidia }.as_deref().map(visible)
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

        let (built_in, real): (Vec<usize>, Vec<usize>) =
            (0..cards.len()).partition(|place| cards[*place].is_built_in);
        let count = count.unwrap_or(real.len());
        let mut places: Vec<usize> =
            real.into_iter().chain(built_in).chain(cards.len()..).take(count).collect();
        places.sort_unstable();
        places.iter().map(usize::to_string).collect()
    }
}

/// The place of the card that a number or the start of a UUID names.
pub(super) fn place_of(name: &str, cards: &[Card]) -> Option<usize> {
    match name.parse() {
        Ok(place) => (place < cards.len()).then_some(place),
        Err(_) => cards
            .iter()
            .position(|card| card.uuid.as_ref().is_some_and(|uuid| uuid.starts_with(name))),
    }
}

/// Adds the cards of a look to the known ones, and returns a reading for each known card. Cards
/// keep their places, although the driver renumbers them when one is gone.
pub(super) fn merge(known: &mut Vec<Card>, seen: Vec<(Card, Reading)>) -> Vec<Reading> {
    let is_nameless = |card: &Card| card.uuid.is_none() && card.device.is_none();
    let is_same = |one: &Card, other: &Card| match (&one.uuid, &other.uuid) {
        (Some(one), Some(other)) => one == other,
        _ => one.device.is_some() && one.device == other.device,
    };

    let mut readings = vec![Reading { is_lost: true, ..Reading::default() }; known.len()];
    for (card, reading) in seen {
        // A card that the driver cannot reach has only its number.
        let has_its_number =
            |old: &Card| old.index == card.index && (is_nameless(old) || is_nameless(&card));
        let place = known.iter().position(|old| is_same(old, &card));
        match place.or_else(|| known.iter().position(has_its_number)) {
            Some(_) if reading.is_lost => {}
            Some(place) => {
                known[place] = card;
                readings[place] = reading;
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
fn visible(named: &str) -> Vec<String> {
    let is_gpu =
        |name: &&str| is_number(name) || ["GPU-", "MIG-"].iter().any(|kind| name.starts_with(kind));
    named.split(',').map(str::trim).take_while(is_gpu).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn built_in_graphics_is_offered_last() {
        let cards = [true, false].map(|is_built_in| Card { is_built_in, ..Card::default() });
        let names =
            |count| GpuChoice { count, ..GpuChoice::default() }.names(&cards, true).join(",");
        assert_eq!([None, Some(1), Some(2), Some(3)].map(names), ["1", "1", "0,1", "0,1,2"]);
    }
}
