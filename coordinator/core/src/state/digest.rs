//! A hash over everything the state holds, records and indexes: two clusters with the same digest
//! behave identically.
//!
//! Used by tests, the simulator and `lote inspect`; it walks the whole state. It omits the jobs'
//! round-robin numbers, which are only fairness hints and are reset when the state is loaded.

use super::cluster::Cluster;
use super::step::ROW_VERSION;
use lote_types::protocol::codec;
use serde::Serialize;
use std::cmp::Reverse;
use std::fmt::Debug;
use std::io::{BufWriter, Write};

/// Size of the write buffer. Formatted text arrives a few bytes at a time, and the hash is many
/// times faster on long pieces.
const PIECE_BYTES: usize = 64 * 1024;

struct DigestWriter(BufWriter<blake3::Hasher>);

impl DigestWriter {
    fn add(&mut self, part: impl Debug) {
        // Writing to a hasher does not fail.
        let _ = writeln!(self.0, "{part:?}");
    }

    /// Hashes a record in its row encoding. Some records are numerous, and encoding takes a tenth
    /// of the time of `Debug` formatting.
    fn add_row(&mut self, record: &(impl Serialize + Debug)) {
        match codec::encode(ROW_VERSION, record) {
            Ok(row) => {
                let _ = self.0.write_all(&(row.len() as u64).to_le_bytes());
                let _ = self.0.write_all(&row);
            }
            Err(_) => self.add(record),
        }
    }

    fn finish(mut self) -> [u8; 32] {
        let _ = self.0.flush();
        *self.0.get_ref().finalize().as_bytes()
    }
}

impl Cluster {
    pub fn digest(&self) -> [u8; 32] {
        let mut sink = DigestWriter(BufWriter::with_capacity(PIECE_BYTES, blake3::Hasher::new()));
        sink.add(&self.meta);

        for (id, account) in &self.accounts {
            sink.add((id, &account.record, &account.pools, &account.pools_in_order, &account.jobs));
            sink.add((account.jobs_active, &account.schedules));
            if !account.applications.is_empty() {
                sink.add(&account.applications);
            }
            if !account.tokens.is_empty() {
                sink.add(&account.tokens);
            }
            if !account.users.is_empty() {
                sink.add(&account.users);
            }
            if !account.certificates.is_empty() {
                sink.add(&account.certificates);
            }

            for (person, recent) in &account.people {
                if recent.used() != Default::default() {
                    sink.add((person, recent.used()));
                }
            }
            if !account.overdue_starts.is_empty() {
                sink.add(&account.overdue_starts);
            }
            if !account.ledger.is_empty() {
                sink.add(&account.ledger);
            }
            if !account.samples.all().is_empty() {
                sink.add(account.samples.all());
            }

            for (pool, queue) in &account.queues {
                sink.add((pool, &queue.by_age));
                let jobs = queue.people().flat_map(|person| queue.jobs_of(person));
                let mut by_use: Vec<_> =
                    jobs.map(|job| (Reverse(job.priority), job.used_slots, job.job)).collect();
                by_use.sort();
                sink.add(by_use);
            }
        }

        for host in self.hosts.values() {
            sink.add((&host.record, &host.nodes));
            if let Some(drain) = &host.drain {
                sink.add(drain);
            }
            if let Some(survey) = &host.survey {
                sink.add(survey);
            }
            if let Some(condition) = &host.condition {
                sink.add(condition);
            }
            if let Some(load) = host.load {
                sink.add(load);
            }
        }
        sink.add(&self.peers);

        for pool in self.pools.values() {
            sink.add((&pool.record, &pool.released, &pool.nodes, &pool.by_name, &pool.in_order));
            sink.add((&pool.counts, &pool.leaving));
            if pool.scaling != Default::default() {
                sink.add(&pool.scaling);
            }
        }

        for node in self.nodes.values() {
            sink.add((&node.record, &node.held, &node.load));
            // Fields that earlier versions lacked are omitted when empty, so that the hashes of
            // those versions stay valid.
            if !node.open_chores.is_empty() {
                sink.add(&node.open_chores);
            }
            if !node.subtasks.is_empty() {
                sink.add(&node.subtasks);
            }
            if let Some(renewal) = node.renewal {
                sink.add(renewal);
            }
        }

        if !self.audit.is_empty() {
            sink.add(self.audit.parts());
        }
        sink.add(&self.departed);

        for job in self.jobs.values() {
            sink.add(job.dependencies.shown());
            sink.add((job.times, &job.past_times));
            job.tasks.iter().for_each(|named| sink.add_row(&named));
            sink.add((&job.record, &job.released, &job.ready, &job.held, job.live, job.used_slots));
            sink.add((&job.manager, &job.chores, &job.open_chores, &job.owed_releases));
            if !job.arrays.is_empty() {
                sink.add(&job.arrays);
            }
            if let Some(since) = job.ready_since {
                sink.add(since);
            }
            if !job.dependent.is_empty() || !job.superseded.tasks.is_empty() {
                sink.add((&job.dependent, &job.superseded));
            }
            if !job.used.is_nothing() {
                sink.add(job.used);
            }
            if !job.gangs.is_empty() {
                sink.add((&job.gangs, &job.ready_gangs, &job.open_subtasks));
            }
        }

        for schedule in self.schedules.values() {
            sink.add((&schedule.record, &schedule.released, &schedule.jobs));
        }

        if !self.chores.is_empty() {
            sink.add(&self.chores);
        }
        if !self.gangs.is_empty() {
            sink.add((&self.gangs, &self.subtasks));
        }
        if !self.gang_ends.is_empty() {
            sink.add(&self.gang_ends);
        }
        if let Some(job) = self.last_job_before_lending {
            sink.add((job, &self.divisions, &self.idle_tasks, &self.eligible));
        }
        if !self.containers.is_empty() {
            sink.add(&self.containers);
        }

        if let Some(stored) = self.supplies.stored() {
            sink.add(stored);
        }
        if let Some(job) = self.supplies.last_released_job {
            sink.add(job);
        }

        if !self.shares.is_empty() || self.turn_rules != Default::default() {
            sink.add((&self.shares, self.turn_rules));
        }
        if !self.roster.is_empty() {
            sink.add(&self.roster);
        }
        if !self.retentions.is_empty() {
            sink.add(&self.retentions);
        }

        if let Some(stored) = self.failures.stored() {
            sink.add(stored);
        }
        if !self.restarts.is_empty() || !self.unfit_hosts.is_empty() || self.lease.is_some() {
            sink.add((&self.restarts, &self.unfit_hosts, &self.lease));
        }
        if !self.hook_faults.is_empty() || !self.cluster_holds.is_empty() {
            sink.add((&self.hook_faults, &self.cluster_holds));
        }
        if self.version() >= super::ClusterVersion::V12 {
            sink.add((
                &self.host_histories,
                &self.boots,
                &self.reboots,
                &self.departed_hosts,
                self.last_backup,
            ));
        }
        if self.correction != Default::default() {
            sink.add(self.correction);
        }

        sink.add(self.last_schedule);
        if self.element_numbers.counted > 0 {
            sink.add(self.element_numbers.counted);
        }

        for task in self.tasks.values() {
            sink.add_row(task);
        }
        if self.reimage_allowed {
            sink.add("reimage");
        }

        sink.add((&self.membership, &self.upgrade));
        let (in_order, by_key, totals) = self.answers.parts();
        in_order.for_each(|answer| sink.add_row(&answer));
        by_key.for_each(|answer| sink.add_row(&answer));
        sink.add((totals, &self.cursors, &self.deadlines, &self.blobs));

        sink.finish()
    }
}
