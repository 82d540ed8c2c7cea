//! An account's certificates. Clients of the API from before 2024 store them, list them and refer
//! to them in pools.
//!
//! Lote does not use certificates, so it keeps only their public part.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, RefusalCode, Reply};
use lote_types::model::{AccountId, Timestamp};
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

impl Cluster {
    pub(in crate::state) fn change_certificates(
        &mut self,
        context: &mut ApplyContext,
        change: &CertificateChange,
    ) -> Reply {
        let account = context.account;
        let now = context.now;
        let (CertificateChange::Add { thumbprint, .. }
        | CertificateChange::Delete { thumbprint }
        | CertificateChange::Keep { thumbprint }) = change;

        let is_referenced = self.pools_with_certificate(account, thumbprint).next().is_some();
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

    /// Returns an account's certificates, ordered by thumbprint.
    pub fn certificates(&self, account: AccountId) -> impl Iterator<Item = &Certificate> {
        self.accounts.get(&account).into_iter().flat_map(|account| account.certificates.values())
    }

    /// Returns the ids of pools that refer to a certificate. Searches each pool's raw JSON
    /// properties, where thumbprints are in lower case.
    pub fn pools_with_certificate<'a>(
        &'a self,
        account: AccountId,
        thumbprint: &'a str,
    ) -> impl Iterator<Item = String> + 'a {
        let refers_to_certificate = move |key| {
            self.pool(key).is_some_and(|pool| pool.spec.others.as_str().contains(thumbprint))
        };
        self.pools(account, None)
            .filter(move |pool| refers_to_certificate(pool.key))
            .map(|pool| pool.id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{ACCOUNT, World, code, pool_id, pool_spec};
    use crate::state::{Action, Precondition};

    #[test]
    fn one_that_a_pool_names_stays() {
        let mut w = World::new();
        let thumbprint = "ab".repeat(20);
        let act = |change| Action::CertificateChange { change };
        let delete = || act(CertificateChange::Delete { thumbprint: thumbprint.clone() });
        let keep = || act(CertificateChange::Keep { thumbprint: thumbprint.clone() });
        let add =
            || act(CertificateChange::Add { thumbprint: thumbprint.clone(), public_data: vec![1] });
        assert_eq!(code(w.act(delete())), RefusalCode::CertificateNotFound);
        w.ok(add());
        assert_eq!(code(w.act(add())), RefusalCode::CertificateExists);
        assert_eq!(code(w.act(keep())), RefusalCode::CertificateStateActive);
        let mut spec = pool_spec("p", 0, 1);
        let others = format!(r#"{{"certificateReferences":[{{"thumbprint":"{thumbprint}"}}]}}"#);
        spec.others = others.as_str().into();
        w.ok(Action::PoolAdd { spec: Box::new(spec) });
        w.ok(delete());
        let failed =
            |w: &World| w.cluster.certificates(ACCOUNT).next().unwrap().deletion_failed.is_some();
        assert!(failed(&w));
        assert_eq!(w.reload().digest(), w.cluster.digest());
        w.ok(keep());
        assert!(!failed(&w));
        w.ok(Action::PoolDelete { pool: pool_id("p"), condition: Precondition::default() });
        w.obey();
        w.ok(delete());
        assert_eq!(w.cluster.certificates(ACCOUNT).count(), 0);
        assert_eq!(w.reload().digest(), w.cluster.digest());
    }
}
