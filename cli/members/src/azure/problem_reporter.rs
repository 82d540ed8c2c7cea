//! Reports what programs for Azure rarely check: why a pool lacks working nodes or GPUs, and that
//! tasks have failed. It writes only to standard error, and never changes the exit code.

use anyhow::anyhow;
use lote_api::capacity::inspect_pool_and_node::{FormulaRun, PoolDetails, PoolShortfall};
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_client::batch_types::{BatchPool, WithJson};
use lote_client::common_options::plain_sentence;
use lote_client::{Client, azure_routes};
use lote_jobs::local_time;
use lote_terminal::note;
use lote_types::model::{PoolState, Timestamp};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long an unreachable cluster may delay the exit.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const PROBLEMS_SHOWN_MAX: usize = 1_000;
const JOBS_SHOWN_MAX: usize = 10;
const FORMULA_INTERVAL_MINUTES_MIN: u64 = 5;
/// Azure passes the GPUs unasked. Here other jobs may have reserved them.
const GPU_ADVICE: &str = "unlike on Azure, its containers get GPUs only if they ask for them; add \
                          `--gpus all` to the tasks' containerRunOptions";

pub(super) struct ProblemReporter<'a> {
    client: &'a Client,
    started: Instant,
    /// The pool and the cause of each problem that has been printed.
    shown: BTreeSet<(String, String)>,
}

