//! Fault injection, with which tests show that a failure in one pool's actors does not affect other
//! pools.
//!
//! Empty in production: [`Faults::trigger`] then costs one relaxed load.

use super::panic_guard::ActorStep;
use lote_types::model::PoolKey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The fault to inject into an actor's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActorFault {
    Panic,
    /// Blocks the actor's thread for this long.
    BusyLoop(Duration),
}

#[derive(Debug, Default)]
struct FaultsInner {
    armed: AtomicBool,
    triggered: AtomicU64,
    pending: Mutex<BTreeMap<(PoolKey, ActorStep), ActorFault>>,
}

/// The pending faults, shared by a test and the pools' actors.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<FaultsInner>);

impl Faults {
    /// Injects a one-time fault into the pool's next actor step of this kind.
    pub fn inject(&self, pool: PoolKey, step: ActorStep, fault: ActorFault) {
        self.0.pending.lock().insert((pool, step), fault);
        self.0.armed.store(true, Ordering::Relaxed);
    }

    /// The number of faults triggered so far.
    pub fn struck(&self) -> u64 {
        self.0.triggered.load(Ordering::Relaxed)
    }

    /// Triggers the fault injected for this pool and step, if any. Every guarded actor step calls
    /// this.
    ///
    /// # Panics
    /// If a test asked for it.
    pub fn trigger(&self, pool: PoolKey, step: ActorStep) {
        if !self.0.armed.load(Ordering::Relaxed) {
            return;
        }

        let fault = self.0.pending.lock().remove(&(pool, step));
        let Some(fault) = fault else { return };
        self.0.triggered.fetch_add(1, Ordering::Relaxed);
        match fault {
            ActorFault::Panic => panic!("injected into {step:?}"),
            ActorFault::BusyLoop(duration) => {
                let until = crate::clock::monotonic_ms() + duration.as_millis() as u64;
                while crate::clock::monotonic_ms() < until {
                    std::hint::spin_loop();
                }
            }
        }
    }
}
