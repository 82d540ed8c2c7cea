//! User delegation keys. With such a key, a caller who signed in with a token can sign blob URLs
//! without the account's key.
//!
//! Delegation keys are not stored. A key is the HMAC of its own parameters under an account key,
//! and every signed URL repeats those parameters. So a delegation key becomes invalid together with
//! that account key, or with the access token for which it was issued (the parameters include the
//! token's number).

use super::super::sign;
use super::Denied;
use super::sas::QueryFields;
use lote_types::model::Timestamp;
use uuid::Uuid;

/// The version of the key's format, which clients send back as `skv`.
pub const VERSION: &str = "2021-12-02";
/// The key's parameters that a signed URL repeats, in order.
const KEY_PARAMETERS: [&str; 6] = ["skoid", "sktid", "skt", "ske", "sks", "skv"];

/// The parameters of a user delegation key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegation {
    /// The number of the access token that requested the key; 0: the caller holds the account's
    /// key.
    pub number: u64,
    pub start: Timestamp,
    pub expiry: Timestamp,
}

impl Delegation {
    /// Returns the six parameters as they appear in a signed URL.
    pub fn parts(&self) -> [String; 6] {
        // Use whole seconds, the only format in which clients send the times back.
        let time = |time: Timestamp| Timestamp(time.0 / 1000 * 1000).to_string();
        [
            Uuid::from_u128(self.number.into()).to_string(),
            Uuid::nil().to_string(),
            time(self.start),
            time(self.expiry),
            "b".to_owned(),
            VERSION.to_owned(),
        ]
    }
}

/// Derives the delegation key for these parameters from one of the account's keys.
pub fn derive_key(account_key: &[u8], parts: &[String; 6]) -> [u8; 32] {
    sign(account_key, &format!("user delegation\n{}", parts.join("\n")))
}

/// Returns the key's parameters from a signed URL. `None`: the URL is signed with the account's
/// key.
pub(super) fn key_parameters(fields: &QueryFields) -> Option<[String; 6]> {
    fields.find("skoid")?;
    Some(KEY_PARAMETERS.map(|name| fields.get(name).to_owned()))
}

/// Returns the number of the access token on whose behalf a URL is signed.
pub(super) fn token_number(parts: &[String; 6]) -> Option<u64> {
    u64::try_from(Uuid::parse_str(&parts[0]).ok()?.as_u128()).ok()
}

pub(super) fn check_times(parts: &[String; 6], now: Timestamp) -> Result<(), Denied> {
    let time = |index: usize| Timestamp::parse(&parts[index]);
    match (time(2), time(3)) {
        (Some(start), Some(expiry)) if start <= now && now < expiry => Ok(()),
        _ => Err(Denied::Failed(
            "the user delegation key has expired or is not valid yet".to_owned(),
        )),
    }
}
