//! A remote's token, and the members that join with it.

use super::*;
use crate::state::MembershipCode;

#[test]
fn the_token_lasts_until_it_is_replaced_or_the_remote_is_removed() {
    let mut queue = Queue::new();
    let TokenClaim { token, secret_hash } = UNI_TOKEN;
    queue.change_uni(RemoteChange::Add { token, secret_hash });
    queue.pass_ms(100 * 24 * HOUR_MS);
    let host = queue.start_allocation("1", None);
    assert_eq!(queue.w.cluster.remote_of_token(token), Some(&uni()));

    let next = TokenClaim { token: TokenId(2), secret_hash };
    queue.change_uni(RemoteChange::Add { token: next.token, secret_hash });
    assert_eq!(code(queue.w.act(admit("2", UNI_TOKEN))), MembershipCode::TokenNotFound.into());
    assert_eq!(queue.w.cluster.remote_of_host(host), Some(&uni()));
    queue.w.ok(admit("2", next));

    queue.change_uni(RemoteChange::Remove);
    let cluster = &queue.w.cluster;
    assert_eq!((cluster.tokens().count(), cluster.remotes().count()), (0, 0));
    assert_eq!((cluster.members().count(), cluster.hosts().count()), (1, 1));

    let again = Action::RemoteChange { remote: uni(), change: RemoteChange::Remove };
    assert_eq!(code(queue.w.act(again)), MembershipCode::MemberNotFound.into());
}

#[test]
fn a_member_stays_inside_or_outside_its_remote() {
    let mut queue = Queue::new();
    queue.start_allocation("1", None);
    let ordinary = TokenClaim { token: TokenId(7), secret_hash: [7; 32] };
    queue.w.ok(Action::TrustTokenAdd {
        token: ordinary.token,
        secret_hash: ordinary.secret_hash,
        expires: Timestamp::MAX,
        note: String::new(),
    });

    let trust = Action::HostTrust { peer: "1".to_owned(), is_trusted: true };
    for action in [admit("desk", UNI_TOKEN), admit("1", ordinary), trust] {
        assert_eq!(code(queue.w.act(action)), MembershipCode::MemberRoleMismatch.into());
    }

    let cluster = &queue.w.cluster;
    assert!(cluster.is_trusted("desk"));
    assert!(!cluster.is_trusted("1"));
}

#[test]
fn a_worker_that_claims_to_be_a_lasting_local_machine_still_belongs_to_its_remote() {
    let mut queue = Queue::new();
    queue.w.ok(admit("1", UNI_TOKEN));
    let host = queue.connect("1", machine("desk", DESK));
    let local = queue.submit(Job::new("local", "", cores(2)));
    let remote = queue.submit(Job::new("remote", "uni", cores(2)));

    queue.dispatch();
    assert_eq!([queue.host_of(local), queue.host_of(remote)], [Some(queue.desk), Some(host)]);
}

#[test]
fn a_member_that_never_connects_is_dropped_by_a_later_admission() {
    let mut queue = Queue::new();
    queue.start_allocation("connected", None);
    queue.w.ok(admit("silent", UNI_TOKEN));
    queue.pass_ms(HOUR_MS);
    queue.start_allocation("next", None);

    let members: Vec<&str> = queue.w.cluster.members().map(|member| &*member.peer).collect();
    assert_eq!(members, ["connected", "desk", "next"]);
}
