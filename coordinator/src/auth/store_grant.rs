//! The signature with which tasks store their results (`--store`). Does no I/O.
//!
//! A client asks for a signature, and submits it in a URL. The job then keeps the right that the
//! signature proves, and each launch gets a new one.

use super::blob::sas::{ContainerSas, sign_container, sign_under_policy};
use lote_types::model::{Owner, Timestamp};
use lote_types::spec::GrantedStore;
use percent_encoding::percent_decode_str;

/// A task may run for a long time.
const SIGNATURE_LIFETIME_MS: u64 = 400 * 24 * 60 * 60 * 1_000;

/// Returns the name of an implicit access policy that all containers of `owner` have. A signature
/// with this policy stops working if another owner recreates the container.
pub fn owner_policy_name(owner: &Owner) -> String {
    format!("lote-{}", owner.tag())
}

/// Returns a signed URL query that gives tasks write-only access to a container. With `owner`, the
/// signature is valid only while that person owns the container.
pub fn store_query(
    (account, key): (&str, &[u8]),
    container: &str,
    owner: Option<&Owner>,
    now: Timestamp,
) -> String {
    let expiry = now.plus_ms(SIGNATURE_LIFETIME_MS);
    let sas = ContainerSas { account, key, container, permissions: "cw", expiry, protocol: None };
    owner.map_or_else(
        || sign_container(&sas),
        |owner| sign_under_policy(&sas, &owner_policy_name(owner)),
    )
}

/// Returns the right that `url` proves, if [`store_query`] made its signature for `owner` with one
/// of the account's keys, and it has not expired. Any other URL is used as it is.
pub fn recognize(
    account: &str,
    keys: &[Vec<u8>],
    url: &str,
    owner: Option<&Owner>,
    now: Timestamp,
) -> Option<GrantedStore> {
    let (address, query) = url.split_once('?')?;
    let (_, container) = address.rsplit_once('/')?;
    let expiry = query.split('&').find_map(|field| field.strip_prefix("se="))?;
    let expiry = Timestamp::parse(&percent_decode_str(expiry).decode_utf8().ok()?)?;
    let signed_at = Timestamp(expiry.0.checked_sub(SIGNATURE_LIFETIME_MS)?);

    // Hashes are compared in constant time.
    let is_signed_with = |key: &Vec<u8>| {
        let expected = store_query((account, key), container, owner, signed_at);
        blake3::hash(expected.as_bytes()) == blake3::hash(query.as_bytes())
    };
    (now < expiry && keys.iter().any(is_signed_with)).then(|| GrantedStore {
        container: container.to_owned(),
        address: address.to_owned(),
        owner: owner.cloned(),
        takes_all_results: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_callers_own_valid_signature_is_a_grant() {
        let keys = [b"new".to_vec(), b"old".to_vec()];
        let ann = Owner::named("ann");
        let now = Timestamp(1_800_000_000_123);
        let url = |key: &[u8]| {
            format!("https://h/lote/box?{}", store_query(("lote", key), "box", Some(&ann), now))
        };
        let granted = |url: &str, owner, now| recognize("lote", &keys, url, owner, now);

        let good = url(b"old");
        assert_eq!(granted(&good, Some(&ann), now).unwrap().container, "box");
        assert_eq!(granted(&good, None, now), None);
        assert_eq!(granted(&good, Some(&ann), now.plus_ms(SIGNATURE_LIFETIME_MS)), None);
        assert_eq!(granted(&good.replace("/box?", "/other?"), Some(&ann), now), None);
        assert_eq!(granted(&url(b"removed"), Some(&ann), now), None);
    }
}
