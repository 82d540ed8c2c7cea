//! Every random choice of a run, from one seed, in named streams.
//!
//! A stream's draws depend on the seed, its name and its numbers alone, so that one more draw in
//! one place does not change what happens everywhere else. Integers only: floating-point functions
//! differ between machines.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// The source of all streams of one run.
#[derive(Debug, Clone, Copy)]
pub struct Random {
    seed: u64,
}

/// One sequence of random numbers.
#[derive(Debug, Clone)]
pub struct RandomStream(Generator);

#[derive(Debug, Clone)]
enum Generator {
    Long(Box<ChaCha8Rng>),
    /// The state of a SplitMix64 generator: a counter that [`mix`] scrambles for each draw.
    Short(u64),
}

/// Scrambles a number, so that adjacent inputs give unrelated outputs.
fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

impl Random {
    pub fn new(seed: u64) -> Random {
        Random { seed }
    }

    /// Creates the random stream that the seed, `name` and `numbers` determine.
    pub fn stream(self, name: &str, numbers: &[u64]) -> RandomStream {
        // Hash one buffer: an incremental hasher only pays off for long inputs.
        let mut bytes = Vec::with_capacity(64);
        for number in [self.seed].iter().chain(numbers) {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(name.as_bytes());
        RandomStream(Generator::Long(Box::new(ChaCha8Rng::from_seed(
            *blake3::hash(&bytes).as_bytes(),
        ))))
    }

    /// Like `stream`, but very cheap to create and meant for a few draws. Every simulated process
    /// has such a stream.
    pub fn short_stream(self, name: &str, numbers: &[u64]) -> RandomStream {
        let parts = name.bytes().map(u64::from).chain(numbers.iter().copied());
        let state = parts.fold(mix(self.seed ^ GOLDEN_GAMMA), |state, part| {
            mix(state.wrapping_add(GOLDEN_GAMMA) ^ part)
        });
        RandomStream(Generator::Short(state))
    }
}

/// Fraction bits of the fixed-point logarithm.
const LOG_BITS: u32 = 16;
/// ln 2 with [`LOG_BITS`] fraction bits.
const LN_2: u128 = 45_426;

impl RandomStream {
    pub fn number(&mut self) -> u64 {
        match &mut self.0 {
            Generator::Long(generator) => generator.next_u64(),
            Generator::Short(state) => {
                *state = state.wrapping_add(GOLDEN_GAMMA);
                mix(*state)
            }
        }
    }

    /// Uniform in `0..bound`; 0 if the bound is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // The bias of a multiply-shift is below bound / 2^64.
        ((u128::from(self.number()) * u128::from(bound)) >> 64) as u64
    }

    /// Uniform in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns true with a probability of `per_million` in a million.
    pub fn chance(&mut self, per_million: u32) -> bool {
        self.below(1_000_000) < u64::from(per_million)
    }

    pub fn coin(&mut self) -> bool {
        self.below(2) == 1
    }

    /// Exponentially distributed with this mean.
    pub fn exponential(&mut self, mean: u64) -> u64 {
        let uniform = self.number() | 1;
        let product = u128::from(mean) * u128::from(minus_log2(uniform)) * LN_2;
        u64::try_from(product >> (2 * LOG_BITS)).unwrap_or(u64::MAX)
    }
}

/// −log2(x / 2^64) with [`LOG_BITS`] fraction bits, for x > 0.
fn minus_log2(x: u64) -> u64 {
    let zeros = x.leading_zeros();
    // x = mantissa * 2^(64 - zeros) with the mantissa in [1/2, 1), here in [1, 2) with 63 fraction
    // bits.
    let mut mantissa = x << zeros;
    let mut fraction = 0_u64;
    for _ in 0..LOG_BITS {
        let square = (u128::from(mantissa) * u128::from(mantissa)) >> 63;
        fraction <<= 1;
        if square >> 64 != 0 {
            fraction |= 1;
            mantissa = (square >> 1) as u64;
        } else {
            mantissa = square as u64;
        }
    }
    ((u64::from(zeros) + 1) << LOG_BITS) - fraction
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_their_seed_name_and_numbers() {
        let draw = |seed, name, numbers: &[u64]| Random::new(seed).stream(name, numbers).number();
        assert_eq!(draw(1, "network", &[]), draw(1, "network", &[]));
        let others = [draw(2, "network", &[]), draw(1, "faults", &[]), draw(1, "network", &[1])];
        for other in others {
            assert_ne!(draw(1, "network", &[]), other);
        }
        // Pinned: a changed generator would silently change what every recorded seed means.
        assert_eq!(draw(1, "network", &[]), 3_699_371_551_879_321_363);
        let draw =
            |seed, name, numbers: &[u64]| Random::new(seed).short_stream(name, numbers).number();
        assert_eq!(draw(1, "process", &[7, 1]), draw(1, "process", &[7, 1]));
        let all =
            [draw(1, "process", &[7, 1]), draw(2, "process", &[7, 1]), draw(1, "other", &[7, 1])];
        let all = [&all[..], &[draw(1, "process", &[1, 7]), draw(1, "process", &[7, 2])]].concat();
        assert!((1..all.len()).all(|at| !all[..at].contains(&all[at])), "{all:?}");
    }

    #[test]
    fn logarithms_are_right_to_four_digits() {
        for (x, expected) in
            [(1_u64 << 63, 1.0), (1 << 62, 2.0), (3 << 62, 0.415_04), (u64::MAX, 0.0), (1, 64.0)]
        {
            let got = minus_log2(x) as f64 / 65_536.0;
            assert!((got - expected).abs() < 1e-4, "{x}: {got}");
        }
    }

    #[test]
    fn distributions_have_their_means_and_bounds() {
        let mut stream = Random::new(7).stream("test", &[]);
        let mean = (0..20_000).map(|_| stream.exponential(1_000)).sum::<u64>() / 20_000;
        assert!((950..1_050).contains(&mean), "{mean}");
        let mean = (0..20_000).map(|_| stream.between(10, 20)).sum::<u64>() * 100 / 20_000;
        assert!((1_480..1_520).contains(&mean), "{mean}");
        assert!((0..1_000).map(|_| stream.between(3, 5)).all(|n| (3..=5).contains(&n)));
        let hits = (0..100_000).filter(|_| stream.chance(50_000)).count();
        assert!((4_700..5_300).contains(&hits), "{hits}");
        assert_eq!((stream.below(0), stream.between(4, 4)), (0, 4));
    }
}
