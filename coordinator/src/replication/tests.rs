//! Integration tests of replication: openraft's storage suite, restarts, kills, damage, snapshots,
//! group commit, and members over libp2p.

mod cluster;
mod coordinator_removal;
mod damage_one_member;
mod damage_three_members;
mod golden;
mod member_lifecycle;
mod members;
mod storage;
pub mod toy;
mod version;
