//! The rules by which the commands of earlier cluster versions were applied. A log may begin at
//! any version, and has to lead to the same state in every build.

// Logs record the protocol of each worker, and these rules held only from that protocol on.
pub const FAULTS_PROTOCOL: u32 = 11;
pub const RANKS_PROTOCOL: u32 = 12;
pub const REBOOT_PROTOCOL: u32 = 12;
pub const SHUTDOWN_PROTOCOL: u32 = 12;
pub const SURVEY_PROTOCOL: u32 = 12;
pub const STORING_PROTOCOL: u32 = 17;
