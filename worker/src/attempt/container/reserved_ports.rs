//! `--no-reserved-ports`. An NFS server believes the user ids in a request if it comes from a port
//! below 1024, which normally only the machine's root can use. Root in a container can too.

use super::options::option_values;
use super::runtime;
use crate::attempt::mounts::has_nfs_mount;
use crate::users::TaskUsers;
use std::fs;

const FIRST_UNRESERVED_PORT: u32 = 1024;
const KERNEL_SETTING: &str = "net.ipv4.ip_unprivileged_port_start";

/// Whether containers may use the ports below 1024.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReservedPorts {
    #[default]
    Allowed,
    Denied,
}

impl ReservedPorts {
    pub fn denied_if(is_denied: bool) -> ReservedPorts {
        if is_denied { ReservedPorts::Denied } else { ReservedPorts::Allowed }
    }

    /// Returns the runtime's options, which must precede `confined_options`.
    pub(super) fn options(self, confined_options: &[String]) -> Vec<String> {
        if self == ReservedPorts::Allowed {
            return Vec::new();
        }

        let mut options = vec!["--cap-drop=NET_BIND_SERVICE".to_owned()];
        // Docker opens all ports in a container's own network, and a bridge keeps a low source
        // port. Runtimes refuse the setting for a network that the container only joins.
        let needs_setting = |network: &String| {
            !matches!(network.split(':').next(), Some("host" | "none" | "container" | "ns"))
        };
        if option_values(confined_options, &["--network"]).iter().any(needs_setting) {
            options.push(format!("--sysctl={KERNEL_SETTING}={FIRST_UNRESERVED_PORT}"));
        }
        options
    }

    /// Says why a container on this machine could pass for its root, if the operator should know.
    pub fn warning(self, users: TaskUsers) -> Option<String> {
        let is_confined = matches!(users, TaskUsers::Own | TaskUsers::People);
        match self {
            ReservedPorts::Allowed if runtime().is_none() || !has_nfs_mount() => None,
            ReservedPorts::Allowed if users == TaskUsers::People => check_kernel_setting(),
            ReservedPorts::Allowed if is_confined => Some(
                "the containers of key holders can claim any user's id at this machine's NFS \
                 servers; start the worker with --no-reserved-ports (see `lote docs lab`)"
                    .to_owned(),
            ),
            ReservedPorts::Allowed => None,
            ReservedPorts::Denied if is_confined => check_kernel_setting(),
            ReservedPorts::Denied => Some(
                "tasks can override --no-reserved-ports with their container options; to prevent \
                 that, run the worker as root with `--task-users own` or `people`"
                    .to_owned(),
            ),
        }
    }
}

fn check_kernel_setting() -> Option<String> {
    let path = format!("/proc/sys/{}", KERNEL_SETTING.replace('.', "/"));
    let value = match fs::read_to_string(&path) {
        Ok(value) => value,
        Err(error) => return Some(format!("could not check {path}: {error}")),
    };

    let first_open_port: u32 = value.trim().parse().ok()?;
    (first_open_port < FIRST_UNRESERVED_PORT).then(|| {
        format!(
            "every task can use the ports from {first_open_port}, which NFS servers trust; run \
             `sysctl {KERNEL_SETTING}={FIRST_UNRESERVED_PORT}`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_needs_the_kernels_setting_too() {
        let options =
            |ports: ReservedPorts, network| ports.options(&[format!("--network={network}")]);
        let capability = "--cap-drop=NET_BIND_SERVICE";
        let setting = "--sysctl=net.ipv4.ip_unprivileged_port_start=1024";

        assert_eq!(options(ReservedPorts::Denied, "host"), [capability]);
        assert_eq!(options(ReservedPorts::Denied, "bridge"), [capability, setting]);
        assert!(options(ReservedPorts::Allowed, "bridge").is_empty());
    }
}
