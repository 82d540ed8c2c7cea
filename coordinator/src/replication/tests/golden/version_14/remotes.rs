//! How long the workers of a remote are kept.

use super::{DAY_MS, HOUR_MS, check, is_raised, new_name};
use lote_core::state::remotes::RemoteChange;
use lote_core::state::testing::*;
use lote_core::state::{Action, CommandOutcome, ReplacementMode, TokenClaim};
use lote_types::model::{HostKey, RemainingTime, TemporaryWorker, TokenId};

const TOKEN: TokenId = TokenId(1);
const SECRET_HASH: [u8; 32] = [1; 32];

pub fn add_remote(w: &mut World) {
    let change = RemoteChange::Add { token: TOKEN, secret_hash: SECRET_HASH };
    w.ok(Action::RemoteChange { remote: "uni".parse().unwrap(), change });
}

/// Starts a worker for an hour, and ends its connection.
pub fn unreachable_worker(w: &mut World) -> HostKey {
    let name = new_name(w);
    w.ok(Action::MemberAdmit {
        token: Some(TokenClaim { token: TOKEN, secret_hash: SECRET_HASH }),
        admission: Box::new(worker(&name)),
        replacing: ReplacementMode::AtOnce,
    });

    let mut capacity = capacity(4);
    let remaining = Some(RemainingTime::new(HOUR_MS, 0));
    capacity.set_temporary(&TemporaryWorker { remaining, allocation: None });
    let outcome = w.ok(host_joined(&name, &name, 1, capacity));
    let CommandOutcome::HostJoined(host) = outcome else { panic!("{outcome:?}") };

    w.ok(Action::HostUnknown { host });
    host
}

/// After the raise, a worker is forgotten a week after its loss instead of at its end time.
pub fn worker_past_its_end(w: &mut World) {
    let host = unreachable_worker(w);
    w.ok(Action::HostLost { host });
    check(w);

    for (delay_ms, is_known) in
        [(HOUR_MS, is_raised(w)), (7 * DAY_MS - HOUR_MS - 1, is_raised(w)), (1, false)]
    {
        w.pass_ms(delay_ms);
        _ = w.act(Action::HostForgetDue { host });
        assert_eq!(w.cluster.host(host).is_some(), is_known);
    }
}
