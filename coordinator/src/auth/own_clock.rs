//! A coordinator with a wrong clock cannot tell whether a signature, token or voucher is current.
//! If it knows that, it answers as a busy one instead of refusing them, so that the client asks
//! another coordinator.

use std::fmt;
use std::sync::Arc;

/// The reason that the client gets with `ServerBusy`.
pub(crate) const WRONG_CLOCK_REASON: &str = "This coordinator cannot check the request, because its clock \
                                      is wrong. Use another coordinator.";

/// Tells whether this coordinator's clock disagrees with the other coordinators' clocks. The
/// default never does.
#[derive(Clone, Default)]
pub struct OwnClock(Option<Arc<dyn Fn() -> bool + Send + Sync>>);

impl OwnClock {
    pub fn new(is_wrong: impl Fn() -> bool + Send + Sync + 'static) -> OwnClock {
        OwnClock(Some(Arc::new(is_wrong)))
    }

    pub(crate) fn is_wrong(&self) -> bool {
        self.0.as_ref().is_some_and(|is_wrong| is_wrong())
    }
}

impl fmt::Debug for OwnClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnClock")
    }
}
