//! Containers that tasks run in (`pools-and-nodes.md` §14).

use serde::{Deserialize, Serialize};
use std::fmt;

/// A task's container settings.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ContainerSettings {
    pub image: String,
    /// Additional arguments for the container runtime, as one string that is split by shell rules.
    pub run_options: String,
    /// Whether the command runs in the image's working directory instead of the task's (`wd`).
    pub in_image_directory: bool,
}

/// The container in which a command runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Container {
    pub settings: ContainerSettings,
    /// Registries from which images may be pulled; of two entries for one server, the later entry
    /// wins.
    pub registries: Vec<Registry>,
    /// The node directories that are mounted into the container. `None` mounts the node's whole
    /// root directory.
    pub mounts: Option<Vec<Mount>>,
}

impl Container {
    /// Whether the container has only [`ContainerSettings`]: no registries and no mounts.
    pub fn is_plain(&self) -> bool {
        self.registries.is_empty() && self.mounts.is_none()
    }
}

impl From<ContainerSettings> for Container {
    fn from(settings: ContainerSettings) -> Container {
        Container { settings, registries: Vec::new(), mounts: None }
    }
}

/// An image registry and its credentials. The password is never printed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Registry {
    /// `host` or `host:port`, optionally followed by a path.
    pub server: String,
    /// The user name; empty if the registry needs no login.
    pub username: String,
    pub password: String,
}

impl Registry {
    /// The server that is used when none is named.
    pub const DEFAULT_SERVER: &str = "docker.io";

    /// Whether the server's name is syntactically plausible; does not contact the server.
    pub fn has_good_name(&self) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte);
        !self.server.is_empty() && self.server.bytes().all(is_allowed)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Registry({} as {:?})", self.server, self.username)
    }
}

/// A directory of the node that is mounted into the container at the same path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountSource,
    pub read_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MountSource {
    Shared,
    Startup,
    VfsMounts,
    Task,
    JobPrep,
    Applications,
}

impl MountSource {
    pub const ALL: [MountSource; 6] = [
        MountSource::Shared,
        MountSource::Startup,
        MountSource::VfsMounts,
        MountSource::Task,
        MountSource::JobPrep,
        MountSource::Applications,
    ];

    /// Returns the value's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            MountSource::Shared => "Shared",
            MountSource::Startup => "Startup",
            MountSource::VfsMounts => "VfsMounts",
            MountSource::Task => "Task",
            MountSource::JobPrep => "JobPrep",
            MountSource::Applications => "Applications",
        }
    }
}

/// Name of the host label that reports the host's container runtime. Its value is [`NO_RUNTIME`] if
/// the host has none.
pub const CONTAINERS_LABEL: &str = "lote.containers";
pub const NO_RUNTIME: &str = "none";
