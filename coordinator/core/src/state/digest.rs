//! A hash over everything the state holds, records and indexes: two clusters with the same digest
//! behave identically.
//!
//! Used by tests, the simulator and `lote inspect`; it walks the whole state. It omits the jobs'
//! round-robin numbers, which are only fairness hints and are reset when the state is loaded.

use super::apply_context::ROW_VERSION;
use super::cluster::Cluster;
use lote_types::protocol::codec;
use serde::Serialize;
use std::cmp::Reverse;
use std::fmt::Debug;
use std::io::{BufWriter, Write};

/// Size of the write buffer. Formatted text arrives a few bytes at a time, and the hash is many
/// times faster on long pieces.
const BUFFER_BYTES: usize = 64 * 1024;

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
        let mut writer =
            DigestWriter(BufWriter::with_capacity(BUFFER_BYTES, blake3::Hasher::new()));
        writer.add(&self.meta);

        for (id, account) in &self.accounts {
            writer.add((
                id,
                &account.record,
                &account.pools,
                &account.pools_in_order,
                &account.jobs,
            ));
            writer.add((account.jobs_active, &account.schedules));
            if !account.applications.is_empty() {
                writer.add(&account.applications);
            }
            if !account.tokens.is_empty() {
                writer.add(&account.tokens);
            }
            if !account.users.is_empty() {
                writer.add(&account.users);
            }
            if !account.certificates.is_empty() {
                writer.add(&account.certificates);
            }

            for (person, recent) in &account.recent_usage {
                if recent.used() != Default::default() {
                    writer.add((person, recent.used()));
                }
            }
            if !account.overdue_starts.is_empty() {
                writer.add(&account.overdue_starts);
            }
            if !account.ledger.is_empty() {
                writer.add(&account.ledger);
            }
            if !account.samples.all().is_empty() {
                writer.add(account.samples.all());
            }

            for (pool, queue) in &account.queues {
                writer.add((pool, &queue.by_age));
                let jobs = queue.people().flat_map(|person| queue.jobs_of(person));
                let mut by_use: Vec<_> =
                    jobs.map(|job| (Reverse(job.priority), job.used_slots, job.job)).collect();
                by_use.sort();
                writer.add(by_use);
            }
        }

        for host in self.hosts.values() {
            writer.add((&host.record, &host.nodes));
            if let Some(drain) = &host.drain {
                writer.add(drain);
            }
            if let Some(survey) = &host.survey {
                writer.add(survey);
            }
            if let Some(condition) = &host.condition {
                writer.add(condition);
            }
            if let Some(load) = host.load {
                writer.add(load);
            }
        }
        writer.add(&self.peers);

        for pool in self.pools.values() {
            writer.add((
                &pool.record,
                &pool.legacy_rows,
                &pool.nodes,
                &pool.by_name,
                &pool.in_order,
            ));
            writer.add((&pool.counts, &pool.leaving));
            if pool.scaling != Default::default() {
                writer.add(&pool.scaling);
            }
        }

        for node in self.nodes.values() {
            writer.add((&node.record, &node.held, &node.load));
            // Fields that earlier versions lacked are omitted when empty, so that the hashes of
            // those versions stay valid.
            if !node.open_chores.is_empty() {
                writer.add(&node.open_chores);
            }
            if !node.subtasks.is_empty() {
                writer.add(&node.subtasks);
            }
            if let Some(renewal) = node.transition {
                writer.add(renewal);
            }
        }

        if !self.audit.is_empty() {
            writer.add(self.audit.parts());
        }
        writer.add(&self.departed_nodes);

        for job in self.jobs.values() {
            writer.add(job.dependencies.digest_input());
            writer.add((job.times, &job.past_times));
            job.tasks.iter().for_each(|named| writer.add_row(&named));
            writer.add((
                &job.record,
                &job.legacy_rows,
                &job.ready,
                &job.held,
                job.live,
                job.used_slots,
            ));
            writer.add((&job.manager, &job.chores, &job.open_chores, &job.owed_releases));
            if !job.arrays.is_empty() {
                writer.add(&job.arrays);
            }
            if let Some(since) = job.ready_since {
                writer.add(since);
            }
            if !job.dependent.is_empty() || !job.superseded.tasks.is_empty() {
                writer.add((&job.dependent, &job.superseded));
            }
            if !job.usage.is_nothing() {
                writer.add(job.usage);
            }
            if !job.gangs.is_empty() {
                writer.add((&job.gangs, &job.ready_gangs, &job.open_subtasks));
            }
        }

        for schedule in self.schedules.values() {
            writer.add((&schedule.record, &schedule.legacy_rows, &schedule.jobs));
        }

        if !self.chores.is_empty() {
            writer.add(&self.chores);
        }
        if !self.gangs.is_empty() {
            writer.add((&self.gangs, &self.subtasks));
        }
        if !self.gang_ends.is_empty() {
            writer.add(&self.gang_ends);
        }
        if let Some(job) = self.last_job_before_lending {
            writer.add((job, &self.divisions, &self.idle_tasks, &self.eligible_since));
        }
        if !self.containers.is_empty() {
            writer.add(&self.containers);
        }

        if let Some(stored) = self.resource_accounting.stored() {
            writer.add(stored);
        }
        if let Some(job) = self.resource_accounting.last_released_job {
            writer.add(job);
        }

        if !self.user_limits.is_empty() || self.fair_share_rules != Default::default() {
            writer.add((&self.user_limits, self.fair_share_rules));
        }
        if !self.person_records.is_empty() {
            writer.add(&self.person_records);
        }
        if !self.retentions.is_empty() {
            writer.add(&self.retentions);
        }

        if let Some(stored) = self.failures.digest_input() {
            writer.add(stored);
        }
        if !self.restarts.is_empty() || !self.unfit_hosts.is_empty() || self.lease.is_some() {
            writer.add((&self.restarts, &self.unfit_hosts, &self.lease));
        }
        if !self.hook_faults.is_empty() || !self.cluster_holds.is_empty() {
            writer.add((&self.hook_faults, &self.cluster_holds));
        }
        if self.version() >= super::ClusterVersion::V12 {
            writer.add((
                &self.host_histories,
                &self.boots,
                &self.reboots,
                &self.departed_hosts,
                self.last_backup,
            ));
        }
        if self.clock_correction != Default::default() {
            writer.add(self.clock_correction);
        }

        writer.add(self.last_schedule);
        if self.element_numbers.counter > 0 {
            writer.add(self.element_numbers.counter);
        }

        for task in self.tasks.values() {
            writer.add_row(task);
        }
        if self.reimage_allowed {
            writer.add("reimage");
        }

        writer.add((&self.membership, &self.upgrade));
        let (in_order, by_key, totals) = self.reply_cache.parts();
        in_order.for_each(|answer| writer.add_row(&answer));
        by_key.for_each(|answer| writer.add_row(&answer));
        writer.add((totals, &self.cursors, &self.deadlines, &self.blobs));

        writer.finish()
    }
}
