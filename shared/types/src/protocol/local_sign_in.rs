//! A worker's request to a coordinator on behalf of a user who connected to the worker's local
//! socket: one frame each way on a stream of `Protocol::People`.
//!
//! The request and the answer are JSON (`lote_shared::sign_in`), which the worker passes on unread.
//! So clients and coordinators can add fields without a worker upgrade.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalSignInRequest {
    /// The user's id on the worker's machine.
    pub user: u32,
    /// The user's name on the worker's machine.
    pub name: String,
    pub wish: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalSignInResponse {
    Granted(String),
    /// The request is refused; the text is a human-readable reason.
    Refused(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::codec;

    /// The encoding must not change, because members of different builds talk to each other.
    #[test]
    fn the_messages_keep_their_form() {
        let request =
            LocalSignInRequest { user: 1_001, name: "ann".to_owned(), wish: "x".to_owned() };
        let encoded = [
            codec::encode(1, &request).unwrap(),
            codec::encode(1, &LocalSignInResponse::Granted("g".to_owned())).unwrap(),
            codec::encode(1, &LocalSignInResponse::Refused("r".to_owned())).unwrap(),
        ];
        let expected: [&[u8]; 3] =
            [b"\x01\x01\xfb\xe9\x03\x03ann\x01x", b"\x01\x01\x00\x01g", b"\x01\x01\x01\x01r"];
        assert_eq!(encoded, expected);
    }
}
