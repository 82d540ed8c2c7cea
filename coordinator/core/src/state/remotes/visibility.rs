//! What a remote's worker may know of: only the jobs that name its remote. To such a worker, every
//! other job and task looks as if it did not exist.

use crate::state::cluster::Cluster;
use lote_types::model::{AttemptRef, HostKey, JobKey};

impl Cluster {
    /// Whether the host may learn that the job exists.
    pub(in crate::state) fn may_know_job(&self, host: HostKey, job: JobKey) -> bool {
        self.remote_of_host(host).is_none() || self.is_place_of_job(host, job)
    }

    /// Whether the host may report details of the attempt, such as its usage and last error line.
    pub(crate) fn may_report_details(&self, host: HostKey, attempt: AttemptRef) -> bool {
        self.remote_of_host(host).is_none()
            || self.tasks.job_of(attempt).is_some_and(|(_, job)| self.may_know_job(host, job))
    }
}

#[cfg(test)]
mod tests {
    use crate::leader::host_messages::{MessageHandling, translate};
    use crate::state::remotes::RemoteChange;
    use crate::state::testing::{World, capacity, host_joined, job_spec, pool_spec, worker};
    use crate::state::{Action, CommandOutcome, ReplacementMode, TokenClaim};
    use lote_types::model::{Attempt, AttemptRef, HostKey, TokenId};
    use lote_types::protocol::host::{HostMessage, LeaderMessage};
    use lote_types::spec::{JobSpec, PoolSpec};

    fn join_remote(world: &mut World) -> HostKey {
        let claim = TokenClaim { token: TokenId(1), secret_hash: [1; 32] };
        let change = RemoteChange::Add { token: claim.token, secret_hash: claim.secret_hash };
        world.ok(Action::RemoteChange { remote: "uni".parse().unwrap(), change });
        world.ok(Action::MemberAdmit {
            token: Some(claim),
            admission: Box::new(worker("far")),
            replacing: ReplacementMode::AtOnce,
        });

        match world.ok(host_joined("far", "far", 1, capacity(4))) {
            CommandOutcome::HostJoined(host) => host,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn to_a_remotes_worker_other_jobs_look_deleted() {
        let mut world = World::new();
        let local_host = world.host("local", 4);
        let host = join_remote(&mut world);
        let spec = PoolSpec { follows_machines: true, ..pool_spec("p", 0, 4) };
        world.ok(Action::PoolAdd { spec: Box::new(spec) });
        world.ok(Action::PoolMachines { pool: world.pool_key("p") });
        let [local_node, node] = [local_host, host].map(|host| {
            let node = world.grant(world.pool_key("p"), host, true);
            world.ready(node);
            node
        });

        let remotes = Some(Box::new("uni,local".parse().unwrap()));
        world.job_with(JobSpec { remotes, ..job_spec("own", "p") });
        world.job("other", "p");
        let own = world.task("own", "t");
        let other = world.task("other", "t");

        let jobs = ["own", "other", "deleted"].map(Into::into).to_vec();
        let answer = LeaderMessage::JobsEnded { node, jobs: jobs[1..].to_vec() };
        let handling = translate(&world.cluster, host, HostMessage::HaveJobsEnded { node, jobs });
        assert_eq!(handling, MessageHandling::Answer(answer));

        assert_eq!(world.cluster.leftovers(host, node, &[own, other]), [other]);

        let others_attempt = world.run(local_node, other);
        assert!(world.cluster.may_report_details(local_host, others_attempt));
        assert!(!world.cluster.may_report_details(host, others_attempt));
        let own_attempt = AttemptRef { task: own, attempt: Attempt(0) };
        assert!(world.cluster.may_report_details(host, own_attempt));
    }
}
