//! Signs the destination of `--store` at each launch, with the newest key and the leader's address.

use crate::auth::rights::Right;
use crate::auth::store_grant::store_query;
use crate::chunks::container_rights;
use crate::stored_jobs::read_lists::ListFolder;
use lote_api::stored_jobs::recipe::StageId;
use lote_core::state::Cluster;
use lote_shared::protocol_io::own_url;
use lote_types::model::files::result_stamp::ListTarget;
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

/// Where the tasks of a job store the lists of what they read. Returns `None` if the job is not
/// observed, or if its container of lists has been deleted.
pub(super) fn list_target(
    cluster: &Cluster,
    job: JobKey,
    blob_endpoint: &str,
    now: Timestamp,
    is_remote: bool,
) -> Option<ListTarget> {
    let job = cluster.job(job)?;
    let stored = job.spec.stored.as_deref().filter(|stored| stored.results.is_some())?;
    let observation = stored.observation?;

    let owner = job.spec.owner();
    let lists = ListFolder::of(cluster, job.account, owner.as_ref(), &StageId::of(stored))?;
    cluster.blobs().container(job.account, &lists.folder.container).ok()?;
    let store = GrantedStore {
        container: lists.folder.container,
        address: String::new(),
        owner,
        takes_all_results: false,
    };
    let mut url = signed_url(cluster, job.account, &store, blob_endpoint, now)?;
    own_url::mark(&mut url);

    Some(ListTarget {
        url,
        prefix: lists.folder.prefix,
        run: job.key.0.into(),
        salt: lists.salt,
        site: (!is_remote).then_some(lists.site),
        sent: observation.sent,
    })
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
