//! Only coordinators have member numbers. Each number is unique and stable, except that a
//! coordinator gets a new number when it becomes the only coordinator after a recovery. Numbers are
//! never reused, or Raft would mistake a new member for an earlier voter. The counts of members and
//! tokens stay within their limits.

use super::super::cluster::Cluster;
use super::PreviousState;
use crate::state::members::{COORDINATORS_MAX, MEMBERS_MAX};
use crate::state::subjects::ensure;
use crate::state::subjects::members::join_tokens::TOKENS_MAX;
use lote_types::model::MemberRole;
use std::collections::BTreeSet;

pub(super) fn check(before: &PreviousState, cluster: &Cluster) -> Result<(), String> {
    let mut used_numbers = BTreeSet::new();
    for member in cluster.members() {
        let peer = &member.peer;
        let Some(number) = member.member else {
            ensure(member.role == MemberRole::Worker, || {
                format!("coordinator {peer} has no number")
            })?;
            continue;
        };

        ensure(member.role == MemberRole::Coordinator, || {
            format!("worker {peer} has number {number}")
        })?;
        ensure(used_numbers.insert(number), || {
            format!("number {number} is given twice, to {peer} as well")
        })?;
        let last = cluster.members.last_number();
        ensure(number <= last, || format!("{peer} has number {number}, the last given is {last}"))?;

        match before.member_numbers.get(peer) {
            Some(old) if *old == number => {}
            // Allow a changed number: the coordinator may have been removed and readmitted between
            // two checks.
            Some(_) if !before.every_step => {}
            Some(old) => {
                let is_sole_coordinator =
                    cluster.coordinators().count() == 1 && number > before.last_member_number;
                ensure(is_sole_coordinator, || format!("{peer} was number {old} and is {number}"))?;
            }
            None => {
                let last = before.last_member_number;
                ensure(number > last, || {
                    format!("{peer} got number {number}; {last} had been given")
                })?;
            }
        }
    }

    let coordinators = used_numbers.len();
    ensure(coordinators <= COORDINATORS_MAX, || format!("{coordinators} coordinators"))?;
    let members = cluster.members().count();
    ensure(members <= MEMBERS_MAX, || format!("{members} members"))?;
    let tokens = cluster.tokens().count();
    ensure(tokens <= TOKENS_MAX, || format!("{tokens} tokens"))
}
