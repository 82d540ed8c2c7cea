//! An account's certificates. Clients of the API from before 2024 store them, list them and refer
//! to them in pools.
//!
//! Lote does not use certificates, so it keeps only their public part.

use crate::state::applying::apply_context::ApplyContext;
use crate::state::cluster::Cluster;
use crate::state::reply::Reply;
pub use crate::state::subjects::accounts::certificates::{
    CERTIFICATES_MAX, Certificate, CertificateChange,
};
use lote_types::model::AccountId;

impl Cluster {
    pub(in crate::state) fn change_certificates(
        &mut self,
        context: &mut ApplyContext,
        change: &CertificateChange,
    ) -> Reply {
        let is_referenced =
            self.pools_with_certificate(context.account, change.thumbprint()).next().is_some();
        self.accounts.change_certificate(context, change, is_referenced)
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
            self.pool(key).is_some_and(|pool| pool.spec.others.text().as_str().contains(thumbprint))
        };
        self.pools(account, None)
            .filter(move |pool| refers_to_certificate(pool.key))
            .map(|pool| pool.id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, Precondition};
    use crate::state::reply::RefusalCode;
    use crate::state::testing::{ACCOUNT, World, code, pool_id, pool_spec};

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
        spec.others = others.parse().unwrap();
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
