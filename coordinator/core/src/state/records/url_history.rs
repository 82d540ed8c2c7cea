//! The lists of former keys and endpoints, by which the cluster recognises its own old URLs.

use crate::state::cluster_version::ClusterVersion;

/// Below version 19, the number of remembered keys of each account, and of endpoints.
pub const REMEMBERED_MAX: usize = 16;

pub fn remember<T: PartialEq>(history: &mut Vec<T>, newest: T, version: ClusterVersion) {
    history.retain(|entry| *entry != newest);
    history.insert(0, newest);
    if version < ClusterVersion::V19 {
        history.truncate(REMEMBERED_MAX);
    }
}
