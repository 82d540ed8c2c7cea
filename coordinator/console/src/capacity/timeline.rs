//! The timeline page: a row for each machine with its running tasks and its reservation, and the
//! jobs that wait.
//!
//! All future times come from the planner's [`Forecast`]. This file copies the rows from the state,
//! and [`draw`] renders them.

mod draw;

use crate::PageRequest;
use crate::format::{count, counted, natural_key};
use crate::job_status::jobs::pagination_links;
use crate::job_status::wait_reasons::PageForecast;
use crate::layout::HtmlPage;
use crate::page_url::{PageUrl, link};
use draw::{Bar, BarHolder, ReservationBar, SPANS, Scale, TimelineRow};
use lote_api::states::MemberState;
use lote_coordinator::api::batch::BatchCaller;
use lote_coordinator::api::native::cluster::status::host_state;
use lote_coordinator::api::native::job_status::job_names;
use lote_core::scheduling::{Forecast, TaskReservation};
use lote_core::state::{Cluster, HostRecord, TaskPlace};
use lote_types::model::{AccountId, HostKey, JobId, JobKey, PoolId, Resources, Timestamp};
use maud::html;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of machines on a page.
const ROWS_MAX: usize = 25;
/// Number of drawn job blocks after which a page takes no further machine.
const BLOCKS_MAX: usize = 400;

struct TimelineMachine {
    name: String,
    hosts: Vec<HostKey>,
    resources: Resources,
}

impl TimelineMachine {
    fn from_hosts(cluster: &Cluster, hosts: &[&HostRecord]) -> TimelineMachine {
        let offer = |host: &HostRecord| match cluster.machine_of(host.key) {
            Some((resources, _)) => resources,
            None => Resources { cores: host.capacity.real_cores(), ..Resources::default() },
        };
        TimelineMachine {
            name: hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", "),
            hosts: hosts.iter().map(|host| host.key).collect(),
            resources: hosts
                .iter()
                .fold(Resources::default(), |resources, host| resources.at_least(&offer(host))),
        }
    }
}

pub async fn page(request: &PageRequest, address: &PageUrl) -> Option<HtmlPage> {
    let engine = &request.console.api.engine;
    let account = request.visitor.caller.account;
    let outlook = PageForecast::new(request, (request.console.api.clock)());
    let (job, pool) = match address.get("job") {
        "" => None,
        id => Some(engine.read(|cluster| {
            cluster
                .job_by_id(account, &JobId::new(id).ok()?)
                .map(|job| (job.key, job.spec.pool.clone()))
        })?),
    }
    .unzip();

    let forecast = engine.read(|cluster| outlook.forecast(cluster));
    let mut machines = engine.read(|cluster| list_machines(cluster, account, pool.as_ref()));
    let reserved: BTreeSet<&HostKey> =
        forecast.reservations().iter().flat_map(|reservation| &reservation.hosts).collect();
    let is_paginated = machines.len() > ROWS_MAX;
    machines.sort_by_cached_key(|machine| {
        (
            is_paginated && !machine.hosts.iter().any(|host| reserved.contains(host)),
            natural_key(&machine.name),
        )
    });

    let from = address.get("after").parse().unwrap_or(0).min(machines.len().saturating_sub(1));
    let mut rows = Vec::new();
    let mut blocks = 0;
    for machine in machines.iter().skip(from).take(ROWS_MAX) {
        let row = engine.read(|cluster| {
            TimelineReader { cluster, caller: &request.visitor.caller, now: outlook.now }
                .row(machine, forecast)
        });
        blocks += row.running.len();
        rows.push(row);
        if blocks >= BLOCKS_MAX {
            break;
        }
    }

    let to = from + rows.len();
    let scale = Scale::new(outlook.now, address.get("ahead"), &rows);
    let total =
        machines.iter().fold(Resources::default(), |total, machine| total.plus(&machine.resources));
    let head = html! {
        div.head {
            h1 { "Timeline" }
            p.note {
                (counted(machines.len() as u64, "machine")) " · "
                (counted(total.cores.into(), "core"))
                @if total.gpus > 0 { " · " (counted(total.gpus.into(), "GPU")) }
                @if let Some(pool) = &pool {
                    " in pool " (pool) " · " a href=(link(&["timeline"])) { "All machines" }
                }
            }
            nav.chips aria-label="How far ahead" {
                @for (ms, name) in SPANS {
                    a href=(address.with(&[("ahead", name)]))
                        aria-current=[(ms == scale.ahead_ms).then_some("true")]
                    {
                        (name)
                    }
                }
            }
        }
    };

    let lanes = html! {
        @if rows.is_empty() { p { "No machines." } } @else { (draw::rows(&rows, scale)) }
        @if rows.len() < machines.len() {
            p.note { "Machines " (count(from as u64 + 1)) " to " (count(to as u64)) "." }
        }
        (pagination_links(address, (to < machines.len()).then(|| to.to_string())))
    };

    Some(HtmlPage::new(
        "Timeline",
        vec![("timeline", head), ("lanes", lanes), ("waiting", outlook.table(job).await)],
    ))
}

