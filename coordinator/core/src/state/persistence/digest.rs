//! A hash over the state's records and indexes, by which tests and the simulator compare two
//! clusters. It walks the whole state.
//!
//! A subject whose fields are all stored, or derived from stored ones, is hashed whole. Each of the
//! others names every field, so a new field does not compile until it is hashed or is listed with
//! the reason why it is not.
//!
//! Most parts are hashed as their `Debug` text, which contains the names of types and fields. So
//! only digests of the same build can be compared, and no digest is stored.

use super::digest_writer::DigestWriter;
use crate::state::cluster::Cluster;

impl Cluster {
    pub fn digest(&self) -> [u8; 32] {
        let Cluster {
            clock,
            counters,
            operations,
            accounts,
            blobs,
            hosts,
            members,
            tasks,
            pools,
            jobs,
            schedules,
            usage,
        } = self;
        let mut digest = DigestWriter::new();

        digest.add((clock, counters, accounts, blobs, hosts, schedules));
        operations.add_to_digest(&mut digest);
        members.add_to_digest(&mut digest);
        tasks.add_to_digest(&mut digest);
        pools.add_to_digest(&mut digest);
        jobs.add_to_digest(&mut digest);
        usage.add_to_digest(&mut digest);
        digest.finish()
    }
}
