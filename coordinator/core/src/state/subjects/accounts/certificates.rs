//! The certificates that an account has stored for its pools.

use super::Accounts;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use lote_types::model::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum number of certificates per account.
pub const CERTIFICATES_MAX: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The certificate's SHA-1, as 40 lower-case hexadecimal digits.
    pub thumbprint: String,
    /// The certificate in DER; empty if it came with its private key.
    pub public_data: Vec<u8>,
    pub added: Timestamp,
    /// The time at which a deletion failed because pools still referred to the certificate.
    pub deletion_failed: Option<Timestamp>,
}

/// A change to a certificate. Add new variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateChange {
    Add {
        thumbprint: String,
        public_data: Vec<u8>,
    },
    Delete {
        thumbprint: String,
    },
    /// Cancels a failed deletion, so that the certificate stays.
    Keep {
        thumbprint: String,
    },
}

impl CertificateChange {
    pub(in crate::state) fn thumbprint(&self) -> &String {
        let (CertificateChange::Add { thumbprint, .. }
        | CertificateChange::Delete { thumbprint }
        | CertificateChange::Keep { thumbprint }) = self;
        thumbprint
    }
}

impl Accounts {
    /// A certificate that a pool refers to (`is_referenced`) cannot be deleted.
    pub fn change_certificate(
        &mut self,
        context: &mut ApplyContext,
        change: &CertificateChange,
        is_referenced: bool,
    ) -> Reply {
        let account = context.account;
        let now = context.now;
        let thumbprint = change.thumbprint();
        let certificates = &mut self.account_mut(account)?.certificates;
        let existing = certificates.get(thumbprint).cloned();

        let changed = match (change, existing) {
            (CertificateChange::Add { .. }, Some(_)) => {
                return Err(RefusalCode::CertificateExists.into());
            }
            (CertificateChange::Add { .. }, None) if certificates.len() >= CERTIFICATES_MAX => {
                return Err(RefusalCode::OperationInvalidForCurrentState.into());
            }
            (CertificateChange::Add { thumbprint, public_data }, None) => Certificate {
                thumbprint: thumbprint.clone(),
                public_data: public_data.clone(),
                added: now,
                deletion_failed: None,
            },
            (_, None) => return Err(RefusalCode::CertificateNotFound.into()),
            (CertificateChange::Delete { .. }, Some(existing)) if is_referenced => {
                Certificate { deletion_failed: Some(now), ..existing }
            }
            (CertificateChange::Delete { .. }, Some(_)) => {
                certificates.remove(thumbprint);
                context.delete(keys::certificate(account, thumbprint));
                return Ok(CommandOutcome::Done);
            }
            (CertificateChange::Keep { .. }, Some(Certificate { deletion_failed: None, .. })) => {
                return Err(RefusalCode::CertificateStateActive.into());
            }
            (CertificateChange::Keep { .. }, Some(existing)) => {
                Certificate { deletion_failed: None, ..existing }
            }
        };

        context.put(keys::certificate(account, thumbprint), &changed);
        certificates.insert(thumbprint.clone(), changed);
        Ok(CommandOutcome::Done)
    }
}
