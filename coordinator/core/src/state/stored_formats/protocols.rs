//! The protocols from which workers take part in a rule of `apply`. Logs record the protocol of
//! each worker, so these rules cannot assume the oldest protocol that is served.

pub const FAULTS_PROTOCOL: u32 = 11;
pub const RANKS_PROTOCOL: u32 = 12;
pub const REBOOT_PROTOCOL: u32 = 12;
pub const SHUTDOWN_PROTOCOL: u32 = 12;
pub const SURVEY_PROTOCOL: u32 = 12;
pub const STORING_PROTOCOL: u32 = 17;
