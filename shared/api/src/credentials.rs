//! The formats of the credentials that clients and coordinators exchange.

pub mod access_token;
pub mod join_token;
pub mod pin;

use hmac::{Hmac, Mac};
use sha2::Sha256;

#[doc(hidden)]
pub use crate::released_paths::credentials::*;

/// Returns the HMAC-SHA256 of `text`. The key may have any length.
pub fn sign(key: &[u8], text: &str) -> [u8; 32] {
    let mut mac = mac(key);
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().into()
}

/// Returns whether `signature` is the signature of `text`. Compares in constant time.
pub fn is_valid_signature(key: &[u8], text: &str, signature: &[u8; 32]) -> bool {
    let mut mac = mac(key);
    mac.update(text.as_bytes());
    mac.verify_slice(signature).is_ok()
}

fn mac(key: &[u8]) -> Hmac<Sha256> {
    // HMAC hashes longer keys and pads shorter ones, so this never fails.
    Hmac::<Sha256>::new_from_slice(key).unwrap_or_else(|_| Hmac::<Sha256>::new(&Default::default()))
}
