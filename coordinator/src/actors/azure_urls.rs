//! Recognises the cluster's own files among URLs with Azure's host names.
//!
//! The name alone does not decide, because a real storage account may have the name of one of the
//! cluster's accounts.

use crate::auth::blob::{self, BlobSignedRequest};
use crate::chunks::blob_address::{self, AccountHints};
use crate::chunks::identity_url;
use actix_web::http::header::HeaderMap;
use lote_core::state::Cluster;
use lote_types::model::azure_names::NormalHost;

/// Returns `url` below `blob_endpoint` instead of Azure's host, if the account's key has signed it,
/// or if it has no signature and names an identity.
pub(super) fn to_cluster_url(cluster: &Cluster, blob_endpoint: &str, url: &str) -> Option<String> {
    let parts = blob_address::split(url)?;
    let host = NormalHost::of(parts.host);
    let name = host.storage_account()?;
    let (_, account) = cluster.account_by_name(name)?;

    let hints = AccountHints { host: Some(host.as_str()), claimed: None, default: name };
    let address = blob_address::locate(parts.path, hints, |_| false).ok()?;
    let request = BlobSignedRequest {
        method: "GET",
        path: parts.path,
        query: parts.query,
        headers: &HeaderMap::new(),
        account: name,
        container: address.container.as_deref(),
        blob: address.blob.as_deref(),
        secure: true,
        peer: None,
    };

    let (_, identity) = identity_url::split(url);
    let is_own = blob::is_signed_with(&request, &account.keys).unwrap_or(identity.is_some());
    let (_, after_host) = url.split_once(parts.host)?;
    is_own.then(|| format!("{blob_endpoint}/{name}{after_host}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::blob::sas::{ContainerSas, sign_container};
    use lote_core::state::testing::{ACCOUNT, World};
    use lote_types::model::Timestamp;

    #[test]
    fn only_the_own_key_or_an_identity_makes_a_url_the_clusters() {
        let world = World::new();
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
        let foreign = expired_signature(b"the key of a real account");

        for (host_account, rest, is_own) in [
            (name, format!("/data/a%20b.txt?{own}"), true),
            (name, format!("/data?{own}"), true),
            (name, "/data/a#identity=any".to_owned(), true),
            (name, format!("/data/a?{foreign}"), false),
            (name, format!("/data/a?{foreign}#identity=any"), false),
            (name, "/public/a".to_owned(), false),
            ("other", "/data/a#identity=any".to_owned(), false),
        ] {
            let url = format!("https://{host_account}.blob.core.windows.net{rest}");
            let expected = is_own.then(|| format!("http://blob:1/{name}{rest}"));
            assert_eq!(to_cluster_url(&world.cluster, "http://blob:1", &url), expected, "{url}");
        }
    }
}