impl<'a> ProblemReporter<'a> {
    pub fn new(client: &'a Client) -> ProblemReporter<'a> {
        ProblemReporter { client, started: Instant::now(), shown: BTreeSet::new() }
    }

    /// Watches all pools, because a program may reuse an old one. What cannot be fetched is left to
    /// the next poll, and the proxy reports an outage.
    pub async fn watch_pools(&mut self) -> Infallible {
        loop {
            sleep(POLL_INTERVAL).await;
            for pool in self.fetch_pools().await {
                if let Some(details) = self.fetch_details(&pool.id).await {
                    self.show_once(&pool.id, find_problems(&details));
                }
                self.show_once(&pool.id, find_gpu_problem(&pool));
            }
        }
    }

    async fn fetch_details(&self, pool: &str) -> Option<PoolDetails> {
        self.client.ask(routes::INSPECT_POOL.at([pool])).await.ok()
    }

    fn show_once(&mut self, pool: &str, problems: impl IntoIterator<Item = PoolProblem>) {
        for PoolProblem { cause, text } in problems {
            if self.shown.len() < PROBLEMS_SHOWN_MAX && self.shown.insert((pool.to_owned(), cause))
            {
                note!("pool {pool}: {}", plain_sentence(&text));
            }
        }
    }

    async fn fetch_pools(&self) -> Vec<WithJson<BatchPool>> {
        let listed = self.client.ask_list_with_json(azure_routes::LIST_POOLS).await;
        listed.into_iter().flatten().filter(|pool| pool.state != PoolState::Deleting).collect()
    }

    pub async fn report_new_jobs(&mut self) {
        let fetched = timeout(LAST_CHECK_TIMEOUT, self.fetch_new_jobs()).await;
        let mut jobs = match fetched.unwrap_or_else(|_| Err(anyhow!("the cluster does not answer")))
        {
            Ok(jobs) => jobs,
            Err(error) => {
                note!("could not check the program's jobs for failed tasks: {error}");
                return;
            }
        };

        if timeout(LAST_CHECK_TIMEOUT, self.check_pools_of(&jobs)).await.is_err() {
            note!("could not check the pools of the program's jobs: the cluster does not answer");
        }

        jobs.retain(|job| job.failed > 0);
        for JobView { id, failed, .. } in jobs.iter().take(JOBS_SHOWN_MAX) {
            note!("job {id}: {failed} of its tasks failed; `lote job failures {id}` says why");
        }
        if jobs.len() > JOBS_SHOWN_MAX {
            note!("in all, {} jobs have failed tasks; `lote job list` shows them", jobs.len());
        }
    }

    /// A program that only submits its tasks has ended before the first poll.
    async fn check_pools_of(&mut self, jobs: &[JobView]) {
        for pool in self.fetch_pools().await {
            if !jobs.iter().any(|job| job.pool.eq_ignore_ascii_case(&pool.id)) {
                continue;
            }

            if let Some(details) = self.fetch_details(&pool.id).await {
                if has_waiting_tasks(&details) {
                    self.show_once(&pool.id, find_problems(&details));
                    self.show_once(&pool.id, find_untried_formula(&details));
                }
                // Tasks may have run without what a failed start task was to install.
                self.show_once(&pool.id, find_node_problems(&details));
            }
            self.show_once(&pool.id, find_gpu_problem(&pool));
        }
    }

    /// The caller's jobs that were created since the start.
    async fn fetch_new_jobs(&self) -> anyhow::Result<Vec<JobView>> {
        // The cluster's clock may differ from ours. Even an empty list of jobs has its time.
        let no_jobs = QueueFilter { numbers: vec![0], ..QueueFilter::default() };
        let now_ms = self.client.jobs(no_jobs.with(TaskDetail::Counts)).await?.now;
        let since = now_ms.saturating_sub(self.started.elapsed().as_millis().try_into()?);

        let person = self.client.person();
        let users = person.iter().cloned().collect();
        let filter = QueueFilter { users, since, ..QueueFilter::default() };

        let jobs = self.client.jobs(filter.with(TaskDetail::Counts)).await?.into_jobs();
        Ok(jobs.filter(|job| job.owner == person && job.created >= since).collect())
    }
}

struct PoolProblem {
    /// The text without the name of a node, so that nodes that fail in the same way share a line.
    cause: String,
    text: String,
}

fn find_gpu_problem(pool: &WithJson<BatchPool>) -> Option<PoolProblem> {
    let has_gpu_size = pool.vm_size.to_ascii_lowercase().starts_with("standard_n");
    let containers = &pool.json["virtualMachineConfiguration"]["containerConfiguration"];
    (has_gpu_size && containers.is_object())
        .then(|| PoolProblem { cause: GPU_ADVICE.to_owned(), text: GPU_ADVICE.to_owned() })
}

fn find_problems(pool: &PoolDetails) -> Vec<PoolProblem> {
    let mut reasons: Vec<String> = match pool.shortfall() {
        Some(
            PoolShortfall::NoImage(reason) | PoolShortfall::Growing { reason: Some(reason), .. },
        ) => {
            vec![reason.to_owned()]
        }
        Some(PoolShortfall::ResizeFailed { errors, advice }) => {
            errors.iter().cloned().chain(advice.map(str::to_owned)).collect()
        }
        Some(PoolShortfall::Growing { reason: None, .. }) | None => Vec::new(),
    };
    if let Some(error) = pool.scaled_by_formula.as_ref().and_then(|run| run.error.as_ref()) {
        reasons.push(format!("its autoscale formula failed: {error}"));
    }
    reasons.extend(pool.share_warning().map(str::to_owned));
    reasons.extend(find_missing_shares(pool));
    reasons.extend(pool.nodes.iter().filter_map(|node| node.delay.clone()));

    let of_pool = reasons.into_iter().map(|text| PoolProblem { cause: text.clone(), text });
    of_pool.chain(find_formula_wait(pool)).chain(find_node_problems(pool)).collect()
}

fn find_node_problems(pool: &PoolDetails) -> impl Iterator<Item = PoolProblem> {
    pool.nodes.iter().filter_map(|node| {
        let failure = node.failure.as_ref()?;
        let text = format!("{}: {failure}", node.node);
        Some(PoolProblem { cause: failure.replace(&node.node, ""), text })
    })
}

fn has_waiting_tasks(pool: &PoolDetails) -> bool {
    pool.tasks_ready.is_some_and(|count| count > 0)
}

/// A node checks its shares only when it starts, which a formula may put off for many minutes. The
/// cluster does not know the workers' mounts, but this machine is usually the only worker.
fn find_missing_shares(pool: &PoolDetails) -> Vec<String> {
    let has_node_checked = pool.nodes.iter().any(|node| node.takes_tasks || node.failure.is_some());
    if has_node_checked || !has_waiting_tasks(pool) {
        return Vec::new();
    }

    let reasons = pool.shares.iter().filter_map(|share| lote_worker::check_mounted(share).err());
    reasons
        .map(|reason| {
            format!("its nodes can start only on a machine with its shares, and {reason}")
        })
        .collect()
}

/// The formula of a pool whose tasks wait until that formula asks for a node.
fn awaited_formula(pool: &PoolDetails) -> Option<&FormulaRun> {
    let is_waiting = pool.target == 0 && pool.nodes.is_empty() && has_waiting_tasks(pool);
    pool.scaled_by_formula.as_ref().filter(|_| is_waiting)
}

/// For a program that has ended within the few seconds before a formula first runs.
fn find_untried_formula(pool: &PoolDetails) -> Option<PoolProblem> {
    const TEXT: &str = "it has no nodes, and its autoscale formula is about to run for the first \
                        time; if that gives none, its tasks wait for the next run, which is 15 \
                        minutes later by default";

    let is_untried = awaited_formula(pool)?.last_run.is_none();
    is_untried.then(|| PoolProblem { cause: TEXT.to_owned(), text: TEXT.to_owned() })
}

fn find_formula_wait(pool: &PoolDetails) -> Option<PoolProblem> {
    const CAUSE: &str = "its tasks are waiting, because it has no nodes";

    let formula = awaited_formula(pool)?;
    let last_run = Timestamp::parse(formula.last_run.as_ref()?)?;
    let next_run = Timestamp::parse(formula.next_run.as_ref()?)?;

    let mut text = format!(
        "{CAUSE}, and its autoscale formula does not run again until {}, as on Azure; for a \
         shorter wait, make the formula keep one node",
        local_time::format_local(next_run)
    );
    if next_run.since_ms(last_run) / 60_000 > FORMULA_INTERVAL_MINUTES_MIN {
        text += &format!(
            ", or lower autoScaleEvaluationInterval to as little as \
             {FORMULA_INTERVAL_MINUTES_MIN} minutes"
        );
    }
    Some(PoolProblem { cause: CAUSE.to_owned(), text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_interval_is_advised_only_if_azure_allows_one() {
        for (minutes, is_advised) in [(5, false), (15, true)] {
            let formula = FormulaRun {
                last_run: Some(Timestamp(0).to_string()),
                next_run: Some(Timestamp(minutes * 60_000).to_string()),
                ..FormulaRun::default()
            };
            let pool = PoolDetails {
                scaled_by_formula: Some(formula),
                tasks_ready: Some(1),
                ..PoolDetails::default()
            };

            let text = find_formula_wait(&pool).unwrap().text;
            assert_eq!(text.contains("autoScaleEvaluationInterval"), is_advised, "{text}");
        }
    }
}
