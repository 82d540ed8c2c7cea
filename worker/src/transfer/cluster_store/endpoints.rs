//! Recognises the URLs of the cluster's own storage, and knows the coordinators that serve them.

use lote_shared::network::PeerId;
use lote_shared::protocol_io::own_url;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::Url;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The maximum number of storage endpoints to remember. A coordinator announces an endpoint per
/// account and host name.
const ENDPOINTS_MAX: usize = 1_024;

/// The location of the cluster's own storage, from the coordinators' `Welcome` messages. Clones
/// share their state.
#[derive(Debug, Clone, Default)]
pub struct StorageEndpoints {
    routes: Arc<Mutex<Option<StorageRoutes>>>,
    /// Whether a coordinator's `Welcome` message has announced the storage endpoints.
    announced: Arc<watch::Sender<bool>>,
}

#[derive(Debug)]
struct StorageRoutes {
    /// The coordinator that most recently accepted a session with this host.
    peer: PeerId,
    /// The coordinators to try if `peer` is unreachable.
    fallbacks: Vec<PeerId>,
    /// The storage URLs, newest first. Old URLs stay while there is room: tasks from an earlier
    /// leader still use them, and every coordinator serves every blob.
    endpoints: Vec<String>,
}

impl StorageRoutes {
    fn peers(&self) -> Vec<PeerId> {
        std::iter::once(&self.peer)
            .chain(self.fallbacks.iter().filter(|other| **other != self.peer))
            .copied()
            .collect()
    }
}

impl StorageEndpoints {
    /// Sets the fallback coordinators.
    pub fn set_coordinators(&self, peers: Vec<PeerId>) {
        if let Some(routes) = &mut *self.routes.lock() {
            routes.fallbacks = peers;
        }
    }

    /// Names the coordinators before the first `Welcome`, for transfers that need no URL.
    pub fn introduce(&self, peer: PeerId, fallbacks: Vec<PeerId>) {
        self.routes.lock().get_or_insert(StorageRoutes { peer, fallbacks, endpoints: Vec::new() });
    }

    pub fn has_coordinators(&self) -> bool {
        self.routes.lock().is_some()
    }

    /// Records a coordinator and its storage endpoints, which are URLs without a trailing slash.
    pub fn set(&self, peer: PeerId, mut endpoints: Vec<String>) {
        let mut current = self.routes.lock();
        let (previous, fallbacks) =
            current.take().map(|routes| (routes.endpoints, routes.fallbacks)).unwrap_or_default();

        let previous = previous
            .into_iter()
            .filter(|endpoint| !endpoints.contains(endpoint))
            .collect::<Vec<_>>();
        endpoints.extend(previous);
        endpoints.truncate(ENDPOINTS_MAX);

        *current = Some(StorageRoutes { peer, fallbacks, endpoints });
        self.announced.send_replace(true);
    }

    /// Waits until a coordinator has named the storage endpoints; false on timeout.
    pub(super) async fn wait_until_announced(&self, timeout: Duration) -> bool {
        // `self` holds the sender, so the channel cannot close.
        tokio::time::timeout(timeout, self.announced.subscribe().wait_for(|announced| *announced))
            .await
            .is_ok()
    }

    /// All coordinators, in the order in which they are asked.
    pub(super) fn peers(&self) -> Vec<PeerId> {
        self.routes.lock().iter().flat_map(StorageRoutes::peers).collect()
    }

    /// Returns `None` unless the URL is one of the cluster's own storage.
    pub(super) fn route(&self, url: &str) -> Option<StorageRoute> {
        let url = Url::parse(url).ok()?;
        let in_account = if own_url::is_marked(url.as_str()) {
            url.path().strip_prefix('/')?.split_once('/')?.1
        } else {
            self.below_endpoint(url.as_str())?
        };

        let path = in_account.split(['?', '#']).next().unwrap_or_default();
        let blob = percent_decode_str(path).decode_utf8_lossy().into_owned();
        Some(StorageRoute { peers: self.peers(), url: url.into(), blob })
    }

    /// The part of a normalised URL that follows one of the announced endpoints.
    fn below_endpoint<'a>(&self, url: &'a str) -> Option<&'a str> {
        let routes = self.routes.lock();
        let below = |endpoint: &String| url.strip_prefix(endpoint.as_str())?.strip_prefix('/');
        // An endpoint with the account in its path lies below one with the account in its host.
        routes.as_ref()?.endpoints.iter().filter_map(below).min_by_key(|rest| rest.len())
    }

    /// Returns the route for a later try, by which time the leader may have changed.
    pub(super) fn renew(&self, route: &StorageRoute) -> StorageRoute {
        StorageRoute { peers: self.peers(), ..route.clone() }
    }
}

/// The way to a blob or a container of the cluster's own storage.
#[derive(Clone)]
pub(super) struct StorageRoute {
    /// The coordinators, the leader first.
    pub peers: Vec<PeerId>,
    /// The normalised URL.
    pub url: String,
    /// The blob's name, as `container/name`.
    pub blob: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_url_is_the_clusters_at_any_address() {
        let endpoints = StorageEndpoints::default();
        let mut url = "http://gone:1/lote/out/a%20b?sig=x".to_owned();
        assert!(endpoints.route(&url).is_none());

        own_url::mark(&mut url);
        assert_eq!(endpoints.route(&url).unwrap().blob, "out/a b");
    }
}
