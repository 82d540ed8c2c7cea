//! The settings of a worker beyond its [`WorkerConfig`](crate::WorkerConfig). That type is released
//! with public fields, so a further field would break the programs that build it.

use crate::attempt::container::ReservedPorts;
use crate::users::TaskUsers;

#[derive(Debug, Clone, Default)]
pub struct WorkerOptions {
    pub(crate) reserved_ports: ReservedPorts,
}

impl WorkerOptions {
    /// Keeps tasks' containers from using the ports below 1024, which NFS servers trust.
    pub fn deny_reserved_ports(&mut self) {
        self.reserved_ports = ReservedPorts::Denied;
    }

    /// What the operator should know about these options on this machine.
    pub fn warnings(&self, users: TaskUsers) -> Vec<String> {
        self.reserved_ports.warning(users).into_iter().collect()
    }
}
