//! Decides which workers may vouch for users, that is, assert a user's identity. Root on a machine
//! can act as any of its users, so an operator must first mark the worker as trusted.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::records::TokenRecord;
use crate::state::reply::{CommandOutcome, MembershipCode as Code, Reply};
use crate::state::subjects::accounts::access::OsUser;
use crate::state::subjects::members::refuse;
use lote_types::model::{MemberRole, Timestamp, TokenId};

impl Cluster {
    /// Whether this worker may vouch for a user's identity. Workers of an embedded cluster always
    /// may: they run on the operator's own machine. A remote's workers never may.
    pub fn is_trusted(&self, peer: &str) -> bool {
        self.is_local_worker(peer) && (self.settings().is_none() || self.members.is_trusted(peer))
    }

    fn is_local_worker(&self, peer: &str) -> bool {
        self.member(peer).is_some_and(|member| member.role == MemberRole::Worker)
            && self.remote_of_peer(peer).is_none()
    }

    /// Whether the user's identity is still valid: either no worker asserted it, or that worker is
    /// still trusted.
    pub fn is_vouched(&self, user: &OsUser) -> bool {
        user.by.as_deref().is_none_or(|worker| self.is_trusted(worker))
    }

    pub fn grants_trust(&self, token: TokenId) -> bool {
        self.members.grants_trust(token)
    }

    pub(in crate::state) fn add_trust_token(
        &mut self,
        context: &mut ApplyContext,
        id: TokenId,
        secret_hash: [u8; 32],
        expires: Timestamp,
        note: &str,
    ) -> Reply {
        let record = TokenRecord {
            id,
            secret_hash,
            role: MemberRole::Worker,
            made: context.now,
            expires,
            uses_left: 1,
            revoked: false,
            note: note.to_owned(),
        };
        self.add_token(context, record)?;

        self.members.let_token_grant_trust(context, id);
        Ok(CommandOutcome::Done)
    }

    pub(in crate::state) fn trust_host(
        &mut self,
        context: &mut ApplyContext,
        peer: &str,
        is_trusted: bool,
    ) -> Reply {
        let unknown =
            || refuse(Code::MemberNotFound, format!("no member has the peer id `{peer}`"));
        let member = self.member(peer).ok_or_else(unknown)?;
        if member.role != MemberRole::Worker {
            let detail =
                StoredMessage::CoordinatorNotTrustable { name: &member.name }.text(context.version);
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }

        if is_trusted && let Some(remote) = self.remote_of_peer(peer) {
            let detail = format!(
                "`{}` is a worker of remote {remote}, and such workers cannot be trusted",
                member.name
            );
            return Err(refuse(Code::MemberRoleMismatch, detail));
        }

        self.members.set_trust(context, peer, is_trusted, &mut self.hosts);
        Ok(CommandOutcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, AdmissionRequest, TokenClaim};
    use crate::state::members::ReplacementMode;
    use crate::state::records::ClusterSettings;
    use crate::state::reply::RefusalCode;
    use crate::state::testing::{World, coordinator, worker};

    #[test]
    fn a_token_grants_trust_once() {
        let mut w = World::new();
        let settings = ClusterSettings {
            cluster_id: "id".to_owned(),
            lease_ms: 2_000,
            ca_certificate: String::new(),
        };
        w.ok(Action::ClusterInit { settings: Box::new(settings) });
        let token = TokenId(1);
        let secret_hash = [7; 32];
        let expires = w.cluster.clock().plus_ms(3_600_000);
        let join = |peer: &str| Action::MemberAdmit {
            token: Some(TokenClaim { token, secret_hash }),
            admission: Box::new(worker(peer)),
            replacing: ReplacementMode::AtOnce,
        };

        w.ok(Action::TrustTokenAdd { token, secret_hash, expires, note: String::new() });
        assert!(w.reload().grants_trust(token));
        w.ok(join("first"));
        assert!(w.reload().is_trusted("first"));
        assert_eq!(
            w.act(join("second")).unwrap_err().code,
            RefusalCode::Membership(Code::TokenUsedUp)
        );

        w.ok(Action::HostTrust { peer: "first".to_owned(), is_trusted: false });
        w.ok(join("first"));
        assert!(!w.cluster.is_trusted("first"));
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }

    #[test]
    fn a_worker_vouches_for_people_while_the_operator_trusts_it() {
        let mut w = World::new();
        let admit = |admission: AdmissionRequest| Action::MemberAdmit {
            token: None,
            admission: Box::new(admission),
            replacing: ReplacementMode::AtOnce,
        };
        let trust =
            |peer: &str, is_trusted| Action::HostTrust { peer: peer.to_owned(), is_trusted };
        w.ok(admit(worker("w")));
        assert!(w.cluster.is_trusted("w"), "on its operator's own machine");
        let settings = ClusterSettings {
            cluster_id: "id".to_owned(),
            lease_ms: 2_000,
            ca_certificate: String::new(),
        };
        w.ok(Action::ClusterInit { settings: Box::new(settings) });
        w.ok(admit(coordinator("c")));
        assert!(!w.cluster.is_trusted("w") && !w.cluster.is_trusted("c"));
        w.ok(trust("w", true));
        assert!(w.cluster.is_trusted("w") && w.reload().is_trusted("w"));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        for (peer, code) in [("c", Code::MemberRoleMismatch), ("x", Code::MemberNotFound)] {
            assert_eq!(w.act(trust(peer, true)).unwrap_err().code, RefusalCode::Membership(code));
        }
        w.ok(trust("w", false));
        assert!(!w.cluster.is_trusted("w") && !w.reload().is_trusted("w"));
        // A worker that is removed and rejoins is no longer trusted.
        w.ok(trust("w", true));
        w.ok(Action::MemberRemove { peer: "w".to_owned() });
        w.ok(admit(worker("w")));
        assert!(!w.cluster.is_trusted("w"));
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
