//! The text of an account's access token.
//!
//! `lote2.<account>.<number>.<expires>.<MAC>`: the account's name, the token's number, the expiry
//! in seconds since 1970, and the HMAC-SHA256 of the preceding text in URL-safe base64. Number 0
//! stands for the holder of the account's key; that token's expiry may be 0, which means never.

use super::sign;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const PREFIX: &str = super::token_prefix::ACCESS;
/// Maximum length of a token in bytes; longer texts are rejected.
const LENGTH_MAX: usize = 256;

/// The claims of an access token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessTokenClaims {
    pub account: String,
    /// The token's number; 0: the holder of the account's key.
    pub number: u64,
    /// Expiry in seconds since 1970; 0: never.
    pub expires: u64,
}

impl AccessTokenClaims {
    /// Returns a claim that never expires, for the holder of the account's key.
    pub fn for_key_holder(account: &str) -> AccessTokenClaims {
        AccessTokenClaims { account: account.to_owned(), number: 0, expires: 0 }
    }

    /// The part of the token that is signed.
    pub fn text(&self) -> String {
        format!("{PREFIX}.{}.{}.{}", self.account, self.number, self.expires)
    }

    /// Returns the token's text, signed with one of the account's keys.
    pub fn sign(&self, key: &[u8]) -> String {
        let text = self.text();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(sign(key, &text)))
    }

    /// Parses a token into its claims and its MAC, without verifying it.
    pub fn parse(text: &str) -> Option<(AccessTokenClaims, [u8; 32])> {
        if text.len() > LENGTH_MAX {
            return None;
        }

        let (signed_text, mac) = text.rsplit_once('.')?;
        let mac = URL_SAFE_NO_PAD.decode(mac).ok()?.try_into().ok()?;
        let [PREFIX, account, number, expires] = signed_text.split('.').collect::<Vec<_>>()[..]
        else {
            return None;
        };

        let claim = AccessTokenClaims {
            account: account.to_owned(),
            number: number.parse().ok()?,
            expires: expires.parse().ok()?,
        };
        // Accept only the canonical spelling of the token.
        (claim.text() == signed_text).then_some((claim, mac))
    }
}
