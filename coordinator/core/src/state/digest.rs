//! A hash over everything the state holds, records and indexes: two clusters with the same digest
//! behave identically.
//!
//! Used by tests and the simulator; it walks the whole state. It omits the jobs' round-robin
//! numbers, which are only fairness hints and are reset when the state is loaded.
//!
//! Most parts are hashed as their `Debug` text, which contains the names of types and fields. So
//! only digests of the same build can be compared, and no digest is stored.

use super::apply_context::ROW_VERSION;
use super::cluster::Cluster;
use super::index::{IndexedAccount, IndexedHost, IndexedJob, IndexedNode, IndexedPool};
use lote_types::model::AccountId;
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
            writer.add_account(*id, account);
        }
        for host in self.hosts.values() {
            writer.add_host(host);
        }
        writer.add((&self.peers, &self.forgotten_hosts, &self.remotes));

        for pool in self.pools.values() {
            writer.add_pool(pool);
        }
        for node in self.nodes.values() {
            writer.add_node(node);
        }

        if !self.audit.is_empty() {
            writer.add(self.audit.parts());
        }
        writer.add(&self.departed_nodes);

        for job in self.jobs.values() {
            writer.add_job(job);
        }
        for schedule in self.schedules.values() {
            writer.add((&schedule.record, &schedule.legacy_rows, &schedule.jobs));
        }

        self.digest_task_parts(&mut writer);
        self.digest_limits_and_users(&mut writer);
        self.digest_faults_and_history(&mut writer);

        if self.clock_correction != Default::default() {
            writer.add(self.clock_correction);
        }
        if self.unconfirmed_steps_ms > 0 {
            writer.add(self.unconfirmed_steps_ms);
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

        writer.add((&self.membership, &self.former_blob_endpoints, &self.upgrade));
        let (in_order, by_key, totals) = self.reply_cache.parts();
        in_order.for_each(|answer| writer.add_row(&answer));
        by_key.for_each(|answer| writer.add_row(&answer));
        writer.add((totals, &self.cursors, &self.deadlines, &self.blobs));

        writer.finish()
    }

    fn digest_task_parts(&self, writer: &mut DigestWriter) {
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
    }

    fn digest_limits_and_users(&self, writer: &mut DigestWriter) {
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
    }

    fn digest_faults_and_history(&self, writer: &mut DigestWriter) {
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
                &self.backup_schedules,
            ));
        }
    }
}

/// The records, each with its own indexes.
impl DigestWriter {
    fn add_account(&mut self, id: AccountId, account: &IndexedAccount) {
        self.add((id, &account.record, &account.pools, &account.pools_in_order, &account.jobs));
        self.add((account.jobs_active, &account.schedules));
        self.add((account.core_quota, &account.removed_keys));
        if !account.applications.is_empty() {
            self.add(&account.applications);
        }
        if !account.tokens.is_empty() {
            self.add(&account.tokens);
        }
        if !account.users.is_empty() {
            self.add(&account.users);
        }
        if !account.certificates.is_empty() {
            self.add(&account.certificates);
        }

        for (person, recent) in &account.recent_usage {
            if recent.used() != Default::default() {
                self.add((person, recent.used()));
            }
        }
        if !account.overdue_starts.is_empty() {
            self.add(&account.overdue_starts);
        }
        if !account.ledger.is_empty() {
            self.add(&account.ledger);
        }
        if !account.samples.all().is_empty() {
            self.add(account.samples.all());
        }

        for (pool, queue) in &account.queues {
            self.add((pool, &queue.by_age));
            let jobs = queue.people().flat_map(|person| queue.jobs_of(person));
            let mut by_use: Vec<_> =
                jobs.map(|job| (Reverse(job.priority), job.used_slots, job.job)).collect();
            by_use.sort();
            self.add(by_use);
        }
    }

    fn add_host(&mut self, host: &IndexedHost) {
        self.add((&host.record, &host.nodes));
        if let Some(drain) = &host.drain {
            self.add(drain);
        }
        if let Some(temporary) = &host.temporary {
            self.add(temporary);
        }
        if let Some(survey) = &host.survey {
            self.add(survey);
        }
        if let Some(condition) = &host.condition {
            self.add(condition);
        }
        if let Some(load) = host.load {
            self.add(load);
        }
    }

    fn add_pool(&mut self, pool: &IndexedPool) {
        self.add((&pool.record, &pool.legacy_rows, &pool.nodes, &pool.by_name, &pool.in_order));
        self.add((&pool.counts, &pool.leaving));
        if pool.scaling != Default::default() {
            self.add(&pool.scaling);
        }
    }

    fn add_node(&mut self, node: &IndexedNode) {
        self.add((&node.record, &node.held, &node.load));
        if !node.open_chores.is_empty() {
            self.add(&node.open_chores);
        }
        if !node.subtasks.is_empty() {
            self.add(&node.subtasks);
        }
        if let Some(renewal) = node.transition {
            self.add(renewal);
        }
        if let Some(system) = &node.system {
            self.add(system);
        }
    }

    fn add_job(&mut self, job: &IndexedJob) {
        self.add(job.dependencies.digest_input());
        self.add((job.times, &job.past_times));
        job.tasks.iter().for_each(|named| self.add_row(&named));
        self.add((&job.record, &job.legacy_rows, &job.ready, &job.held, job.live, job.used_slots));
        self.add((&job.manager, &job.chores, &job.open_chores, &job.owed_releases));
        if !job.arrays.is_empty() {
            self.add(&job.arrays);
        }
        if let Some(since) = job.ready_since {
            self.add(since);
        }
        if !job.dependent.is_empty() || !job.superseded.tasks.is_empty() {
            self.add((&job.dependent, &job.superseded));
        }
        if !job.usage.is_nothing() {
            self.add(job.usage);
        }
        if !job.gangs.is_empty() {
            self.add((&job.gangs, &job.ready_gangs, &job.open_subtasks));
        }
    }
}
