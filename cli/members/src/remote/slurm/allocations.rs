//! Manages a remote's allocations from the connection process: it sends the calls that the scaling
//! rule decides on to the gateway, and describes the outcome to the coordinator.

use super::listing::{JobState, ListedJob};
use super::requests::{AllocationRequest, SlurmAction, SlurmReply, SlurmRequest};
use super::scaling::{Call, Scaler};
use super::{SlurmSettings, sbatch_options};
use crate::remote::control::Requester;
use crate::remote::gateway_client::GatewayClient;
use anyhow::{Context, anyhow, bail};
use lote_api::cluster::remotes::{RemoteReport, ReportAnswer, SlurmReport};
use lote_shared::clock;
use lote_types::model::RemoteName;
use std::time::Duration;

/// How long cancelled allocations may take to end. Most sites kill a job after 30 s.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(180);
/// The waits between two listings of cancelled allocations double up to this.
const CANCEL_POLL_INTERVAL_MAX: Duration = Duration::from_secs(4);

/// The allocations of one remote. It outlives the connections to the gateway.
pub struct Allocations {
    settings: SlurmSettings,
    job_name: String,
    request: AllocationRequest,
    scaler: Scaler,
    /// The time limit of the options, or else the one that Slurm gave the latest allocation.
    time_limit_seconds: Option<u64>,
    /// The error of the last `squeue` or `scancel`, if it failed.
    slurm_error: Option<String>,
}

/// The name of all of a remote's jobs in Slurm.
pub fn job_name(remote: &RemoteName, cluster_id: &str) -> String {
    format!("lote-{remote}-{cluster_id}")
}

impl Allocations {
    /// `worker_options` are added to the command line of each worker.
    pub fn new(
        settings: SlurmSettings,
        cluster_id: &str,
        remote: &RemoteName,
        mut worker_options: Vec<String>,
    ) -> Allocations {
        worker_options.push(format!("--idle-seconds={}", settings.idle_seconds));
        let sbatch_options = settings.sbatch_options.clone();

        Allocations {
            job_name: job_name(remote, cluster_id),
            time_limit_seconds: sbatch_options::time_limit_seconds(&sbatch_options),
            request: AllocationRequest { sbatch_options, worker_options },
            scaler: Scaler::new(settings.max_workers, clock::monotonic()),
            slurm_error: None,
            settings,
        }
    }

    /// Checks that Slurm answers and accepts the options. Cancels the requests with earlier
    /// options, which may never start, and would keep new ones from being made.
    pub async fn adopt_options(
        &self,
        gateway: &GatewayClient,
        user: &Requester,
    ) -> anyhow::Result<()> {
        let live = self.list(gateway, Vec::new()).await.context("Slurm cannot be used")?;

        // A site that limits the jobs of a user may refuse another just because these exist.
        if live.is_empty() {
            let test = SlurmAction::Test(self.request.clone());
            self.carry_out(gateway, test).await.context("sbatch rejected the options")?;
        }

        if live.iter().any(|job| matches!(job.state, JobState::Pending { .. })) {
            self.carry_out(gateway, SlurmAction::CancelPending)
                .await
                .context("could not cancel the pending allocations with the earlier options")?;
            user.tell("The pending allocations with the earlier options were cancelled.");
        }
        Ok(())
    }

    /// Tells the user the most that the remote can spend.
    pub fn spending_limit(&self) -> String {
        self.settings.spending_limit()
    }

    pub fn on_connected(&mut self) {
        self.scaler.on_connected(clock::monotonic());
    }

    /// Makes the call to Slurm that is due, if any. It is safe to drop the future.
    pub async fn step(&mut self, gateway: &GatewayClient, answer: &ReportAnswer) {
        // The wall clock also counts the time in which a laptop sleeps.
        if clock::wall() >= self.settings.requests_until() {
            self.scaler.on_expired();
        }
        self.scaler.on_answer(clock::monotonic(), answer);

        match self.scaler.next_call(clock::monotonic()) {
            Some(Call::List) => self.update_from_listing(gateway).await,
            Some(Call::Submit) => self.submit(gateway).await,
            Some(Call::CancelPending) => self.cancel_pending(gateway).await,
            None => {}
        }
    }

