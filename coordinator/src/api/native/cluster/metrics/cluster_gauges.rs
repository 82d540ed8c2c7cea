//! The gauges about machines, the queue, results and backups. Each scrape computes them again, so
//! no series outlives its subject.

use super::{gauge_value, register};
use crate::api::native::cluster::status::host_state;
use lote_core::state::{Cluster, HostRecord, HostState};
use lote_types::model::{GpuProblem, Timestamp};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct HostLabels {
    host: u32,
    name: String,
    state: &'static str,
}

impl HostLabels {
    pub fn new(host: &HostRecord, state: &'static str) -> HostLabels {
        // A worker chooses its name, which must not break the format.
        let name = host.name.replace(
            |character: char| character.is_control() || matches!(character, '"' | '\\'),
            "_",
        );
        HostLabels { host: host.key.0, name, state }
    }
}

pub(super) fn gauges(cluster: &Cluster, now: Timestamp) -> Registry {
    let mut registry = Registry::with_prefix("lote");
    add_hosts(&mut registry, cluster);
    add_gpus(&mut registry, cluster);
    add_queue(&mut registry, cluster, now);

    // Count the jobs that `lote job list` marks. A marker alone may be left from an upload that
    // an outage interrupted.
    let undelivered = cluster
        .accounts()
        .flat_map(|(account, _)| cluster.jobs_with_waiting_results(account))
        .filter(|job| cluster.results_delay(job.key, None, now).is_some());
    add_gauge(
        &mut registry,
        "jobs_with_undelivered_results",
        "Jobs whose results have not reached their folder",
        undelivered.count(),
    );

    if let Some(backup_time) = cluster.last_backup() {
        add_gauge(
            &mut registry,
            "backup_age_seconds",
            "Time since the last complete backup",
            now.since_ms(backup_time) / 1_000,
        );
    }

    registry
}

fn add_gauge(registry: &mut Registry, name: &str, help: &str, value: impl TryInto<i64>) {
    register::<Gauge>(registry, name, help).set(gauge_value(value));
}

fn add_hosts(registry: &mut Registry, cluster: &Cluster) {
    let hosts: Family<HostLabels, Gauge> =
        register(registry, "host_info", "The name and state of each worker");
    for host in cluster.present_hosts() {
        hosts.get_or_create(&HostLabels::new(host, host_state(cluster, host).as_str())).set(1);
    }
}

fn add_gpus(registry: &mut Registry, cluster: &Cluster) {
    let gpus: Family<HostLabels, Gauge> =
        register(registry, "host_gpus", "The GPUs of each machine by state");
    let takes_tasks =
        |host: &HostRecord| host.state == HostState::Joined && !cluster.is_draining(host.key);

    // Workers on one machine offer the same GPUs, so only one of them counts.
    for workers in cluster.hosts_by_machine() {
        let sized = workers.iter().filter_map(|host| Some((*host, cluster.machine_of(host.key)?)));
        let largest = sized.rev().max_by_key(|(host, (total, _))| (total.gpus, takes_tasks(host)));
        let Some((host, (total, free))) = largest else { continue };

        let faults = cluster
            .host_condition(host.key)
            .into_iter()
            .flat_map(|condition| &condition.gpu_troubles);
        let lost = gauge_value(faults.filter(|(_, fault)| *fault == GpuProblem::Lost).count());
        if total.gpus == 0 && lost == 0 {
            continue;
        }

        let available = if takes_tasks(host) { free.gpus } else { 0 };
        let counts = [
            ("allocated", total.minus(&free).gpus.into()),
            ("free", available.into()),
            ("unavailable", (free.gpus - available).into()),
            ("lost", lost),
        ];
        for (state, count) in counts {
            gpus.get_or_create(&HostLabels::new(host, state)).set(count);
        }
    }
}

fn add_queue(registry: &mut Registry, cluster: &Cluster, now: Timestamp) {
    let pools = cluster.all_pools().filter_map(|pool| cluster.pool_ready(pool.key));
    let waits_s: Vec<u64> = pools
        .flat_map(|pool| {
            pool.jobs_by_age().map(move |ready| now.since_ms(pool.waiting_since(ready.job)) / 1_000)
        })
        .collect();

    let longest_s = waits_s.iter().copied().max().unwrap_or(0);
    let mean_s = waits_s.iter().sum::<u64>().checked_div(waits_s.len() as u64).unwrap_or(0);
    add_gauge(
        registry,
        "waiting_jobs",
        "Jobs with a task that waits only for room or a limit",
        waits_s.len(),
    );
    add_gauge(
        registry,
        "longest_wait_seconds",
        "The longest time that a waiting job has waited",
        longest_s,
    );
    add_gauge(
        registry,
        "mean_wait_seconds",
        "The mean time that the waiting jobs have waited",
        mean_s,
    );
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use lote_core::state::Action;
    use lote_core::state::testing::World;
    use lote_types::model::Resources;

    /// The gauges of a cluster that has a sample of each.
    pub fn sample() -> String {
        let mut w = World::new();
        w.pool("p", 1, 1);
        w.host("g\"1", 4);
        w.machine("g\"1", Resources { cores: 4, memory_mib: 1_024, gpus: 2 });
        w.ok(Action::BackupTaken);
        for job in ["early", "late"] {
            w.job(job, "p");
            w.task(job, "t");
            w.pass_ms(30_000);
        }

        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &gauges(&w.cluster, w.now)).unwrap();
        text
    }

    #[test]
    fn gauges_have_names_and_ages() {
        let text = sample();
        for line in [
            r#"lote_host_gpus{host="2",name="g_1",state="free"} 2"#,
            "lote_waiting_jobs 2",
            "lote_longest_wait_seconds 60",
            "lote_mean_wait_seconds 45",
            "lote_backup_age_seconds 60",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
