//! Signs the destination of `--store` at each launch, with the newest key and the leader's address.

use crate::auth::rights::Right;
use crate::auth::store_grant::store_query;
use crate::chunks::container_rights;
use lote_core::state::Cluster;
use lote_types::model::{AccountId, JobKey, StoreRules, Timestamp};
use lote_types::spec::{GrantedStore, TaskSpec};

/// Renews the URLs of the task's output files that go to the container which its job was granted,
/// and lets their patterns name folders.
pub(super) fn renew(
    cluster: &Cluster,
    job: JobKey,
    blob_endpoint: &str,
    now: Timestamp,
    spec: &mut TaskSpec,
) {
    let Some(job) = cluster.job(job) else { return };
    let Some(store) = &job.spec.store else { return };
    let rules = &mut spec.assignment.get_or_insert_default().store_rules;
    if *rules == StoreRules::Batch {
        *rules = StoreRules::WithFolders;
    }

    let signed = signed_url(cluster, job.account, store, blob_endpoint, now);

    for url in spec.output_files.iter_mut().map(|file| &mut file.destination.url) {
        if url.split('?').next() != Some(store.address.as_str()) {
            continue;
        }

        if let Some(signed) = &signed {
            url.clone_from(signed);
        } else {
            spec.assignment.get_or_insert_default().store_refusal = Some(format!(
                "the task was not started, because the storage container `{}` for its results was \
                 deleted or belongs to another user; submit the job again",
                store.container
            ));
        }
    }
}

/// Returns `None` if the owner has lost the right.
fn signed_url(
    cluster: &Cluster,
    account: AccountId,
    store: &GrantedStore,
    blob_endpoint: &str,
    now: Timestamp,
) -> Option<String> {
    if let Some(owner) = &store.owner {
        let container = cluster.blobs().container(account, &store.container).ok()?;
        if !container_rights::allows(container, Right::Change, owner) {
            return None;
        }
    }

    let account = cluster.account(account)?;
    let key = account.keys.first()?;
    let query = store_query((&account.name, key), &store.container, store.owner.as_ref(), now);
    Some(format!("{blob_endpoint}/{}/{}?{query}", account.name, store.container))
}
