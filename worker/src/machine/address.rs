//! The address that a worker announces, at which the other machines of a job reach this one.
//!
//! At boot a worker may start before the network or the name service. It then begins with a guess,
//! and looks again whenever it has reached a leader.

use lote_types::model::{FaultSubject, MachineFault};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The worker waits no longer for a name server. A later answer counts for the next leader.
const LOOK_WITHIN: Duration = Duration::from_secs(2);

/// Finds the address, or says why that fails. It may block.
type Look = Arc<dyn Fn() -> Result<String, String> + Send + Sync>;

#[derive(Clone)]
pub struct AnnouncedAddress(Arc<Mutex<Knowledge>>);

enum Knowledge {
    Known(String),
    Guessed { address: String, why: String, look: Look },
}

impl AnnouncedAddress {
    pub fn fixed(address: String) -> AnnouncedAddress {
        AnnouncedAddress(Arc::new(Mutex::new(Knowledge::Known(address))))
    }

    pub async fn find(guess: String, look: Look) -> AnnouncedAddress {
        let why = "the name server does not answer".to_owned();
        let address = AnnouncedAddress(Arc::new(Mutex::new(Knowledge::Guessed {
            address: guess,
            why,
            look,
        })));
        address.settle().await;
        address
    }

    pub fn get(&self) -> String {
        match &*self.0.lock() {
            Knowledge::Known(address) | Knowledge::Guessed { address, .. } => address.clone(),
        }
    }

    pub fn fault(&self) -> Option<MachineFault> {
        let Knowledge::Guessed { address, why, .. } = &*self.0.lock() else { return None };
        let message = format!(
            "its address {address} is a guess, because {why}; set the worker's --advertise"
        );
        Some(MachineFault::warning(FaultSubject::Address, &message))
    }

    /// Looks again if the address is a guess.
    pub(crate) async fn settle(&self) {
        let look = match &*self.0.lock() {
            Knowledge::Known(_) => return,
            Knowledge::Guessed { look, .. } => Arc::clone(look),
        };

        let shared = Arc::clone(&self.0);
        let looking = tokio::task::spawn_blocking(move || {
            let found = look();
            match (found, &mut *shared.lock()) {
                (Ok(address), knowledge) => *knowledge = Knowledge::Known(address),
                (Err(error), Knowledge::Guessed { why, .. }) => *why = error,
                (Err(_), Knowledge::Known(_)) => {}
            }
        });
        // After a timeout the address stays a guess, which `fault` reports.
        let _ = tokio::time::timeout(LOOK_WITHIN, looking).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_guess_is_reported_until_a_look_succeeds() {
        let answers = Mutex::new(vec![Ok("10.9.0.1".to_owned()), Err("no route".to_owned())]);
        let look = Arc::new(move || answers.lock().pop().unwrap());
        let address = AnnouncedAddress::find("10.8.0.1".to_owned(), look).await;
        assert!(address.fault().unwrap().message.contains("10.8.0.1 is a guess, because no route"));

        address.settle().await;
        assert_eq!((address.get().as_str(), address.fault()), ("10.9.0.1", None));
    }
}
