//! The timeline page: a row for each machine with its running tasks and its reservation, and the
//! jobs that wait.
//!
//! All future times come from the planner's [`Forecast`]. This file copies the rows from the state,
//! and [`draw`] renders them.

mod draw;

use super::PageRequest;
use super::address::{Address, link};
use super::jobs::more;
use super::layout::Page;
use super::waiting::Outlook;
use super::words::{count, counted, natural_key};
use draw::{Bar, Holder, Reserved, Row, SPANS, Scale};
use lote_api::states::MemberState;
use lote_coordinator::api::native::status::host_state;
use lote_core::scheduling::{Forecast, Reservation};
use lote_core::state::{Cluster, HostRecord, TaskPlace};
use lote_types::model::{AccountId, HostKey, JobId, JobKey, PoolId, Resources, Timestamp};
use maud::html;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of machines on a page.
const ROWS_MAX: usize = 25;
/// Number of drawn job blocks after which a page takes no further machine.
const BLOCKS_MAX: usize = 400;

struct Machine {
    name: String,
    hosts: Vec<HostKey>,
    has: Resources,
}

impl Machine {
    fn of(cluster: &Cluster, hosts: &[&HostRecord]) -> Machine {
        let offer = |host: &HostRecord| match cluster.machine_of(host.key) {
            Some((has, _)) => has,
            None => Resources { cores: host.capacity.real_cores(), ..Resources::default() },
        };
        Machine {
            name: hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", "),
            hosts: hosts.iter().map(|host| host.key).collect(),
            has: hosts.iter().fold(Resources::default(), |has, host| has.at_least(&offer(host))),
        }
    }
}

pub async fn page(ask: &PageRequest, address: &Address) -> Option<Page> {
    let engine = &ask.console.api.engine;
    let account = ask.visitor.caller.account;
    let outlook = Outlook::new(ask, (ask.console.api.clock)());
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
    let mut machines = engine.read(|cluster| machines(cluster, account, pool.as_ref()));
    let reserved: BTreeSet<&HostKey> =
        forecast.reservations().iter().flat_map(|reservation| &reservation.hosts).collect();
    let has_pages = machines.len() > ROWS_MAX;
    machines.sort_by_cached_key(|machine| {
        (
            has_pages && !machine.hosts.iter().any(|host| reserved.contains(host)),
            natural_key(&machine.name),
        )
    });

    let from = address.get("after").parse().unwrap_or(0).min(machines.len().saturating_sub(1));
    let mut rows = Vec::new();
    let mut blocks = 0;
    for machine in machines.iter().skip(from).take(ROWS_MAX) {
        let row = engine
            .read(|cluster| Reader { cluster, account, now: outlook.now }.row(machine, forecast));
        blocks += row.running.len();
        rows.push(row);
        if blocks >= BLOCKS_MAX {
            break;
        }
    }

    let to = from + rows.len();
    let scale = Scale::new(outlook.now, address.get("ahead"), &rows);
    let all = machines.iter().fold(Resources::default(), |all, machine| all.plus(&machine.has));
    let head = html! {
        div.head {
            h1 { "Timeline" }
            p.note {
                (counted(machines.len() as u64, "machine")) " · " (counted(all.cores.into(), "core"))
                @if all.gpus > 0 { " · " (counted(all.gpus.into(), "GPU")) }
                @if let Some(pool) = &pool { " in pool " (pool) " · " a href=(link(&["timeline"])) { "All machines" } }
            }
            nav.chips aria-label="How far ahead" {
                @for (ms, name) in SPANS {
                    a href=(address.with(&[("ahead", name)])) aria-current=[(ms == scale.ahead_ms).then_some("true")] { (name) }
                }
            }
        }
    };

    let lanes = html! {
        @if rows.is_empty() { p { "No machines." } } @else { (draw::rows(&rows, scale)) }
        @if rows.len() < machines.len() { p.note { "Machines " (count(from as u64 + 1)) " to " (count(to as u64)) "." } }
        (more(address, (to < machines.len()).then(|| to.to_string())))
    };

    Some(Page::new(
        "Timeline",
        vec![("timeline", head), ("lanes", lanes), ("waiting", outlook.table(job).await)],
    ))
}

/// Lists all machines, or only the machines that carry a node of `pool`.
fn machines(cluster: &Cluster, account: AccountId, pool: Option<&PoolId>) -> Vec<Machine> {
    let pool = pool.map(|id| cluster.pool_by_id(account, id).map(|pool| pool.key));
    let is_wanted = |host: &&HostRecord| {
        pool.is_none_or(|pool| cluster.nodes_on_host(host.key).any(|node| Some(node.pool) == pool))
    };
    let wanted = cluster.hosts_by_machine().filter(|hosts| hosts.iter().any(is_wanted));
    wanted.map(|hosts| Machine::of(cluster, &hosts)).collect()
}

/// Copies the timeline data that a visitor of `account` may see from the state.
struct Reader<'a> {
    cluster: &'a Cluster,
    account: AccountId,
    now: Timestamp,
}

impl Reader<'_> {
    fn row(&self, machine: &Machine, forecast: &Forecast) -> Row {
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

        Row {
            name: machine.name.clone(),
            has: thousandths(&machine.has),
            trouble: states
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

    fn reserved(&self, machine: &Machine, reservation: &Reservation) -> Option<Reserved> {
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
        Some(Reserved { holder: self.holder(reservation.job), bar })
    }

    /// Returns a job's id and user for display. Both are hidden if the job belongs to another
    /// account.
    fn holder(&self, job: JobKey) -> Holder {
        match self.cluster.job(job).filter(|job| job.account == self.account) {
            Some(record) => Holder {
                job: Some(record.id.to_string()),
                owner: self.cluster.owner(job).map(str::to_owned),
            },
            None => Holder { job: None, owner: None },
        }
    }
}

fn thousandths(resources: &Resources) -> [u64; 2] {
    [resources.cores, resources.gpus].map(|whole| u64::from(whole) * 1_000)
}
