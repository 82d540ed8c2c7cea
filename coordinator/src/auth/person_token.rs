//! Access tokens for users whose identity a trusted worker has confirmed. A token is valid for some
//! hours and is not stored. It becomes invalid as soon as an operator stops trusting that worker.
//!
//! `lote3.<account>.<worker>.<user id>.<name>.<expires>.<MAC>`: the account's name, the worker's
//! peer id, the user's name in URL-safe base64, the expiry in seconds since 1970, and the
//! HMAC-SHA256 of the preceding text in URL-safe base64.

use super::{is_valid_signature, sign};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_api::access::credentials::token_prefix;
use lote_core::state::Cluster;
use lote_core::state::accounts::access_tokens::OsUser;
use lote_types::model::{AccountId, Timestamp};

const PREFIX: &str = token_prefix::PERSON;
/// The lifetime of a token. Programs renew the token before it expires.
pub(crate) const PASS_LIFETIME_MS: u64 = 8 * 60 * 60 * 1_000;
/// Maximum length of a token in bytes; longer texts are rejected.
const LENGTH_MAX: usize = 1_024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersonToken {
    /// The account's name.
    pub account: String,
    pub user: OsUser,
    /// Expiry in seconds since 1970.
    pub expires: u64,
}

impl PersonToken {
    fn text(&self) -> String {
        let PersonToken { account, user, expires } = self;
        let name = URL_SAFE_NO_PAD.encode(&user.name);
        format!(
            "{PREFIX}.{account}.{}.{}.{name}.{expires}",
            user.by.as_deref().unwrap_or_default(),
            user.id
        )
    }

    /// Returns the token's text, signed with one of the account's keys.
    pub fn sign(&self, key: &[u8]) -> String {
        let text = self.text();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(sign(key, &text)))
    }

    fn parse(text: &str) -> Option<(PersonToken, [u8; 32])> {
        if text.len() > LENGTH_MAX {
            return None;
        }

        let (signed_text, mac) = text.rsplit_once('.')?;
        let mac = URL_SAFE_NO_PAD.decode(mac).ok()?.try_into().ok()?;
        let [PREFIX, account, worker, id, name, expires] =
            signed_text.split('.').collect::<Vec<_>>()[..]
        else {
            return None;
        };

        let name = String::from_utf8(URL_SAFE_NO_PAD.decode(name).ok()?).ok()?;
        let user = OsUser { name, id: id.parse().ok()?, by: Some(worker.to_owned()) };
        let token =
            PersonToken { account: account.to_owned(), user, expires: expires.parse().ok()? };
        // Accept only the canonical spelling of the token.
        (token.text() == signed_text).then_some((token, mac))
    }

    /// Returns the token and its account if `text` is a token that is valid at `now`.
    pub fn check(
        text: &str,
        cluster: &Cluster,
        now: Timestamp,
    ) -> Option<(PersonToken, AccountId)> {
        let (token, mac) = PersonToken::parse(text)?;
        let (account, record) = cluster.account_by_name(&token.account)?;
        let is_signed = record.keys.iter().any(|key| is_valid_signature(key, &token.text(), &mac));
        let is_current =
            now.0 / 1000 < token.expires && !token.predates_restore(cluster, account, now);
        (is_signed && is_current && cluster.admits_user(account, &token.user))
            .then_some((token, account))
    }

    /// Whether the token is from before a restore, which may have undone the removal of its user.
    fn predates_restore(&self, cluster: &Cluster, account: AccountId, now: Timestamp) -> bool {
        let issued = self.expires.saturating_sub(PASS_LIFETIME_MS / 1000);
        let restored = cluster.credential_history(account).and_then(|history| history.restored);
        // A clock that was ahead during the restore must not lock all users out.
        restored.is_some_and(|restored| issued < restored.0 / 1000 && restored <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::accounts::access_tokens::AccessChange;
    use lote_core::state::testing::{World, worker};
    use lote_core::state::{Action, ClusterSettings};

    #[test]
    fn a_token_is_good_for_hours_and_while_its_worker_is_trusted() {
        let mut w = World::new();
        w.ok(Action::MemberAdmit {
            token: None,
            admission: Box::new(worker("w1")),
            replacing: lote_core::state::ReplacementMode::AtOnce,
        });
        let user = OsUser { name: "LAB\\ann.b".to_owned(), id: 1_001, by: Some("w1".to_owned()) };
        let token = PersonToken { account: "lote".to_owned(), user, expires: 60 };
        let text = token.sign(b"key");
        let check = |w: &World, text: &str, seconds: u64| {
            PersonToken::check(text, &w.cluster, Timestamp(seconds * 1_000)).map(|(token, _)| token)
        };
        assert_eq!(check(&w, &text, 59), Some(token.clone()));
        assert_eq!(check(&w, &text, 60), None);
        let of = |name: &str| OsUser { name: name.to_owned(), ..token.user.clone() };
        let mac = text.rsplit_once('.').unwrap().1;
        for wrong in [
            token.sign(b"other"),
            format!("{}.{mac}", PersonToken { user: of("root"), ..token.clone() }.text()),
            format!("{text}.x"),
            text.replace("lote3.", "lote2."),
            text.replace(".1001.", ".01001."),
            PersonToken {
                user: OsUser { by: Some("w2".to_owned()), ..of("ann") },
                ..token.clone()
            }
            .sign(b"key"),
            PersonToken { user: OsUser { by: None, ..of("ann") }, ..token.clone() }.sign(b"key"),
            String::new(),
            "lote3.".repeat(1_000),
        ] {
            assert_eq!(check(&w, &wrong, 1), None, "{wrong}");
        }
        // Once other machines can join the cluster, the token is valid only if an operator has
        // marked its worker as trusted.
        let settings = ClusterSettings {
            cluster_id: "id".to_owned(),
            lease_ms: 2_000,
            ca_certificate: String::new(),
        };
        w.ok(Action::ClusterInit { settings: Box::new(settings) });
        assert_eq!(check(&w, &text, 1), None);
        w.ok(Action::HostTrust { peer: "w1".to_owned(), is_trusted: true });
        assert_eq!(check(&w, &text, 1), Some(token.clone()));

        let change = AccessChange::SuspendAll { restored: Timestamp(5_000) };
        w.ok(Action::AccessChange { change });
        let renewed = PersonToken { expires: 5 + PASS_LIFETIME_MS / 1000, ..token };
        assert_eq!(check(&w, &text, 6), None);
        assert_eq!(check(&w, &renewed.sign(b"key"), 6), Some(renewed));
    }
}
