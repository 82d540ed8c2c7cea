//! A voucher is a worker's signed statement of which user made a request, so that the request's
//! tasks run as that user.
//!
//! The submitter asks a local worker, over a socket on which the kernel identifies the caller. The
//! worker signs that identity together with the request's hash. The coordinator accepts vouchers
//! only from workers that are members of the cluster.

use crate::network::identity::{SigningError, verify};
use crate::network::{Identity, PeerId};
use lote_types::model::{Person, Timestamp};
use serde::{Deserialize, Serialize};

/// The folder of the workers' sockets. Each socket is named after its worker's peer id.
pub const SOCKETS: &str = "/run/lote";

/// The name of the socket that only root may use. It exists only for workers that root started with
/// `lote up`.
pub fn socket_of_root(peer: &str) -> String {
    format!("{peer}.root")
}

/// How long a voucher is valid.
pub const VALID_MS: u64 = 5 * 60 * 1_000;
/// The tolerated clock skew between machines.
const AHEAD_MS: u64 = 60 * 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voucher {
    /// The peer id of the worker that signed.
    pub peer: String,
    pub public_key: Vec<u8>,
    pub person: Person,
    pub until: Timestamp,
    pub signature: Vec<u8>,
}

/// Why a voucher is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("it is not signed by the worker that it names, or for another request")]
    Signature,
    #[error("it is too old, or the clocks of worker and coordinator differ by minutes")]
    Time,
    #[error("user id {0} is none of a person; those begin at {first}", first = Person::FIRST_USER)]
    NoPerson(u32),
}

fn statement(person: &Person, until: Timestamp, request: &[u8; 32]) -> String {
    let Person { user, group, groups, name } = person;
    // The name comes last, so that its content cannot be mistaken for another field.
    format!("lote voucher 1\n{}\n{user} {group} {groups:?}\n{request:?}\n{name}", until.0)
}

impl Voucher {
    /// Signs a statement that `person` made a request. `request` is the BLAKE3 hash of the request.
    pub fn sign(
        identity: &Identity,
        person: Person,
        now: Timestamp,
        request: &[u8; 32],
    ) -> Result<Voucher, SigningError> {
        let until = now.plus_ms(VALID_MS);
        let signature = identity.sign(statement(&person, until, request).as_bytes())?;
        let peer = identity.peer().to_string();
        let public_key = identity.public_key();
        Ok(Voucher { peer, public_key, person, until, signature })
    }

    /// Verifies the voucher; the caller must check that the worker is a member. `is_alone` means
    /// that no other machine can join the cluster, so this machine's root user is root on all
    /// workers.
    pub fn check(&self, now: Timestamp, request: &[u8], is_alone: bool) -> Result<(), Refused> {
        let text = statement(&self.person, self.until, blake3::hash(request).as_bytes());
        let is_signed = self
            .peer
            .parse::<PeerId>()
            .is_ok_and(|peer| verify(&peer, &self.public_key, text.as_bytes(), &self.signature));

        match () {
            () if !is_signed => Err(Refused::Signature),
            () if now > self.until || self.until > now.plus_ms(VALID_MS + AHEAD_MS) => {
                Err(Refused::Time)
            }
            () if self.person.is_root() && is_alone => Ok(()),
            () if self.person.user < Person::FIRST_USER => Err(Refused::NoPerson(self.person.user)),
            () => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_good_for_one_request_and_person_and_a_few_minutes() {
        let identity = Identity::ephemeral();
        let now = Timestamp(1_700_000_000_000);
        let person =
            Person { user: 1_001, group: 100, groups: vec![100, 27], name: "ann".to_owned() };
        let request = *blake3::hash(b"run it").as_bytes();
        let voucher = Voucher::sign(&identity, person.clone(), now, &request).unwrap();
        assert_eq!(voucher.check(now, b"run it", false), Ok(()));
        assert_eq!(voucher.check(now, b"run that", false), Err(Refused::Signature));
        let another = Person { user: 1_002, ..person.clone() };
        assert_eq!(
            Voucher { person: another, ..voucher.clone() }.check(now, b"run it", false),
            Err(Refused::Signature)
        );
        let stranger = Identity::ephemeral().peer().to_string();
        assert_eq!(
            Voucher { peer: stranger, ..voucher.clone() }.check(now, b"run it", false),
            Err(Refused::Signature)
        );
        assert_eq!(voucher.check(now.plus_ms(VALID_MS + 1), b"run it", false), Err(Refused::Time));
        assert_eq!(
            voucher.check(Timestamp(now.0 - 2 * AHEAD_MS), b"run it", false),
            Err(Refused::Time)
        );
        let root = Person { user: 0, ..person };
        let voucher = Voucher::sign(&identity, root, now, &request).unwrap();
        assert_eq!(voucher.check(now, b"run it", false), Err(Refused::NoPerson(0)));
        assert_eq!(voucher.check(now, b"run it", true), Ok(()));
    }
}
