//! A voucher is a worker's signed statement of which user made a request, so that the request's
//! tasks run as that user.
//!
//! The submitter asks a local worker, over a socket on which the kernel identifies the caller. The
//! worker signs that identity together with the request's hash. The coordinator accepts vouchers
//! only from workers that are members of the cluster.

use crate::network::identity::{SigningError, verify};
use crate::network::{PeerId, PeerIdentity};
use lote_types::model::{Person, Timestamp};
use serde::{Deserialize, Serialize};

/// The folder of the workers' sockets. Each socket is named after its worker's peer id.
pub const SOCKETS_FOLDER: &str = "/run/lote";

/// The name of the socket that only root may use. It exists only for workers that root started with
/// `lote up`.
pub fn root_socket_name(peer: &str) -> String {
    format!("{peer}.root")
}

/// How long a voucher is valid.
pub(crate) const VALID_MS: u64 = 5 * 60 * 1_000;
/// The tolerated clock skew between machines.
const CLOCK_SKEW_MS: u64 = 60 * 1_000;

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
pub enum VoucherError {
    #[error(
        "the request was not signed by the worker on the submitting machine, or was changed after \
         it was signed"
    )]
    Signature,
    #[error(
        "the worker's signature has expired, or the clocks of the worker and the coordinator \
         differ by several minutes"
    )]
    Time,
    #[error(
        "user id {0} belongs to a system account; regular users start at {first}",
        first = Person::FIRST_USER
    )]
    NoPerson(u32),
}

fn statement(person: &Person, until: Timestamp, request_hash: &[u8; 32]) -> String {
    let Person { user, group, groups, name } = person;
    // The name comes last, so that its content cannot be mistaken for another field.
    format!("lote voucher 1\n{}\n{user} {group} {groups:?}\n{request_hash:?}\n{name}", until.0)
}

impl Voucher {
    /// Signs a statement that `person` made a request. `request_hash` is the BLAKE3 hash of the
    /// request.
    pub fn sign(
        identity: &PeerIdentity,
        person: Person,
        now: Timestamp,
        request_hash: &[u8; 32],
    ) -> Result<Voucher, SigningError> {
        let until = now.plus_ms(VALID_MS);
        let signature = identity.sign(statement(&person, until, request_hash).as_bytes())?;
        let peer = identity.peer().to_string();
        let public_key = identity.public_key();
        Ok(Voucher { peer, public_key, person, until, signature })
    }

    /// Verifies the voucher; the caller must check that the worker is a member. `is_alone` means
    /// that no other machine can join the cluster, so this machine's root user is root on all
    /// workers.
    pub fn check(
        &self,
        now: Timestamp,
        request: &[u8],
        is_alone: bool,
    ) -> Result<(), VoucherError> {
        let text = statement(&self.person, self.until, blake3::hash(request).as_bytes());
        let is_signed = self
            .peer
            .parse::<PeerId>()
            .is_ok_and(|peer| verify(&peer, &self.public_key, text.as_bytes(), &self.signature));

        match () {
            () if !is_signed => Err(VoucherError::Signature),
            () if now > self.until || self.until > now.plus_ms(VALID_MS + CLOCK_SKEW_MS) => {
                Err(VoucherError::Time)
            }
            () if self.person.is_root() && is_alone => Ok(()),
            () if self.person.user < Person::FIRST_USER => {
                Err(VoucherError::NoPerson(self.person.user))
            }
            () => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_good_for_one_request_and_person_and_a_few_minutes() {
        let identity = PeerIdentity::ephemeral();
        let now = Timestamp(1_700_000_000_000);
        let person =
            Person { user: 1_001, group: 100, groups: vec![100, 27], name: "ann".to_owned() };
        let request = *blake3::hash(b"run it").as_bytes();
        let voucher = Voucher::sign(&identity, person.clone(), now, &request).unwrap();
        assert_eq!(voucher.check(now, b"run it", false), Ok(()));
        assert_eq!(voucher.check(now, b"run that", false), Err(VoucherError::Signature));
        let another = Person { user: 1_002, ..person.clone() };
        assert_eq!(
            Voucher { person: another, ..voucher.clone() }.check(now, b"run it", false),
            Err(VoucherError::Signature)
        );
        let stranger = PeerIdentity::ephemeral().peer().to_string();
        assert_eq!(
            Voucher { peer: stranger, ..voucher.clone() }.check(now, b"run it", false),
            Err(VoucherError::Signature)
        );
        assert_eq!(
            voucher.check(now.plus_ms(VALID_MS + 1), b"run it", false),
            Err(VoucherError::Time)
        );
        assert_eq!(
            voucher.check(Timestamp(now.0 - 2 * CLOCK_SKEW_MS), b"run it", false),
            Err(VoucherError::Time)
        );
        let root = Person { user: 0, ..person };
        let voucher = Voucher::sign(&identity, root, now, &request).unwrap();
        assert_eq!(voucher.check(now, b"run it", false), Err(VoucherError::NoPerson(0)));
        assert_eq!(voucher.check(now, b"run it", true), Ok(()));
    }
}
