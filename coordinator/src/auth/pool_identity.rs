//! The rights of a pool's managed identity.
//!
//! Lote has no role assignments, so an identity opens the blob containers of the account itself:
//! those that neither a user nor Lote owns. A list of containers in the pool's metadata replaces
//! that. Users' jobs never act as the identity, because any user may submit to any pool.

use lote_core::state::Cluster;
use lote_core::state::blobs::BlobCatalog;
use lote_types::model::{AccountId, JobKey, PoolKey};

/// The prefix of the containers in which Lote keeps packages, snapshots and the files of jobs.
pub const RESERVED_PREFIX: &str = "lote-";

/// Whether the pool's start task and log uploads act as its identity.
pub fn applies_to_pool(cluster: &Cluster, pool: PoolKey) -> bool {
    cluster
        .pool(pool)
        .is_some_and(|pool| pool.spec.identity_opens_containers && !pool.spec.lists_containers())
}

/// Whether the job's tasks act as the identity of their pool.
pub fn applies_to_job(cluster: &Cluster, job: JobKey) -> bool {
    cluster.owner(job).is_none()
        && cluster.pool_of(job).is_some_and(|pool| applies_to_pool(cluster, pool))
}

/// Whether an identity may use this container, or create it if it does not exist.
pub fn opens(blobs: &BlobCatalog, account: AccountId, name: &str) -> bool {
    let has_owner =
        blobs.container(account, name).is_ok_and(|container| container.owner_name().is_some());
    !has_owner && !name.starts_with(RESERVED_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_core::state::blobs::BlobAction;
    use lote_core::state::blobs::owners::with_owner;
    use lote_core::state::testing::{ACCOUNT, World, pool_id, pool_spec};
    use lote_core::state::{Action, ClusterVersion};
    use lote_types::model::pools::pool::CONTAINERS_METADATA;
    use lote_types::model::{MetadataItem, Owner, Resources};
    use lote_types::spec::{PoolPatch, PoolSpec};

    const IDENTITY: &str = r#"{"identity":{"type":"UserAssigned"}}"#;
    const NO_IDENTITY: &str = r#"{"identity":{"type":"None"}}"#;

    fn add_pool(w: &mut World) -> PoolKey {
        w.pool_with(PoolSpec { others: IDENTITY.parse().unwrap(), ..pool_spec("p", 0, 1) })
    }

    fn applies_after(w: &mut World, patch: PoolPatch) -> bool {
        let patch = Box::new(patch);
        w.ok(Action::PoolPatch { pool: pool_id("p"), condition: Default::default(), patch });
        applies_to_pool(&w.reload(), w.pool_key("p"))
    }

    fn set_identity(json: &str) -> PoolPatch {
        PoolPatch { others: Some(json.into()), ..PoolPatch::default() }
    }

    #[test]
    fn only_jobs_without_an_owner_act_as_the_identity() {
        let mut w = World::new();
        add_pool(&mut w);
        let of_account = w.job("j", "p");
        let of_user = w.job_of("anna", "a", 1, Resources::default());

        assert!(applies_to_job(&w.cluster, of_account));
        assert!(!applies_to_job(&w.cluster, of_user));
    }

    #[test]
    fn the_rights_follow_the_identity_and_a_list_replaces_them() {
        let mut w = World::new();
        add_pool(&mut w);
        assert!(!applies_after(&mut w, set_identity(NO_IDENTITY)));
        assert!(applies_after(&mut w, set_identity(IDENTITY)));

        let list = MetadataItem { name: CONTAINERS_METADATA.into(), value: "input".into() };
        let set_list = PoolPatch { metadata: Some(vec![list]), ..PoolPatch::default() };
        assert!(!applies_after(&mut w, set_list));
    }

    #[test]
    fn a_pool_of_an_earlier_version_gains_nothing() {
        let mut w = World::unsaid();
        w.ok(Action::VersionRaise { to: ClusterVersion::V13, witnesses: Vec::new() });
        add_pool(&mut w);
        w.ok(Action::VersionRaise { to: ClusterVersion::V14, witnesses: Vec::new() });

        assert!(!applies_after(&mut w, set_identity(IDENTITY)));
    }

    #[test]
    fn the_containers_of_users_and_of_lote_stay_closed() {
        let mut w = World::new();
        for (name, owner) in [("data", None), ("thesis", Some(Owner::named("anna")))] {
            let metadata = with_owner(Vec::new(), owner.as_ref());
            let create = BlobAction::ContainerCreate { name: name.to_owned(), metadata };
            w.ok(Action::Blob(Box::new(create)));
        }

        let names = ["data", "new", "thesis", "lote-applications"];
        let is_open = names.map(|name| opens(w.cluster.blobs(), ACCOUNT, name));
        assert_eq!(is_open, [true, true, false, false]);
    }
}