    async fn update_from_listing(&mut self, gateway: &GatewayClient) {
        let jobs = match self.list(gateway, self.scaler.ids()).await {
            Ok(jobs) => jobs,
            Err(error) => {
                self.slurm_error = Some(format!("could not list the Slurm allocations: {error:#}"));
                return;
            }
        };
        self.slurm_error = None;

        let requested_limit = sbatch_options::time_limit_seconds(&self.request.sbatch_options);
        let latest = jobs.iter().filter(|job| job.is_live()).max_by_key(|job| numeric_id(job));
        if let (None, Some(latest)) = (requested_limit, latest) {
            self.time_limit_seconds = latest.time_limit_seconds;
        }

        self.scaler.on_listed(clock::monotonic(), &jobs);
    }

    async fn submit(&mut self, gateway: &GatewayClient) {
        let reply = self.send(gateway, SlurmAction::Submit(self.request.clone())).await;
        let now = clock::monotonic();

        match reply {
            Ok(SlurmReply::Submitted { id }) => self.scaler.on_submitted(now, &id),
            Ok(SlurmReply::Failed { last_lines }) => self.scaler.on_refused(now, last_lines),
            // The answer was lost. The next listing shows whether Slurm has the allocation.
            Ok(_) | Err(_) => {}
        }
    }

    async fn cancel_pending(&mut self, gateway: &GatewayClient) {
        match self.carry_out(gateway, SlurmAction::CancelPending).await {
            Ok(()) => self.scaler.on_cancelled(clock::monotonic()),
            Err(error) => {
                let error = format!("could not cancel the pending Slurm allocations: {error:#}");
                self.slurm_error = Some(error);
            }
        }
    }

    pub fn ended(&self) -> Vec<String> {
        self.scaler.ended_allocations()
    }

    /// Adds the allocations, failures and warnings to a report.
    pub fn describe(&self, report: &mut RemoteReport) {
        report.slurm = Some(SlurmReport {
            allocations: self.scaler.allocations(),
            time_limit_seconds: self.time_limit_seconds,
            max_workers: self.settings.max_workers,
            requests_until: Some(self.settings.requests_until().to_string()),
        });
        report.failures = self.scaler.failures().to_vec();
        report.pause = self.scaler.pause(clock::monotonic());
        report.warnings.extend(self.slurm_error.iter().chain(self.scaler.worker_errors()).cloned());
    }

    /// Cancels all allocations, and waits until they have ended. Their workers use that time to
    /// send their results, so the connection must stay open.
    pub async fn cancel_all(&self, gateway: &GatewayClient) -> anyhow::Result<()> {
        let with_advice = |error: anyhow::Error| {
            anyhow!(
                "could not confirm that the allocations were cancelled: {error:#}; cancel them \
                 with `scancel --name {}` on the cluster, because they may still be running",
                self.job_name
            )
        };

        let deadline = clock::monotonic() + CANCEL_TIMEOUT;
        let mut interval = Duration::from_secs(1);
        loop {
            // This is repeated because an `sbatch` may still have been under way the first time.
            self.carry_out(gateway, SlurmAction::CancelAll).await.map_err(with_advice)?;
            if self.list(gateway, Vec::new()).await.map_err(with_advice)?.is_empty() {
                return Ok(());
            }

            if clock::monotonic() >= deadline {
                bail!(
                    "the allocations were cancelled, but have not ended within {} s; `squeue \
                     --name {}` on the cluster shows them",
                    CANCEL_TIMEOUT.as_secs(),
                    self.job_name
                );
            }

            tokio::time::sleep(interval).await;
            interval = (interval * 2).min(CANCEL_POLL_INTERVAL_MAX);
        }
    }

    async fn list(
        &self,
        gateway: &GatewayClient,
        watched: Vec<String>,
    ) -> anyhow::Result<Vec<ListedJob>> {
        match self.send(gateway, SlurmAction::List { watched }).await? {
            SlurmReply::Listed(jobs) => Ok(jobs),
            other => Err(reply_error(other)),
        }
    }

    async fn carry_out(&self, gateway: &GatewayClient, action: SlurmAction) -> anyhow::Result<()> {
        match self.send(gateway, action).await? {
            SlurmReply::Done => Ok(()),
            other => Err(reply_error(other)),
        }
    }

    async fn send(
        &self,
        gateway: &GatewayClient,
        action: SlurmAction,
    ) -> anyhow::Result<SlurmReply> {
        gateway.slurm(SlurmRequest { job_name: self.job_name.clone(), action }).await
    }
}

fn reply_error(reply: SlurmReply) -> anyhow::Error {
    match reply {
        SlurmReply::Failed { last_lines } => anyhow!(last_lines.join("; ")),
        other => {
            anyhow!("internal error: unexpected reply from Lote's process on the remote: {other:?}")
        }
    }
}

fn numeric_id(job: &ListedJob) -> Option<u64> {
    job.id.parse().ok()
}
