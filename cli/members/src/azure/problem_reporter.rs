//! Reports what programs for Azure rarely check: why a pool lacks working nodes, and that tasks
//! have failed. It writes only to standard error, and never changes the exit code.

use anyhow::anyhow;
use lote_api::inspect_pool_and_node::{PoolDetails, PoolShortfall};
use lote_api::job_filter::{QueueFilter, TaskDetail};
use lote_api::job_views::JobView;
use lote_client::batch_types::BatchPool;
use lote_client::common_options::plain_sentence;
use lote_client::{Client, encode_segment};
use lote_terminal::note;
use lote_types::model::PoolState;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long an unreachable cluster may delay the exit.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const PROBLEMS_SHOWN_MAX: usize = 1_000;
const JOBS_SHOWN_MAX: usize = 10;

pub(super) struct ProblemReporter<'a> {
    client: &'a Client,
    started: Instant,
}

impl<'a> ProblemReporter<'a> {
    pub fn new(client: &'a Client) -> ProblemReporter<'a> {
        ProblemReporter { client, started: Instant::now() }
    }

    /// Prints each problem once. It watches all pools, because a program may reuse an old one.
    pub async fn watch_pools(&self) -> Infallible {
        let mut shown = BTreeSet::new();
        loop {
            sleep(POLL_INTERVAL).await;
            for pool in self.fetch_pools().await {
                for PoolProblem { cause, text } in find_problems(&pool) {
                    if shown.len() < PROBLEMS_SHOWN_MAX && shown.insert((pool.pool.clone(), cause))
                    {
                        note!("pool {}: {}", pool.pool, plain_sentence(&text));
                    }
                }
            }
        }
    }

    /// Omits what cannot be fetched. The next poll tries again, and the proxy reports an outage.
    async fn fetch_pools(&self) -> Vec<PoolDetails> {
        let listed = self.client.fetch_list::<BatchPool>("/pools", usize::MAX).await;

        let mut pools = Vec::new();
        for pool in listed.iter().flatten().filter(|pool| pool.state != PoolState::Deleting) {
            let path = format!("/lote/inspect/pools/{}", encode_segment(&pool.id));
            pools.extend(self.client.fetch::<PoolDetails>(&path).await.ok());
        }
        pools
    }

    pub async fn report_failed_jobs(&self) {
        let fetched = timeout(LAST_CHECK_TIMEOUT, self.fetch_failed_jobs()).await;
        let jobs = match fetched.unwrap_or_else(|_| Err(anyhow!("the cluster does not answer"))) {
            Ok(jobs) => jobs,
            Err(error) => {
                note!("could not check the program's jobs for failed tasks: {error}");
                return;
            }
        };

        for JobView { id, failed, .. } in jobs.iter().take(JOBS_SHOWN_MAX) {
            note!("job {id}: {failed} of its tasks failed; `lote job failures {id}` says why");
        }
        if jobs.len() > JOBS_SHOWN_MAX {
            note!("in all, {} jobs have failed tasks; `lote job list` shows them", jobs.len());
        }
    }

    /// The caller's jobs that were created since the start, and have failed tasks.
    async fn fetch_failed_jobs(&self) -> anyhow::Result<Vec<JobView>> {
        // The cluster's clock may differ from ours. Even an empty list of jobs has its time.
        let no_jobs = QueueFilter { numbers: vec![0], ..QueueFilter::default() };
        let now_ms = self.client.jobs(no_jobs.with(TaskDetail::Counts)).await?.now;
        let since = now_ms.saturating_sub(self.started.elapsed().as_millis().try_into()?);

        let person = self.client.person();
        let users = person.iter().cloned().collect();
        let filter = QueueFilter { users, since, ..QueueFilter::default() };

        let jobs = self.client.jobs(filter.with(TaskDetail::Counts)).await?.into_jobs();
        let new_jobs = jobs.filter(|job| job.owner == person && job.created >= since);
        Ok(new_jobs.filter(|job| job.failed > 0).collect())
    }
}

struct PoolProblem {
    /// The text without the name of a node, so that nodes that fail in the same way share a line.
    cause: String,
    text: String,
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

    let of_pool = reasons.into_iter().map(|text| PoolProblem { cause: text.clone(), text });
    let of_nodes = pool.nodes.iter().filter_map(|node| {
        let failure = node.failure.as_ref()?;
        let text = format!("{}: {failure}", node.node);
        Some(PoolProblem { cause: failure.replace(&node.node, ""), text })
    });
    of_pool.chain(of_nodes).collect()
}
