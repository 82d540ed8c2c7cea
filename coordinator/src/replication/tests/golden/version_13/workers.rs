//! Temporary workers, and remotes with their tokens and allocations.

use super::lab::{Lab, MACHINE, connect, cores, machine, submit};
use super::{check, count_rows, is_raised};
use lote_core::state::keys::StoreTable;
use lote_core::state::remotes::RemoteChange;
use lote_core::state::testing::*;
use lote_core::state::{Action, MembershipCode, RefusalCode, ReplacementMode, TokenClaim};
use lote_types::model::*;
use lote_types::spec::{JobSpec, PoolRulesPatch};

const HOUR_MS: u64 = 3_600_000;
const SECRET_HASH: [u8; 32] = [1; 32];

fn uni() -> RemoteName {
    "uni".parse().unwrap()
}

fn change_uni(w: &mut World, change: RemoteChange) {
    w.ok(Action::RemoteChange { remote: uni(), change });
}

fn add_uni(w: &mut World, token: TokenId) {
    change_uni(w, RemoteChange::Add { token, secret_hash: SECRET_HASH });
}

fn admit(peer: &str, token: TokenId) -> Action {
    Action::MemberAdmit {
        token: Some(TokenClaim { token, secret_hash: SECRET_HASH }),
        admission: Box::new(worker(peer)),
        replacing: ReplacementMode::AtOnce,
    }
}

/// Starts a worker for an hour. Its name is also the id of its allocation.
fn start_allocation(w: &mut World, name: &str, token: TokenId) -> HostKey {
    let mut capacity = machine(name);
    capacity.set_temporary(&TemporaryWorker {
        remaining: Some(RemainingTime::new(HOUR_MS, 0)),
        allocation: Some(name.parse().unwrap()),
    });

    w.ok(admit(name, token));
    connect(w, name, capacity)
}

/// After the raise, a worker that calls itself temporary is forgotten an hour after its loss.
pub fn temporary_worker(w: &mut World) {
    let name = format!("pod-{}", w.cluster.version());
    let mut capacity = machine(&name);
    capacity.set_temporary(&TemporaryWorker { remaining: None, allocation: None });
    w.ok(admit_worker(&name));
    let host = connect(w, &name, capacity);
    assert_eq!(count_rows(w, StoreTable::TemporaryHost), usize::from(is_raised(w)));

    w.ok(Action::HostLost { host });
    check(w);

    for (delay_ms, is_forgotten) in [(HOUR_MS - 1, false), (1, is_raised(w))] {
        w.pass_ms(delay_ms);
        assert_eq!(w.act(Action::HostForgetDue { host }).is_ok(), is_forgotten);
    }
    assert_eq!(count_rows(w, StoreTable::ForgottenHost), usize::from(is_raised(w)));
}

/// A task moves from one allocation to the next, and each allocation ends in another way.
pub fn remote(w: &mut World) {
    let (lab, [desk]) = Lab::new(w, "remote");
    lab.set_rules(w, PoolRulesPatch { is_default: Some(true), ..PoolRulesPatch::default() });
    let token = TokenId(1);
    add_uni(w, token);
    change_uni(w, RemoteChange::SetTimeLimit(Some(HOUR_MS)));

    let local = lab.task(w, "local", cores(2));
    let remotes = Some(Box::new("uni".parse().unwrap()));
    let task = submit(w, JobSpec { remotes, ..lab.spec("away", cores(2)) });
    assert!(w.assign(desk, &[task]).is_empty());

    let endings: [fn(&mut World, HostKey); 3] = [
        |w, host| _ = w.ok(Action::HostLeft { host }),
        |w, _| change_uni(w, RemoteChange::AllocationEnded("1".parse().unwrap())),
        |w, host| {
            w.ok(Action::HostUnknown { host });
            w.pass_ms(HOUR_MS);
            w.ok(Action::HostForgetDue { host });
        },
    ];
    for (number, end) in endings.into_iter().enumerate() {
        let host = start_allocation(w, &number.to_string(), token);
        let node = lab.add_node(w, host);
        assert!(w.assign(node, &[local]).is_empty());
        w.run(node, task);
        check(w);

        end(w, host);
        w.obey();
        assert!(w.cluster.host(host).is_none(), "ending {number}");
    }

    let record = w.cluster.remote(&uni()).unwrap();
    assert_eq!((record.size(), record.used_allocations().count()), (Some(MACHINE), 3));
    change_uni(w, RemoteChange::ForgetSize);
    assert_eq!(w.cluster.remote(&uni()).unwrap().size(), None);
}

/// The members of a remote outlast its token, and end with the remote.
pub fn remote_token(w: &mut World) {
    let earlier = TokenId(2);
    add_uni(w, earlier);
    let host = start_allocation(w, "3", earlier);
    w.ok(admit("never-connects", earlier));
    w.ok(admit_worker("outsider"));

    let trust = Action::HostTrust { peer: "3".to_owned(), is_trusted: true };
    for action in [trust, admit("outsider", earlier)] {
        let expected = RefusalCode::Membership(MembershipCode::MemberRoleMismatch);
        assert_eq!(code(w.act(action)), expected);
    }

    let later = TokenId(3);
    add_uni(w, later);
    let refused = w.act(admit("4", earlier));
    assert_eq!(code(refused), RefusalCode::Membership(MembershipCode::TokenNotFound));

    w.pass_ms(HOUR_MS);
    w.ok(admit("4", later));
    let belongs = ["3", "never-connects", "4"].map(|peer| w.cluster.remote_of_peer(peer).is_some());
    assert_eq!(belongs, [true, false, true]);
    check(w);

    change_uni(w, RemoteChange::Remove);
    w.obey();
    assert!(w.cluster.host(host).is_none());
    for table in [StoreTable::Remote, StoreTable::RemoteMember, StoreTable::TemporaryHost] {
        assert_eq!(count_rows(w, table), 0, "{table:?}");
    }
}
