//! Finds this machine's container runtime, and the environment in which it is called.

use super::DEFAULT_PATH;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The supported container runtimes, in order of preference: podman comes first because it needs no
/// daemon.
const RUNTIMES: [&str; 2] = ["podman", "docker"];
/// The worker's environment variables that tell a runtime where its images and settings are.
pub(crate) const RUNTIME_VARIABLES: [&str; 9] = [
    "HOME",
    "XDG_RUNTIME_DIR",
    "CONTAINERS_CONF",
    "CONTAINERS_STORAGE_CONF",
    "DOCKER_HOST",
    "DOCKER_CONFIG",
    "DOCKER_CONTEXT",
    "DOCKER_TLS_VERIFY",
    "DOCKER_CERT_PATH",
];

/// Returns the path of this machine's container runtime, if one is installed.
pub(crate) fn runtime() -> Option<&'static Path> {
    static RUNTIME: OnceLock<Option<PathBuf>> = OnceLock::new();
    let find = || RUNTIMES.iter().find_map(|name| which::which(name).ok());
    RUNTIME.get_or_init(find).as_deref()
}

/// The environment that a runtime needs from the worker.
pub(crate) fn runtime_environment() -> BTreeMap<String, String> {
    let inherited = RUNTIME_VARIABLES
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), std::env::var(name).ok()?)));
    inherited.chain([("PATH".to_owned(), DEFAULT_PATH.to_owned())]).collect()
}