/// Lists all machines, or only the machines that carry a node of `pool`.
fn list_machines(
    cluster: &Cluster,
    account: AccountId,
    pool: Option<&PoolId>,
) -> Vec<TimelineMachine> {
    let pool = pool.map(|id| cluster.pool_by_id(account, id).map(|pool| pool.key));
    let is_match = |host: &&HostRecord| {
        pool.is_none_or(|pool| cluster.nodes_on_host(host.key).any(|node| Some(node.pool) == pool))
    };
    let matching = cluster.hosts_by_machine().filter(|hosts| hosts.iter().any(is_match));
    matching.map(|hosts| TimelineMachine::from_hosts(cluster, &hosts)).collect()
}

/// Copies the timeline data that `caller` may see from the state.
struct TimelineReader<'a> {
    cluster: &'a Cluster,
    caller: &'a BatchCaller,
    now: Timestamp,
}

impl TimelineReader<'_> {
    fn row(&self, machine: &TimelineMachine, forecast: &Forecast) -> TimelineRow {
        let cluster = self.cluster;
        let now = self.now;
        let mut by_job: BTreeMap<JobKey, Vec<Bar>> = BTreeMap::new();
        for (task, work) in machine.hosts.iter().flat_map(|host| cluster.occupants(*host)) {
            // Skip prefetched tasks: they hold no resources until they start.
            if matches!(task.place, TaskPlace::Assigned { .. }) {
                continue;
            }

            let from = task.running_since().unwrap_or(now);
            let (until, is_estimate) = if task.is_leaving_node() {
                (now, false)
            } else {
                Forecast::end_of(cluster, task, from, now)
            };
            let amounts = [work.amount.millicores, work.amount.gpus * 1_000];
            by_job.entry(task.job).or_default().push(Bar { from, until, is_estimate, amounts });
        }

        let states =
            machine.hosts.iter().filter_map(|host| Some(host_state(cluster, cluster.host(*host)?)));
        let states: Vec<MemberState> = states.collect();
        let mut drains = machine.hosts.iter().filter_map(|host| cluster.planned_drain(*host));

        TimelineRow {
            name: machine.name.clone(),
            capacity: thousandths(&machine.resources),
            inactive_state: states
                .first()
                .filter(|_| !states.contains(&MemberState::Joined))
                .map(|state| state.as_str()),
            drains_at: drains.find(|drain| !drain.has_begun).map(|drain| drain.at),
            running: by_job.into_iter().map(|(job, bars)| (self.holder(job), bars)).collect(),
            reserved: forecast
                .reservations()
                .iter()
                .find_map(|reservation| self.reserved(machine, reservation)),
        }
    }

    fn reserved(
        &self,
        machine: &TimelineMachine,
        reservation: &TaskReservation,
    ) -> Option<ReservationBar> {
        let (_, claim) = reservation
            .hosts
            .iter()
            .zip(&reservation.claims)
            .find(|(host, _)| machine.hosts.contains(host))?;
        let task = self.cluster.task(reservation.task)?;

        let bar = reservation.start.map(|from| {
            let (until, is_estimate) = Forecast::end_of(self.cluster, task, from, self.now);
            Bar {
                from,
                until,
                is_estimate: is_estimate || reservation.is_estimate,
                amounts: thousandths(claim),
            }
        });
        Some(ReservationBar { holder: self.holder(reservation.job), bar })
    }

    /// Returns a job and its user for display. Both are hidden if the job belongs to another
    /// account.
    fn holder(&self, job: JobKey) -> BarHolder {
        match self.cluster.job(job).filter(|job| job.account == self.caller.account) {
            Some(record) => BarHolder {
                job: Some((
                    record.id.to_string(),
                    job_names::label(self.cluster, self.caller, record),
                )),
                owner: self.cluster.owner(job).map(str::to_owned),
            },
            None => BarHolder { job: None, owner: None },
        }
    }
}

fn thousandths(resources: &Resources) -> [u64; 2] {
    [resources.cores, resources.gpus].map(|whole| u64::from(whole) * 1_000)
}
