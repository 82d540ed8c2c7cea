//! Fault injection, with which tests show that a failure in one pool's actors does not affect other
//! pools.
//!
//! Empty in production: [`Faults::strike`] then costs one relaxed load.

use super::guard::ActorStep;
use lote_types::model::PoolKey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The fault to inject into an actor's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Panic,
    /// Blocks the actor's thread for this long.
    BusyLoop(Duration),
}

#[derive(Debug, Default)]
struct Inner {
    armed: AtomicBool,
    struck: AtomicU64,
    waiting: Mutex<BTreeMap<(PoolKey, ActorStep), Fault>>,
}

/// The pending faults, shared by a test and the pools' actors.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<Inner>);

impl Faults {
    /// Injects a one-time fault into the pool's next actor step of this kind.
    pub fn inject(&self, pool: PoolKey, place: ActorStep, fault: Fault) {
        self.0.waiting.lock().insert((pool, place), fault);
        self.0.armed.store(true, Ordering::Relaxed);
    }

    /// The number of faults triggered so far.
    pub fn struck(&self) -> u64 {
        self.0.struck.load(Ordering::Relaxed)
    }

    /// Triggers the fault injected for this pool and step, if any. Every guarded actor step calls
    /// this.
    ///
    /// # Panics
    /// If a test asked for it.
    pub fn strike(&self, pool: PoolKey, place: ActorStep) {
        if !self.0.armed.load(Ordering::Relaxed) {
            return;
        }

        let fault = self.0.waiting.lock().remove(&(pool, place));
        let Some(fault) = fault else { return };
        self.0.struck.fetch_add(1, Ordering::Relaxed);
        match fault {
            Fault::Panic => panic!("injected into {place:?}"),
            Fault::BusyLoop(length) => {
                let until = crate::clock::monotonic_ms() + length.as_millis() as u64;
                while crate::clock::monotonic_ms() < until {
                    std::hint::spin_loop();
                }
            }
        }
    }
}
