//! The address that a worker announces, at which the other machines of a job reach this one.
//!
//! At boot a worker may start before the network or the name service, and then begins with a guess.
//! DHCP may also change its address later. So it looks again whenever it has reached a leader.

use lote_shared::network::Multiaddr;
use lote_types::model::{FaultSubject, MachineFault};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The worker waits no longer for a name server. A later answer counts for the next leader.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds the address from those of the coordinators, or says why that fails. It may block.
type AddressLookup = Arc<dyn Fn(&[Multiaddr]) -> Result<String, String> + Send + Sync>;

#[derive(Clone)]
pub struct AnnouncedAddress {
    state: Arc<Mutex<AddressState>>,
    /// `None` for a fixed address.
    lookup: Option<AddressLookup>,
}

struct AddressState {
    address: String,
    /// Why the address is only a guess; `None` once a lookup has succeeded.
    guess_reason: Option<String>,
}

impl AnnouncedAddress {
    pub fn fixed(address: String) -> AnnouncedAddress {
        let state = AddressState { address, guess_reason: None };
        AnnouncedAddress { state: Arc::new(Mutex::new(state)), lookup: None }
    }

    /// An address that follows `lookup`, and is `guess` until a lookup succeeds.
    pub async fn following(
        guess: String,
        lookup: AddressLookup,
        coordinators: Vec<Multiaddr>,
    ) -> AnnouncedAddress {
        let guess_reason = Some("the DNS server is not responding".to_owned());
        let state = Arc::new(Mutex::new(AddressState { address: guess, guess_reason }));

        let address = AnnouncedAddress { state, lookup: Some(lookup) };
        address.renew(coordinators).await;
        address
    }

    pub fn get(&self) -> String {
        self.state.lock().address.clone()
    }

    pub fn fault(&self) -> Option<MachineFault> {
        let AddressState { address, guess_reason } = &*self.state.lock();
        let reason = guess_reason.as_ref()?;
        let message = format!(
            "the worker had to guess its address ({address}), because {reason}; set the address \
             with the worker's --advertise option"
        );
        Some(MachineFault::warning(FaultSubject::Address, &message))
    }

    /// Repeats the lookup. An address that was found earlier stays if the lookup fails.
    pub(crate) async fn renew(&self, coordinators: Vec<Multiaddr>) {
        let Some(lookup) = self.lookup.clone() else { return };

        let state = Arc::clone(&self.state);
        let lookup_task = tokio::task::spawn_blocking(move || {
            let found = lookup(&coordinators);
            let mut state = state.lock();
            match found {
                Ok(address) => *state = AddressState { address, guess_reason: None },
                Err(reason) if state.guess_reason.is_some() => state.guess_reason = Some(reason),
                Err(_) => {}
            }
        });
        // After a timeout a guess stays a guess, which `fault` reports.
        let _ = tokio::time::timeout(LOOKUP_TIMEOUT, lookup_task).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_guess_is_reported_until_a_lookup_succeeds_and_then_follows_the_machine() {
        let answers = [Err("no route"), Ok("10.9.0.1"), Err("no route"), Ok("10.9.0.2")];
        let answers = Mutex::new(answers.into_iter());
        let lookup: AddressLookup = Arc::new(move |_| {
            answers.lock().next().unwrap().map(str::to_owned).map_err(str::to_owned)
        });

        let address = AnnouncedAddress::following("10.8.0.1".to_owned(), lookup, Vec::new()).await;
        assert!(address.fault().unwrap().message.contains("(10.8.0.1), because no route"));

        for expected in ["10.9.0.1", "10.9.0.1", "10.9.0.2"] {
            address.renew(Vec::new()).await;
            assert_eq!((address.get().as_str(), address.fault()), (expected, None));
        }
    }
}
