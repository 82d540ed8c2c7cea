//! Recognises the cluster's own files among URLs that name Azure's host or a former coordinator.
//!
//! The host alone does not decide. A real storage account may have the name of one of the cluster's
//! accounts, and another server may have taken a coordinator's address.

use crate::auth::blob::{self, BlobSignedRequest};
use crate::chunks::blob_address::{self, AccountHints, UrlParts};
use crate::chunks::identity_url;
use actix_web::http::header::HeaderMap;
use lote_core::state::Cluster;
use lote_types::model::azure_names::NormalHost;

/// Moves `url` below `blob_endpoint`, if a present or removed key of the account has signed it, or
/// if it has no signature and names an identity. The signature stays as it is, so the cluster
/// refuses that of a removed key.
pub(super) fn to_cluster_url(cluster: &Cluster, blob_endpoint: &str, url: &str) -> Option<String> {
    let parts = blob_address::split(url)?;
    let after_host = url.split_once("://")?.1.strip_prefix(parts.host)?;

    let moved = match NormalHost::of(parts.host).storage_account() {
        Some(account) => format!("{blob_endpoint}/{account}{after_host}"),
        None if is_former_endpoint(cluster, parts) => format!("{blob_endpoint}{after_host}"),
        None => return None,
    };
    has_own_credentials(cluster, &moved)?.then_some(moved)
}

fn is_former_endpoint(cluster: &Cluster, url: UrlParts) -> bool {
    let former = cluster.former_blob_endpoints().iter();
    former
        .filter_map(|endpoint| blob_address::split(endpoint))
        .any(|endpoint| endpoint.host.eq_ignore_ascii_case(url.host))
}

/// Returns `None` unless the URL's path starts with one of the cluster's accounts.
fn has_own_credentials(cluster: &Cluster, url: &str) -> Option<bool> {
    let parts = blob_address::split(url)?;
    let hints = AccountHints { host: None, claimed: None, default: "" };
    let address = blob_address::locate(parts.path, hints, |_| true).ok()?;
    let (id, account) = cluster.account_by_name(&address.account)?;

    let request = BlobSignedRequest {
        method: "GET",
        path: parts.path,
        query: parts.query,
        headers: &HeaderMap::new(),
        account: &account.name,
        container: address.container.as_deref(),
        blob: address.blob.as_deref(),
        secure: true,
        peer: None,
    };

    let keys = [&account.keys[..], cluster.removed_keys(id)].concat();
    let (_, identity) = identity_url::split(url);
    Some(blob::is_signed_with(&request, &keys).unwrap_or(identity.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::blob::sas::{ContainerSas, sign_container};
    use lote_core::state::testing::{ACCOUNT, World};
    use lote_types::model::Timestamp;

    #[test]
    fn only_an_own_key_or_an_identity_makes_a_url_the_clusters() {
        let mut world = World::new();
        world.rotate_key(b"removed");
        world.rotate_key(b"present");
        world.found_cluster("lost", "https://former:2");
        world.found_cluster("restored", "http://blob:1");

        let account = world.cluster.account(ACCOUNT).unwrap();
        let name = account.name.as_str();
        let expired_signature = |key| {
            sign_container(&ContainerSas {
                account: name,
                key,
                container: "data",
                permissions: "r",
                expiry: Timestamp(0),
                protocol: Some("https"),
            })
        };
        let own = expired_signature(&account.keys[0]);
        let removed = expired_signature(b"removed");
        let foreign = expired_signature(b"the key of a real account");

        for (host_account, rest, is_own) in [
            (name, format!("/data/a%20b.txt?{own}"), true),
            (name, format!("/data?{own}"), true),
            (name, format!("/data?{removed}"), true),
            (name, "/data/a#identity=any".to_owned(), true),
            (name, format!("/data/a?{foreign}"), false),
            (name, format!("/data/a?{foreign}#identity=any"), false),
            (name, "/public/a".to_owned(), false),
            ("other", "/data/a#identity=any".to_owned(), false),
        ] {
            let moved =
                |base: String| to_cluster_url(&world.cluster, "http://blob:1", &(base + &rest));
            let expected = is_own.then(|| format!("http://blob:1/{name}{rest}"));
            assert_eq!(moved(format!("https://{host_account}.blob.core.windows.net")), expected);
            assert_eq!(moved(format!("https://FORMER:2/{host_account}")), expected);
            assert_eq!(moved(format!("https://former:3/{host_account}")), None);
        }
    }
}
