//! The two ways in which a remote gets its workers, behind one interface.

use super::control::Requester;
use super::gateway_client::GatewayClient;
use super::host_worker::HostWorker;
use super::options::RemoteOptions;
use super::reporter::Reporter;
use super::slurm::Allocations;
use lote_api::cluster::remotes::{RemoteReport, ReportAnswer};
use lote_types::model::RemoteName;

/// Lives across reconnections, and is replaced by each `lote remote add`.
pub enum Workers {
    Host(Box<HostWorker>),
    Slurm(Box<Allocations>),
}

impl Workers {
    pub fn new(name: &RemoteName, options: &RemoteOptions, cluster_id: &str) -> Workers {
        let worker_options = options.worker_options(name);
        match options.slurm.clone() {
            None => Workers::Host(Box::new(HostWorker::new(name.clone(), worker_options))),
            Some(settings) => {
                let allocations = Allocations::new(settings, cluster_id, name, worker_options);
                Workers::Slurm(Box::new(allocations))
            }
        }
    }

    /// Finds out whether the remote can work, while its user is still there to read the reason.
    pub async fn check(
        &mut self,
        gateway: &GatewayClient,
        reporter: &Reporter,
        user: &Requester,
        has_new_sbatch_options: bool,
    ) -> anyhow::Result<()> {
        match self {
            Workers::Host(worker) => worker.start_and_wait(gateway, reporter).await?,
            Workers::Slurm(allocations) => {
                // Running workers need their connection back even while Slurm's controller is down.
                if has_new_sbatch_options {
                    allocations.adopt_options(gateway, user).await?;
                }
                user.tell(allocations.spending_limit());
            }
        }
        Ok(())
    }

    pub fn on_connected(&mut self) {
        if let Workers::Slurm(allocations) = self {
            allocations.on_connected();
        }
    }

    /// Starts and stops workers as the answer requires. May be cancelled at any point.
    pub async fn step(&mut self, gateway: &GatewayClient, answer: &ReportAnswer) {
        match self {
            Workers::Host(worker) => worker.step(gateway, answer).await,
            Workers::Slurm(allocations) => allocations.step(gateway, answer).await,
        }
    }

    /// The allocations that have ended, but whose workers the coordinator still lists.
    pub fn ended_allocations(&self) -> Vec<String> {
        match self {
            Workers::Host(worker) => worker.ended_allocations(),
            Workers::Slurm(allocations) => allocations.ended(),
        }
    }

    /// Replaces what the report says about workers, and its warnings.
    pub fn describe(&self, report: &mut RemoteReport) {
        report.warnings.clear();
        match self {
            Workers::Host(worker) => worker.describe(report),
            Workers::Slurm(allocations) => allocations.describe(report),
        }
    }

    /// Returns once all workers have stored their results and exited.
    pub async fn stop(&mut self, gateway: &GatewayClient, user: &Requester) -> anyhow::Result<()> {
        match self {
            Workers::Host(_) => {
                for line in HostWorker::stop(gateway).await? {
                    user.tell(line);
                }
                Ok(())
            }
            Workers::Slurm(allocations) => allocations.cancel_all(gateway).await,
        }
    }
}
