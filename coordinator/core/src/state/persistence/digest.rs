//! A hash over the state's records and indexes, by which tests and the simulator compare two
//! clusters. It walks the whole state.
//!
//! Each function names every field of its struct, so a new field does not compile until it is
//! hashed or is listed with the reason why it is not.
//!
//! Most parts are hashed as their `Debug` text, which contains the names of types and fields. So
//! only digests of the same build can be compared, and no digest is stored.

use crate::state::applying::apply_context::ROW_VERSION;
use crate::state::cluster::Cluster;
use crate::state::index::{
    IndexedAccount, IndexedHost, IndexedJob, IndexedNode, IndexedPool, IndexedSchedule,
};
use crate::state::stored_formats::since;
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
        let Cluster {
            meta,
            accounts,
            hosts,
            peers,
            forgotten_hosts,
            remotes,
            pools,
            nodes,
            departed_nodes,
            departed_hosts,
            jobs,
            element_numbers,
            job_dependents,
            retries,
            schedules,
            last_schedule,
            tasks,
            chores,
            gangs,
            gang_ends,
            divisions,
            idle_tasks,
            storing,
            warm_attempts,
            loans,
            ran_in,
            eligible_since,
            last_job_before_lending,
            subtasks,
            containers,
            cursors,
            deadlines,
            reply_cache,
            blobs,
            resource_accounting,
            user_limits,
            person_records,
            retentions,
            fair_share_rules,
            failures,
            restarts,
            unfit_hosts,
            hook_faults,
            host_histories,
            boots,
            reboots,
            last_backup,
            backup_schedules,
            cluster_holds,
            lease,
            clock_correction,
            unconfirmed_steps_ms,
            membership,
            former_blob_endpoints,
            upgrade,
            audit,
            reimage_allowed,
            // These are not stored, so they differ after a load.
            round_robin_counter: _,
            people_changed: _,
            voters: _,
        } = self;
        let mut writer =
            DigestWriter(BufWriter::with_capacity(BUFFER_BYTES, blake3::Hasher::new()));

        accounts.iter().for_each(|(id, account)| writer.add_account(*id, account));
        hosts.values().for_each(|host| writer.add_host(host));
        pools.values().for_each(|pool| writer.add_pool(pool));
        nodes.values().for_each(|node| writer.add_node(node));
        jobs.values().for_each(|job| writer.add_job(job));
        tasks.values().for_each(|task| writer.add_row(task));
        for IndexedSchedule { record, legacy_rows, jobs } in schedules.values() {
            writer.add((record, legacy_rows, jobs));
        }

        writer.add((meta, last_schedule, element_numbers.counter));
        writer.add((clock_correction, unconfirmed_steps_ms, cursors, deadlines));
        writer.add((membership, peers, forgotten_hosts, remotes, departed_nodes, lease, upgrade));
        writer.add((job_dependents, retries, chores, gangs, gang_ends, subtasks, containers));
        writer.add((resource_accounting.stored(), resource_accounting.last_released_job));
        writer.add((user_limits, fair_share_rules, person_records, retentions, reimage_allowed));
        writer.add((failures.digest_input(), restarts, unfit_hosts, hook_faults, cluster_holds));
        writer.add((blobs, former_blob_endpoints));

        if !audit.is_empty() {
            writer.add(audit.parts());
        }
        if !storing.is_empty() {
            writer.add(storing);
        }
        if !warm_attempts.is_empty() || !ran_in.is_empty() {
            writer.add((warm_attempts, loans, ran_in));
        }
        if let Some(job) = last_job_before_lending {
            writer.add((job, divisions, idle_tasks, eligible_since));
        }
        if self.version() >= since::HOST_HISTORIES {
            writer.add((host_histories, boots, reboots, departed_hosts));
            writer.add((last_backup, backup_schedules));
        }

        let (in_order, by_key, totals) = reply_cache.parts();
        in_order.for_each(|answer| writer.add_row(&answer));
        by_key.for_each(|answer| writer.add_row(&answer));
        writer.add(totals);

        writer.finish()
    }
}

