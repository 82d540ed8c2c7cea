//! Separates attempts from each other and from the machine: control groups, cores and namespaces.

pub(super) mod cgroups;
pub mod core_pinning;
pub(super) mod device_filter;
pub mod mounts;
pub(super) mod priorities;
pub(super) mod private_tmp;
pub mod system;
pub mod systemd_scope;
pub(super) mod unmount;
