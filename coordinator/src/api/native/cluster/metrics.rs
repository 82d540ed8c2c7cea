//! The Prometheus metrics (`docs/reference/troubleshooting.md`).

mod cluster_gauges;

use self::cluster_gauges::HostLabels;
use super::health::{self, ProblemKind};
use super::status::{self, StatusSources};
use crate::api::batch::lookup;
use crate::engine::Engine;
use crate::health::health_exchange::OwnHealth;
use lote_core::state::{Cluster, HostRecord, HostState};
use lote_types::model::NodeState;
use lote_types::protocol::disk_health::DiskState;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Bounds of the request histogram, in seconds: half a millisecond to sixteen seconds.
const REQUEST_SECONDS_BUCKETS: [f64; 8] = [0.000_5, 0.002, 0.008, 0.032, 0.128, 0.512, 2.0, 16.0];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    operation: &'static str,
    status: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProposalLabels {
    result: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StateLabels {
    state: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DiskLabels {
    disk: &'static str,
    state: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProblemLabels {
    kind: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LoadLabels {
    host: u32,
    resource: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AnswerLabels {
    answers: String,
}

/// The Prometheus metrics. One instance per process, shared by the interfaces.
#[derive(Debug)]
pub struct PrometheusMetrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    request_seconds: Histogram,
    proposals: Family<ProposalLabels, Counter>,
    tasks: Family<StateLabels, Gauge>,
    problems: Gauge,
    problems_by_kind: Family<ProblemLabels, Gauge>,
    coordinators: Family<AnswerLabels, Gauge>,
    hosts: Family<StateLabels, Gauge>,
    nodes: Family<StateLabels, Gauge>,
    loads: Family<LoadLabels, Gauge<f64, AtomicU64>>,
    disk_free: Gauge,
    disk_states: Family<DiskLabels, Gauge>,
    worker_disks: Family<HostLabels, Gauge>,
    storage_spare: Gauge,
    unreachable_chunks: Gauge,
    damaged_chunks: Gauge,
    log_entries_behind: Gauge,
}

impl Default for PrometheusMetrics {
    fn default() -> PrometheusMetrics {
        let mut registry = Registry::with_prefix("lote");
        let requests =
            register(&mut registry, "batch_requests", "Batch requests by operation and status");
        let request_seconds = Histogram::new(REQUEST_SECONDS_BUCKETS);
        registry.register(
            "batch_request_seconds",
            "Time to answer a Batch request",
            request_seconds.clone(),
        );

        PrometheusMetrics {
            requests,
            request_seconds,
            proposals: register(
                &mut registry,
                "proposals",
                "Commands proposed for Batch requests, by result",
            ),
            tasks: register(&mut registry, "tasks", "Tasks of all jobs by state"),
            problems: register(
                &mut registry,
                "problems",
                "Problems of the cluster, as `lote status` reports them",
            ),
            problems_by_kind: register(
                &mut registry,
                "problems_by_kind",
                "Problems of the cluster by kind",
            ),
            coordinators: register(
                &mut registry,
                "coordinators",
                "Coordinators by whether they respond",
            ),
            hosts: register(&mut registry, "hosts", "Hosts by state"),
            nodes: register(&mut registry, "nodes", "Nodes of all pools by state"),
            loads: register(
                &mut registry,
                "host_used_ratio",
                "How much of each worker's machine is in use, by worker number and resource",
            ),
            disk_free: register(
                &mut registry,
                "disk_free_bytes",
                "Free space on the disk of this coordinator",
            ),
            disk_states: register(
                &mut registry,
                "disk_state",
                "1 for the current state of each disk of this coordinator",
            ),
            worker_disks: register(
                &mut registry,
                "host_disk_state",
                "1 for the current state of each worker's disk",
            ),
            storage_spare: register(
                &mut registry,
                "storage_spare_bytes",
                "How much more this coordinator can store before it refuses uploads",
            ),
            unreachable_chunks: register(
                &mut registry,
                "unreachable_chunks",
                "Chunks of files of which only silent coordinators may have a copy",
            ),
            damaged_chunks: register(
                &mut registry,
                "damaged_chunks",
                "Chunks that this coordinator has found damaged or unreadable within a day",
            ),
            log_entries_behind: register(
                &mut registry,
                "log_entries_behind",
                "Log entries that the slowest coordinator lacks; only the leader reports this",
            ),
            registry,
        }
    }
}

fn register<M: Metric + Default + Clone>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl PrometheusMetrics {
    /// Records an answered Batch request. `operation` comes from the operation table, which keeps
    /// label cardinality low.
    pub fn answered(&self, operation: &'static str, status: u16, elapsed: Duration) {
        self.requests.get_or_create(&RequestLabels { operation, status }).inc();
        self.request_seconds.observe(elapsed.as_secs_f64());
    }

    /// Records a proposed command and whether it was applied.
    pub fn proposed(&self, applied: bool) {
        let result = if applied { "applied" } else { "refused" };
        self.proposals.get_or_create(&ProposalLabels { result }).inc();
    }

    /// Updates the gauges that describe the cluster.
    pub(in crate::api::native) async fn update_gauges(&self, sources: &StatusSources) {
        let assessment = health::assess(sources, status::StatusViewer::default(), None).await;
        self.unreachable_chunks.set(gauge_value(assessment.unreachable_chunks));
        self.damaged_chunks.set(gauge_value(sources.own.copies().recent_damage()));

        let problems = assessment.problems;
        self.problems.set(gauge_value(problems.len()));
        for kind in ProblemKind::ALL {
            let count = problems.iter().filter(|problem| problem.kind == kind).count();
            self.problems_by_kind
                .get_or_create(&ProblemLabels { kind: kind.label() })
                .set(gauge_value(count));
        }

        set_by_state(&self.hosts, sources.engine.read(hosts_by_state));
        set_by_state(&self.nodes, sources.engine.read(nodes_by_state));
        self.update_loads(&sources.engine);
        self.update_coordinators(sources);
        self.update_disks(&sources.own);
        sources.engine.read(|cluster| self.update_worker_disks(cluster, &sources.own));
    }

    fn update_disks(&self, own: &OwnHealth) {
        let condition = own.condition();
        let faults = own.disk_faults();
        for (disk, fault, is_full) in [
            ("log", faults.log, condition.full.is_some()),
            ("storage", faults.storage, condition.refuses_content),
        ] {
            let current = match fault {
                Some(fault) => fault.state,
                None if is_full => DiskState::Full,
                None => DiskState::Good,
            };
            for state in DiskState::ALL {
                let labels = DiskLabels { disk, state: state.label() };
                self.disk_states.get_or_create(&labels).set(i64::from(state == current));
            }
        }

        if let Some(spare) = own.spare_storage_bytes() {
            self.storage_spare.set(gauge_value(spare));
        }
    }

    fn update_worker_disks(&self, cluster: &Cluster, own: &OwnHealth) {
        let now = crate::clock::monotonic();
        self.worker_disks.clear();
        for host in cluster.present_hosts() {
            let state = match own.worker_disks().get(&host.peer, now) {
                Some(fault) => fault.state,
                None if host.state != HostState::Joined => continue,
                None if cluster.full_since(host).is_some() => DiskState::Full,
                None => DiskState::Good,
            };
            self.worker_disks.get_or_create(&HostLabels::new(host, state.label())).set(1);
        }
    }

    fn update_loads(&self, engine: &Engine) {
        let loads: Vec<_> = engine.read(|cluster| {
            let load = |host: &HostRecord| Some((host.key.0, cluster.machine_load(host.key)?));
            cluster.present_hosts().filter_map(load).collect()
        });

        self.loads.clear();
        for (host, load) in loads {
            let resources = [
                ("cpu", load.cpu_percent.min(100)),
                ("memory", load.memory.percent()),
                ("disk", load.disk.percent()),
            ];
            for (resource, percent) in resources {
                self.loads
                    .get_or_create(&LoadLabels { host, resource })
                    .set(f64::from(percent) / 100.0);
            }
        }
    }

    fn update_coordinators(&self, sources: &StatusSources) {
        let answering = sources.versions.builds().len();
        let total = sources.engine.read(|cluster| cluster.coordinators().count());
        for (answers, count) in [(true, answering), (false, total.saturating_sub(answering))] {
            let labels = AnswerLabels { answers: answers.to_string() };
            self.coordinators.get_or_create(&labels).set(gauge_value(count));
        }

        let last_index = sources.replica.status().last_log.unwrap_or_default();
        let matched =
            sources.replica.members().into_values().filter_map(|member| member.matched).min();
        self.log_entries_behind
            .set(gauge_value(matched.map_or(0, |matched| last_index.saturating_sub(matched))));

        if let Some(free) = sources.replica.disk_free() {
            self.disk_free.set(gauge_value(free));
        }
    }

    pub(in crate::api::native) async fn render(
        &self,
        engine: &Engine,
    ) -> Result<String, std::fmt::Error> {
        let totals = lookup::task_totals(engine).await;
        for (state, total) in ["active", "running", "succeeded", "failed"].into_iter().zip(totals) {
            self.tasks.get_or_create(&StateLabels { state }).set(gauge_value(total));
        }

        let mut output = String::new();
        text::encode_registry(&mut output, &self.registry)?;
        text::encode(
            &mut output,
            &engine.read(|cluster| cluster_gauges::gauges(cluster, crate::clock::wall())),
        )?;
        Ok(output)
    }
}

fn gauge_value(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

fn set_by_state(family: &Family<StateLabels, Gauge>, counts: BTreeMap<&'static str, i64>) {
    // Clear first, so that a state with no hosts or nodes left does not keep its last count.
    family.clear();
    for (state, count) in counts {
        family.get_or_create(&StateLabels { state }).set(count);
    }
}

fn hosts_by_state(cluster: &Cluster) -> BTreeMap<&'static str, i64> {
    let mut hosts = BTreeMap::new();
    for host in cluster.present_hosts() {
        *hosts.entry(status::host_state(cluster, host).as_str()).or_insert(0) += 1;
    }
    hosts
}

fn nodes_by_state(cluster: &Cluster) -> BTreeMap<&'static str, i64> {
    let mut nodes = BTreeMap::new();
    for counts in cluster.all_pools().map(|pool| cluster.node_counts(pool.key)) {
        for state in NodeState::ALL {
            let count = counts.count(true, state) + counts.count(false, state);
            if count > 0 {
                *nodes.entry(state.as_str()).or_insert(0) += i64::from(count);
            }
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `docs/reference/troubleshooting.md` explains every metric, and the dashboard and the alerts
    /// query only metrics that exist.
    #[test]
    fn the_manual_the_dashboard_and_the_alerts_know_the_metrics() {
        const MANUAL: &str = include_str!("../../../../../docs/reference/troubleshooting.md");
        const ASKING: [&str; 2] = [
            include_str!("../../../../../deploy/grafana.json"),
            include_str!("../../../../../deploy/alerts.yml"),
        ];
        let metrics = PrometheusMetrics::default();
        metrics.answered("Job_List", 200, Duration::ZERO);
        metrics.proposed(true);
        // A family without samples is left out of the output, so add one sample to each.
        for family in [&metrics.tasks, &metrics.hosts, &metrics.nodes] {
            drop(family.get_or_create(&StateLabels { state: "idle" }));
        }
        drop(metrics.problems_by_kind.get_or_create(&ProblemLabels { kind: "full_disk" }));
        drop(metrics.coordinators.get_or_create(&AnswerLabels { answers: String::new() }));
        drop(metrics.disk_states.get_or_create(&DiskLabels { disk: "log", state: "good" }));
        drop(metrics.worker_disks.get_or_create(&HostLabels::default()));
        drop(metrics.loads.get_or_create(&LoadLabels { host: 1, resource: "cpu" }));
        let mut text = String::new();
        text::encode(&mut text, &metrics.registry).unwrap();
        text += &cluster_gauges::tests::sample();
        let names: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# HELP ")?.split(' ').next())
            .collect();
        // Queries name a counter with the suffix `_total`.
        let counters =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"));
        let counters: Vec<&str> = counters.collect();
        let shown =
            |name: &str| format!("{name}{}", if counters.contains(&name) { "_total" } else { "" });
        for name in names
            .iter()
            .map(|name| shown(name))
            .chain(ProblemKind::ALL.map(|kind| kind.label().to_owned()))
        {
            assert!(MANUAL.contains(&format!("`{name}`")), "{name}");
        }
        let asked = ASKING
            .iter()
            .flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
        for asked in asked.filter(|word| word.starts_with("lote_")) {
            let base = ["_total", "_bucket"]
                .iter()
                .fold(asked, |name, end| name.strip_suffix(end).unwrap_or(name));
            assert!(names.contains(&base), "{asked}");
        }
    }
}
