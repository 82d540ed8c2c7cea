//! The formats of the credentials that clients and coordinators exchange.

pub mod access_token;
pub mod join_token;
pub mod pin;

use hmac::{Hmac, Mac};
use sha2::Sha256;

/// The first part of each kind of bearer token.
pub mod token_prefix {
    pub const JOB: &str = "lote1";
    pub const ACCESS: &str = "lote2";
    pub const PERSON: &str = "lote3";
    /// The header `{"alg":"HS256","typ":"JWT"}`. Azure signs its tokens with another algorithm.
    pub const JWT: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";
}

/// Whether `text` begins like a bearer token of Lote. The token may still be invalid.
pub fn has_form_of_token(text: &str) -> bool {
    use token_prefix::{ACCESS, JOB, JWT, PERSON};
    matches!(text.split_once('.'), Some((JOB | ACCESS | PERSON | JWT, _)))
}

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

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but libp2p builds it anyway")]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
