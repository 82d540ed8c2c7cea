//! The text of a join token: one line that holds the addresses to contact, the authority to trust,
//! and the secret.
//!
//! The format is `lote1.`, then base64url of the encoded body and four bytes of its hash. The hash
//! distinguishes a truncated or mistyped token from one that is no longer valid.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_types::model::{MemberRole, TokenId};
use lote_types::protocol::codec;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "lote1.";
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 4;
const TEXT_MAX: usize = 2_048;
pub const ADDRESSES_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    pub id: TokenId,
    pub role: MemberRole,
    pub secret: [u8; 32],
    /// SHA-256 of the certificate of the cluster's authority.
    pub authority: [u8; 32],
    /// `host:port` of join ports.
    pub addresses: Vec<String>,
}

/// Omits the secret, to keep it out of logs.
impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinToken")
            .field("id", &self.id)
            .field("role", &self.role)
            .finish_non_exhaustive()
    }
}

/// Why a text cannot be parsed as a token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "no join token was found in that text; a join token starts with `{PREFIX}` and comes from \
         `lote token create`"
    )]
    NotAToken,
    #[error(
        "the token has a newer format (`{0}`) than this version of Lote can read; upgrade Lote on \
         this machine"
    )]
    Newer(String),
    #[error("the token was not copied whole ({0}); copy the entire line again")]
    Damaged(&'static str),
    #[error("the token contains no coordinator address")]
    NoAddress,
}

/// Hashes a token's secret. The state stores only this hash.
pub fn hash(secret: &[u8; 32]) -> [u8; 32] {
    *blake3::hash(secret).as_bytes()
}

impl JoinToken {
    pub fn text(&self) -> Result<String, codec::Error> {
        let mut bytes = codec::encode(VERSION, self)?;
        let checksum = blake3::hash(&bytes);
        bytes.extend_from_slice(&checksum.as_bytes()[..CHECKSUM_BYTES]);
        Ok(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    pub fn parse(text: &str) -> Result<JoinToken, Error> {
        let text = text.trim();
        let Some(body) = text.strip_prefix(PREFIX) else {
            let kind = text.split('.').next().unwrap_or("");
            let is_newer =
                kind.strip_prefix("lote").is_some_and(|n| n.parse::<u32>().is_ok_and(|n| n > 1));
            return Err(if is_newer { Error::Newer(kind.to_owned()) } else { Error::NotAToken });
        };
        if text.len() > TEXT_MAX {
            return Err(Error::Damaged("it is too long"));
        }

        let bytes = URL_SAFE_NO_PAD
            .decode(body)
            .map_err(|_| Error::Damaged("it contains an invalid character"))?;
        let (bytes, checksum) =
            bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(Error::Damaged("it is too short"))?;
        if blake3::hash(bytes).as_bytes()[..CHECKSUM_BYTES] != checksum[..] {
            return Err(Error::Damaged("its checksum is wrong"));
        }

        let token: JoinToken = codec::decode(VERSION, bytes, TEXT_MAX as u64)
            .map_err(|_| Error::Damaged("its contents cannot be read"))?;
        if token.addresses.is_empty() || token.addresses.len() > ADDRESSES_MAX {
            return Err(Error::NoAddress);
        }
        Ok(token)
    }
}
