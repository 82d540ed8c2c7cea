//! Recognises the cluster's own files by the key that has signed their URLs.
//!
//! The host does not decide. A real storage account may have the name of one of the cluster's
//! accounts, another server may have taken a coordinator's address, and the cluster may be reached
//! under names that it does not know.

use crate::auth::blob::{self, BlobSignedRequest};
use crate::chunks::blob_address::{self, AccountHints, BlobAddress};
use crate::chunks::identity_url;
use actix_web::http::header::HeaderMap;
use lote_core::state::Cluster;
use lote_shared::protocol_io::own_url;
use lote_types::model::azure_names::NormalHost;
use lote_types::model::{AccountId, OutputFile, ResourceFile, ResourceSource};

/// Moves `url` below `blob_endpoint`, if a present or removed key of an account has signed it, or
/// if it has no signature and names an identity and an account. The signature stays as it is, so
/// the cluster refuses that of a removed key. Returns `None` if the URL stays where it is.
pub(super) fn to_cluster_url(cluster: &Cluster, blob_endpoint: &str, url: &str) -> Option<String> {
    if is_below(blob_endpoint, url) {
        return None;
    }

    let has_identity = identity_url::split(url).1.is_some();
    let is_own = |reading: &UrlReading| {
        let present = cluster.account(reading.account).map_or(&[][..], |account| &account.keys);
        let keys = [present, cluster.removed_keys(reading.account)].concat();
        reading.is_signed_with(&keys).unwrap_or(has_identity && reading.names_account)
    };
    let own = UrlReading::all(cluster, url).into_iter().find(is_own)?;
    Some(format!("{blob_endpoint}{}", own.after_host))
}

pub(crate) fn is_signed_with(cluster: &Cluster, url: &str, key: &[u8]) -> bool {
    let keys = [key.to_vec()];
    UrlReading::all(cluster, url).iter().any(|reading| reading.is_signed_with(&keys) == Some(true))
}

/// Tells the worker which of a task's URLs are the cluster's. Call this when they are complete, and
/// have been moved below `blob_endpoint`.
pub(super) fn mark(blob_endpoint: &str, inputs: &mut [ResourceFile], outputs: &mut [OutputFile]) {
    let inputs = inputs.iter_mut().filter_map(|file| match &mut file.source {
        ResourceSource::HttpUrl(url) | ResourceSource::ContainerUrl { url, .. } => Some(url),
        _ => None,
    });
    let outputs = outputs.iter_mut().map(|file| &mut file.destination.url);

    for url in inputs.chain(outputs).filter(|url| is_below(blob_endpoint, url)) {
        own_url::mark(url);
    }
}

fn is_below(endpoint: &str, url: &str) -> bool {
    url.strip_prefix(endpoint).is_some_and(|rest| rest.starts_with('/'))
}

/// One way to read a URL as that of a file in one of the cluster's accounts.
struct UrlReading {
    account: AccountId,
    address: BlobAddress,
    /// The path, which begins with the account, and all that follows it.
    after_host: String,
    /// Whether the URL itself names the account, in its host or its path.
    names_account: bool,
}

impl UrlReading {
    /// The readings that the Blob interface would try.
    fn all(cluster: &Cluster, url: &str) -> Vec<UrlReading> {
        let Some((_, after_scheme)) = url.split_once("://") else { return Vec::new() };
        let Some(path_start) = after_scheme.find('/') else { return Vec::new() };
        let (host, after_host) = after_scheme.split_at(path_start);
        let in_account = |account: &str| format!("/{account}{after_host}");

        if let Some(account) = blob_address::account_from_host(NormalHost::of(host).as_str()) {
            return Vec::from_iter(UrlReading::new(cluster, in_account(account), true));
        }

        let as_written = UrlReading::new(cluster, after_host.to_owned(), true);
        let first_account = cluster.operator().and_then(|id| cluster.account(id));
        let in_first_account = first_account
            .and_then(|account| UrlReading::new(cluster, in_account(&account.name), false));
        as_written.into_iter().chain(in_first_account).collect()
    }

    /// Returns `None` unless the path begins with one of the cluster's accounts.
    fn new(cluster: &Cluster, after_host: String, names_account: bool) -> Option<UrlReading> {
        let hints = AccountHints { host: None, claimed: None, default: "" };
        let address = blob_address::locate(path_and_query(&after_host).0, hints, |_| true).ok()?;
        let (account, _) = cluster.account_by_name(&address.account)?;
        Some(UrlReading { account, address, after_host, names_account })
    }

    /// Returns `None` if the URL has no signature.
    fn is_signed_with(&self, keys: &[Vec<u8>]) -> Option<bool> {
        let (path, query) = path_and_query(&self.after_host);
        let request = BlobSignedRequest {
            method: "GET",
            path,
            query,
            headers: &HeaderMap::new(),
            account: &self.address.account,
            container: self.address.container.as_deref(),
            blob: self.address.blob.as_deref(),
            secure: true,
            peer: None,
        };
        blob::is_signed_with(&request, keys)
    }
}

fn path_and_query(after_host: &str) -> (&str, &str) {
    let without_fragment = after_host.split('#').next().unwrap_or_default();
    without_fragment.split_once('?').unwrap_or((without_fragment, ""))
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
        for number in 0..20 {
            world.rotate_key(&[number]);
        }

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
            assert_eq!(moved(format!("https://any:2/{host_account}")), expected);
        }

        let moved = |url: &str| to_cluster_url(&world.cluster, "http://blob:1", url);
        let expected = format!("http://blob:1/{name}/data?{own}");
        assert_eq!(moved(&format!("https://any/data?{own}")), Some(expected));
        assert_eq!(moved("https://any/data/a#identity=any"), None);
    }
}