/// The records, each with its own indexes.
impl DigestWriter {
    fn add_account(&mut self, id: AccountId, account: &IndexedAccount) {
        let IndexedAccount {
            record,
            removed_keys,
            credential_history,
            core_quota,
            pools,
            pools_in_order,
            jobs,
            schedules,
            applications,
            tokens,
            users,
            certificates,
            jobs_active,
            queues,
            recent_usage,
            overdue_starts,
            ledger,
            samples,
            // These are derived from the jobs and their tasks.
            queued: _,
            jobs_by_end: _,
            search_index: _,
            run_histories: _,
            jobs_on_nodes: _,
        } = account;

        self.add((id, record, pools, pools_in_order, jobs, jobs_active, schedules, applications));
        self.add((core_quota, removed_keys, tokens, users, certificates));
        self.add((overdue_starts, samples.all()));
        if let Some(history) = credential_history {
            self.add(history);
        }

        for (person, recent) in recent_usage {
            if recent.used() != Default::default() {
                self.add((person, recent.used()));
            }
        }
        if !ledger.is_empty() {
            self.add(ledger);
        }

        for (pool, queue) in queues {
            self.add((pool, &queue.by_age));
            let jobs = queue.people().flat_map(|person| queue.jobs_of(person));
            let mut by_use: Vec<_> =
                jobs.map(|job| (Reverse(job.priority), job.used_slots, job.job)).collect();
            by_use.sort();
            self.add(by_use);
        }
    }

    fn add_host(&mut self, host: &IndexedHost) {
        let IndexedHost {
            record,
            nodes,
            load,
            drain,
            condition,
            survey,
            temporary,
            // This is hashed with the deadlines.
            forgotten_at: _,
        } = host;
        self.add((record, nodes, load, drain, condition, survey, temporary));
    }

    fn add_pool(&mut self, pool: &IndexedPool) {
        let IndexedPool {
            record,
            legacy_rows,
            nodes,
            by_name,
            in_order: nodes_in_order,
            counts,
            leaving,
            scaling,
        } = pool;
        self.add((record, legacy_rows, nodes, by_name, nodes_in_order, counts, leaving, scaling));
    }

    fn add_node(&mut self, node: &IndexedNode) {
        let IndexedNode {
            record,
            held,
            load,
            open_chores,
            subtasks,
            transition,
            system,
            start_packages,
            // This is derived from the pool.
            millicores_per_slot: _,
        } = node;
        self.add((record, held, load, open_chores, subtasks, transition, system, start_packages));
    }

    fn add_job(&mut self, job: &IndexedJob) {
        let IndexedJob {
            record,
            legacy_rows,
            tasks,
            manager,
            ready,
            ready_gangs,
            gangs,
            open_subtasks,
            held,
            dependent,
            superseded,
            dependencies,
            arrays,
            chores,
            open_chores,
            owed_releases,
            times,
            past_times,
            usage,
            live,
            used_slots,
            ready_since,
            // These are derived from the job's record and its tasks.
            owner: _,
            hosts_and_start: _,
            failed: _,
            cancelled: _,
            queued: _,
            // These hints are not stored, so they differ after a load.
            round_robin_number: _,
            longest_run_ms: _,
            longest_success_ms: _,
        } = job;

        tasks.iter().for_each(|named| self.add_row(&named));
        self.add((record, legacy_rows, ready, ready_since, held, live, used_slots));
        self.add((dependencies.digest_input(), times, past_times));
        self.add((manager, chores, open_chores, owed_releases));

        if !arrays.is_empty() {
            self.add(arrays);
        }
        if !dependent.is_empty() || !superseded.tasks.is_empty() {
            self.add((dependent, superseded));
        }
        if !usage.is_nothing() {
            self.add(usage);
        }
        if !gangs.is_empty() {
            self.add((gangs, ready_gangs, open_subtasks));
        }
    }
}
