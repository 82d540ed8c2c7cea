//! Decides when each transfer of one queue may start.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A rate is measured over this many transfers, because single ones share the link unevenly.
const SAMPLE_TRANSFERS: u32 = 8;
/// Turns assume a link that is this much faster than measured, so that a higher rate is discovered.
const RATE_HEADROOM: f64 = 1.25;
/// Waiting for a transfer that has more than twice as much left would cost more than it saves.
const AWAITED_LENGTH_FACTOR: u32 = 2;

/// Identifies a transfer. Later transfers have higher tickets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

pub(super) enum Verdict {
    Start,
    /// A transfer that goes first has not started yet.
    WaitForEarlierStart,
    WaitFor(Duration),
}

#[derive(Default)]
pub(super) struct Schedule {
    transfers: BTreeMap<Ticket, Transfer>,
    last_ticket: Ticket,
    /// The moment up to which the link's time has been divided among the running transfers.
    divided_until: Option<Instant>,
    sample: RateSample,
    /// The highest measured rate, in bytes per second. One that is too high only shortens turns.
    best_rate: Option<f64>,
}

struct Transfer {
    bytes: u64,
    started: Option<Instant>,
    /// Its share of the time: each of four transfers gets a quarter while they run together.
    link_time: Duration,
}

#[derive(Default)]
struct RateSample {
    transfers: u32,
    bytes: u64,
    link_time: Duration,
}

impl Schedule {
    pub fn add(&mut self, bytes: u64) -> Ticket {
        self.last_ticket.0 += 1;
        let transfer = Transfer { bytes, started: None, link_time: Duration::ZERO };
        self.transfers.insert(self.last_ticket, transfer);
        self.last_ticket
    }

    pub fn verdict(&self, now: Instant, ticket: Ticket) -> Verdict {
        let (Some(rate), Some(own)) = (self.best_rate, self.transfers.get(&ticket)) else {
            return Verdict::Start;
        };
        let awaited_max = own.turn_left(now, rate).saturating_mul(AWAITED_LENGTH_FACTOR);

        let mut wait = Duration::ZERO;
        for (_, earlier) in self.transfers.range(..ticket) {
            let left = earlier.turn_left(now, rate);
            if left > awaited_max {
                continue;
            }
            if earlier.started.is_none() {
                return Verdict::WaitForEarlierStart;
            }
            wait = wait.max(left);
        }

        if wait.is_zero() { Verdict::Start } else { Verdict::WaitFor(wait) }
    }

    pub fn start(&mut self, now: Instant, ticket: Ticket) {
        self.divide_link_time(now);
        if let Some(transfer) = self.transfers.get_mut(&ticket) {
            transfer.started = Some(now);
        }
    }

    pub fn abandon(&mut self, now: Instant, ticket: Ticket) {
        self.divide_link_time(now);
        self.transfers.remove(&ticket);
    }

    pub fn complete(&mut self, now: Instant, ticket: Ticket) {
        self.divide_link_time(now);
        let Some(transfer) = self.transfers.remove(&ticket) else { return };

        self.sample.transfers += 1;
        self.sample.bytes += transfer.bytes;
        self.sample.link_time += transfer.link_time;
        if self.sample.transfers == SAMPLE_TRANSFERS {
            let sample = std::mem::take(&mut self.sample);
            let rate = sample.bytes as f64 / sample.link_time.as_secs_f64();
            self.best_rate = Some(self.best_rate.map_or(rate, |best| best.max(rate)));
        }
    }

    fn divide_link_time(&mut self, now: Instant) {
        let elapsed = now - self.divided_until.replace(now).unwrap_or(now);
        let running: Vec<&mut Transfer> =
            self.transfers.values_mut().filter(|transfer| transfer.started.is_some()).collect();

        let count = running.len() as u32;
        for transfer in running {
            transfer.link_time += elapsed / count;
        }
    }
}

impl Transfer {
    fn turn_left(&self, now: Instant, rate: f64) -> Duration {
        let seconds = self.bytes as f64 / (rate * RATE_HEADROOM);
        let turn = Duration::try_from_secs_f64(seconds).unwrap_or_default();
        turn.saturating_sub(now - self.started.unwrap_or(now))
    }
}
