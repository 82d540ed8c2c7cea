//! The address that a worker announces, at which the other machines of a job reach this one.
//!
//! At boot a worker may start before the network or the name service. It then begins with a guess,
//! and tries again whenever it has reached a leader.

use lote_types::model::{FaultSubject, MachineFault};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The worker waits no longer for a name server. A later answer counts for the next leader.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds the address, or says why that fails. It may block.
type AddressLookup = Arc<dyn Fn() -> Result<String, String> + Send + Sync>;

#[derive(Clone)]
pub struct AnnouncedAddress(Arc<Mutex<AddressState>>);

enum AddressState {
    Known(String),
    Guessed { address: String, reason: String, lookup: AddressLookup },
}

impl AnnouncedAddress {
    pub fn fixed(address: String) -> AnnouncedAddress {
        AnnouncedAddress(Arc::new(Mutex::new(AddressState::Known(address))))
    }

    pub async fn find(guess: String, lookup: AddressLookup) -> AnnouncedAddress {
        let reason = "the name server does not answer".to_owned();
        let address = AnnouncedAddress(Arc::new(Mutex::new(AddressState::Guessed {
            address: guess,
            reason,
            lookup,
        })));
        address.resolve_guess().await;
        address
    }

    pub fn get(&self) -> String {
        match &*self.0.lock() {
            AddressState::Known(address) | AddressState::Guessed { address, .. } => address.clone(),
        }
    }

    pub fn fault(&self) -> Option<MachineFault> {
        let AddressState::Guessed { address, reason, .. } = &*self.0.lock() else { return None };
        let message = format!(
            "its address {address} is a guess, because {reason}; set the worker's --advertise"
        );
        Some(MachineFault::warning(FaultSubject::Address, &message))
    }

    /// Repeats the lookup if the address is a guess.
    pub(crate) async fn resolve_guess(&self) {
        let lookup = match &*self.0.lock() {
            AddressState::Known(_) => return,
            AddressState::Guessed { lookup, .. } => Arc::clone(lookup),
        };

        let shared = Arc::clone(&self.0);
        let lookup_task = tokio::task::spawn_blocking(move || {
            let found = lookup();
            match (found, &mut *shared.lock()) {
                (Ok(address), state) => *state = AddressState::Known(address),
                (Err(error), AddressState::Guessed { reason, .. }) => *reason = error,
                (Err(_), AddressState::Known(_)) => {}
            }
        });
        // After a timeout the address stays a guess, which `fault` reports.
        let _ = tokio::time::timeout(LOOKUP_TIMEOUT, lookup_task).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_guess_is_reported_until_a_look_succeeds() {
        let answers = Mutex::new(vec![Ok("10.9.0.1".to_owned()), Err("no route".to_owned())]);
        let lookup = Arc::new(move || answers.lock().pop().unwrap());
        let address = AnnouncedAddress::find("10.8.0.1".to_owned(), lookup).await;
        assert!(address.fault().unwrap().message.contains("10.8.0.1 is a guess, because no route"));

        address.resolve_guess().await;
        assert_eq!((address.get().as_str(), address.fault()), ("10.9.0.1", None));
    }
}
