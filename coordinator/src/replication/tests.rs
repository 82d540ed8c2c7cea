//! Integration tests of replication: openraft's storage suite, restarts, kills, damage, snapshots,
//! group commit, and members over libp2p.

mod cluster;
mod damage;
mod faults;
mod golden;
mod leaving;
mod life;
mod members;
mod storage;
pub mod toy;
mod version;
