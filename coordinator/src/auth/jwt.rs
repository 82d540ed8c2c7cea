//! Programs receive tokens wrapped in a JSON Web Token (JWT), because Azure clients read their
//! identity from a JWT. The Lote token is one of the JWT's claims and alone determines the caller's
//! rights.

use super::{is_valid_signature, sign};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_api::access::credentials::token_prefix;
use lote_core::state::Cluster;
use lote_types::model::{AccountId, Timestamp};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// No other header is accepted, so a token cannot choose its own verification algorithm.
const HEADER: &str = token_prefix::JWT;
/// Maximum length of a JWT in bytes; longer texts are rejected.
const LENGTH_MAX: usize = 4_096;

#[derive(Debug, Serialize, Deserialize)]
struct JwtClaims {
    /// Tenant id: identifies the cluster.
    tid: String,
    /// Id of the caller.
    oid: String,
    /// Id of the program; equal to `oid`.
    appid: String,
    /// The token's subject; equal to `oid`.
    sub: String,
    iat: u64,
    exp: u64,
    lote: String,
}

/// Derives a UUID from `kind` and `name`. The same inputs must always give the same UUID.
fn derive_uuid(kind: &str, name: &str) -> String {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&blake3::hash(format!("{kind} {name}").as_bytes()).as_bytes()[..16]);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}

/// Wraps `token` in a JWT that expires at `expires` (seconds since 1970).
pub fn wrap(
    cluster: &Cluster,
    account: AccountId,
    token: String,
    subject: &str,
    now: Timestamp,
    expires: u64,
) -> String {
    let Some(record) = cluster.account(account) else { return token };
    // A single-machine cluster started by `lote up` has no cluster id.
    let cluster_id = cluster.settings().map_or("lote", |settings| settings.cluster_id.as_str());
    let Some(key) = record.keys.first() else {
        return token;
    };

    let oid = derive_uuid("user", &format!("{cluster_id} {} {subject}", record.name));
    let claims = JwtClaims {
        tid: Uuid::try_parse(cluster_id)
            .map_or_else(|_| derive_uuid("cluster", cluster_id), |id| id.to_string()),
        appid: oid.clone(),
        sub: oid.clone(),
        oid,
        iat: now.0 / 1000,
        exp: expires,
        lote: token,
    };

    let Ok(claims) = serde_json::to_vec(&claims) else { return claims.lote };
    let signed_text = format!("{HEADER}.{}", URL_SAFE_NO_PAD.encode(claims));
    let mac = URL_SAFE_NO_PAD.encode(sign(key, &signed_text));
    format!("{signed_text}.{mac}")
}

/// Returns the token inside a JWT, if the JWT is signed with a key of any account and has not
/// expired. A text that does not start with our JWT header is returned unchanged.
pub fn open(text: &str, cluster: &Cluster, now: Timestamp) -> Option<String> {
    let Some(rest) = text.strip_prefix(HEADER) else { return Some(text.to_owned()) };
    if text.len() > LENGTH_MAX {
        return None;
    }

    let (signed_text, mac) = text.rsplit_once('.')?;
    let mac = URL_SAFE_NO_PAD.decode(mac).ok()?.try_into().ok()?;
    let claims = rest.strip_prefix('.')?.split('.').next()?;
    let claims: JwtClaims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;

    let is_signed = cluster.accounts().any(|(_, account)| {
        account.keys.iter().any(|key| is_valid_signature(key, signed_text, &mac))
    });
    (is_signed && now.0 / 1000 < claims.exp).then_some(claims.lote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::testing::World;
    use lote_core::state::{Action, ClusterSettings};
    use serde_json::Value;

    const NOW: Timestamp = Timestamp(5_000);

    #[test]
    fn the_header_says_what_holds() {
        let header: Value =
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(HEADER).unwrap()).unwrap();
        assert_eq!(header, serde_json::json!({ "alg": "HS256", "typ": "JWT" }));
    }

    #[test]
    fn a_token_says_who_and_opens_what_it_wraps() {
        let mut w = World::new();
        let cluster_id = "00000000-1111-2222-3333-444444444444".to_owned();
        let settings = ClusterSettings {
            cluster_id: cluster_id.clone(),
            lease_ms: 2_000,
            ca_certificate: String::new(),
        };
        w.ok(Action::ClusterInit { settings: Box::new(settings) });
        let account = w.cluster.account_by_name("lote").unwrap().0;
        let text = wrap(&w.cluster, account, "lote2.x".to_owned(), "ci", NOW, 60);
        let parts: Vec<&str> = text.split('.').collect();
        let claims: Value =
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(parts[1]).unwrap()).unwrap();
        assert_eq!((&claims["tid"], &claims["exp"]), (&cluster_id.into(), &60.into()));
        assert_eq!(claims["oid"].as_str().unwrap().len(), 36);
        assert_eq!(open(&text, &w.cluster, NOW).as_deref(), Some("lote2.x"));
        assert_eq!(open("lote2.y", &w.cluster, NOW).as_deref(), Some("lote2.y"));
        assert_eq!(open(&text, &w.cluster, Timestamp(60_000)), None, "it has ended");
        for wrong in [
            format!("{text}x"),
            text.replace(parts[2], &URL_SAFE_NO_PAD.encode([0; 32])),
            format!("{}.{}.{}", parts[0], URL_SAFE_NO_PAD.encode("{}"), parts[2]),
            format!("{HEADER}."),
            format!("{text}{}", "x".repeat(LENGTH_MAX)),
        ] {
            assert_eq!(open(&wrong, &w.cluster, NOW), None, "{wrong}");
        }
    }
}
