//! The user of a scenario with a `[workflow]` table, who does what the README's workflow does.
//!
//! The user goes through the [`Stage`]s. Each stage looks at the newest state, and either waits or
//! queues commands. A command is repeated at any coordinator, under one idempotency key, until it
//! is answered.

mod jobs;
mod pools;
pub(crate) mod storage;
pub(crate) mod variation;

use crate::coordinator::Waiter;
use crate::simulation::{SimulationEvent, World};
use crate::workload::{self, ACCOUNT};
use crate::world::{RandomStream, TraceSource};
use jobs::WorkflowJob;
use lote_coordinator::api::batch::errors::Error;
use lote_core::state::accounts::audit::{AuditActor, AuditedChange};
use lote_core::state::persistence::keys;
use lote_core::state::{
    Action, Cluster, Command, HostState, IdempotencyKey, Precondition, RefusalCode, Reply,
    TaskPlace,
};
use lote_types::model::{AccountId, JobState, MemberRole, TaskResult};
use std::collections::VecDeque;

const POLL_INTERVAL_MS: u64 = 500;
const RESEND_DELAY_MS: u64 = 1_500;
/// The longest time for which the user lets the job run that is to be cancelled.
const CANCEL_DELAY_MAX_MS: u64 = 15_000;
/// The coordinators' own idempotency keys are all lower.
const FIRST_KEY: u128 = 1 << 127;

#[derive(Debug)]
pub enum UserEvent {
    Poll,
    Answer(IdempotencyKey, Box<Reply>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    SetUp,
    /// Submits all jobs, once a node is ready.
    Submit,
    /// Cancels the sweep, and reactivates the tasks that have failed so far.
    Cancel {
        at_ms: u64,
    },
    /// Retries the job until all its tasks have succeeded.
    Complete(WorkflowJob),
    /// Changes one input, and runs its task and the merge again.
    Resume,
    Download,
    Delete,
    AwaitDeletion,
    Done,
}

pub(crate) struct WorkflowUser {
    stage: Stage,
    choices: RandomStream,
    will_resume: bool,
    /// The commands to send, one at a time.
    commands: VecDeque<Command>,
    next_key: u128,
    resend_at_ms: u64,
}

impl WorkflowUser {
    pub fn new(world: &mut World) -> WorkflowUser {
        world.schedule_in(1, SimulationEvent::User(UserEvent::Poll));

        let mut choices = world.random.stream("user", &[]);
        WorkflowUser {
            stage: Stage::SetUp,
            will_resume: choices.coin(),
            choices,
            commands: VecDeque::new(),
            next_key: FIRST_KEY,
            resend_at_ms: 0,
        }
    }

    /// Whether all work has ended, and is about to be deleted.
    pub fn has_results(&self) -> bool {
        self.stage == Stage::Delete
    }

    pub fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Says why a run has not finished.
    pub fn obstacle(&self) -> String {
        match self.stage {
            Stage::Done => "a host still has a node of a deleted pool".to_owned(),
            stage => format!("the workflow stopped at the stage {stage:?}"),
        }
    }

    /// `cluster` is `None` while no running coordinator has applied all acknowledged commands.
    pub fn poll(&mut self, world: &mut World, cluster: Option<&Cluster>) {
        if let Some(cluster) = cluster
            && self.commands.is_empty()
            && let Err(error) = self.advance(world, cluster)
        {
            world.oracle.violated(world.now_ms(), "valid_requests_succeed", error.text());
        }
        if world.now_ms() >= self.resend_at_ms {
            self.send(world);
        }
        world.schedule_in(POLL_INTERVAL_MS, SimulationEvent::User(UserEvent::Poll));
    }

    pub fn on_answer(&mut self, world: &mut World, key: IdempotencyKey, reply: &Reply) {
        let Some(command) = self.commands.pop_front_if(|command| command.key == key) else {
            return;
        };
        if let Err(refusal) = reply
            && !may_be_refused(command.action.bare(), refusal.code)
        {
            let message = format!("{refusal:?} is the answer to {:?}", command.action);
            world.oracle.violated(world.now_ms(), "valid_requests_succeed", message);
        }

        self.resend_at_ms = 0;
        self.send(world);
    }

    fn send(&mut self, world: &mut World) {
        let Some(command) = self.commands.front() else { return };
        self.resend_at_ms = world.now_ms() + RESEND_DELAY_MS;

        let request = SimulationEvent::Request {
            coordinator: world.any_coordinator(),
            command: Box::new(command.clone()),
            waiter: Box::new(Waiter::User(command.key)),
        };
        let delay_ms = world.scenario.cluster.delay_ms.draw(&mut world.chance);
        world.schedule_in(delay_ms, request);
    }

    fn queue_for(&mut self, account: AccountId, action: Action) {
        self.next_key += 1;
        self.commands.push_back(Command { account, key: IdempotencyKey(self.next_key), action });
    }

    /// Queues the user's own actions, which the audit log records.
    fn queue(&mut self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            let deed = AuditedChange {
                agent: AuditActor::Key,
                action: "run the workflow".to_owned(),
                object: String::new(),
            };
            self.queue_for(ACCOUNT, Action::By { deed: deed.into(), action: action.into() });
        }
    }

    /// Fails if a coordinator would refuse a submission.
    fn advance(&mut self, world: &mut World, cluster: &Cluster) -> Result<(), Error> {
        self.repair_pools(world, cluster);

        let next = match self.stage {
            Stage::SetUp => self.set_up(world),
            Stage::Submit if pools::has_ready_node(cluster) => self.submit(world)?,
            Stage::Cancel { at_ms } if world.now_ms() >= at_ms => self.cancel(world, cluster),
            Stage::Complete(job) => self.complete(world, cluster, job)?,
            Stage::Resume => self.resume(world, cluster)?,
            Stage::Download => {
                world.oracle.check_outputs(world.now_ms(), cluster);
                Stage::Delete
            }
            Stage::Delete => self.delete(world, cluster),
            Stage::AwaitDeletion if is_empty(cluster) => Stage::Done,
            waiting => waiting,
        };

        if next != self.stage {
            world.note(TraceSource::Client, "stage", &[], || format!("{next:?}"));
            self.stage = next;
        }
        Ok(())
    }

    /// Does what an operator does about pools that cannot run tasks.
    fn repair_pools(&mut self, world: &mut World, cluster: &Cluster) {
        self.queue(pools::reboots_after_failed_start_tasks(cluster));
        for action in removals_of_dead_hosts(world, cluster) {
            self.queue_for(keys::CLUSTER, action);
        }

        if pools::is_any_starved(cluster) && world.oracle.core_quota.take().is_some() {
            self.queue([Action::CoreQuotaSet { cores: None }]);
        }
        self.queue(pools::repeated_resizes(cluster));
    }

    fn set_up(&mut self, world: &mut World) -> Stage {
        for request in workload::cluster_set_up() {
            self.queue_for(request.account, request.action);
        }
        // `lote up` records its coordinator. The simulated Raft does not read that record.
        let admission = workload::admission("founder".to_owned(), MemberRole::Coordinator).into();
        self.queue_for(keys::CLUSTER, Action::CoordinatorFounded { admission, member: 1 });

        let cores = world.scenario.workflow.as_ref().and_then(|workflow| workflow.core_quota);
        world.oracle.core_quota = cores;
        self.queue([Action::CoreQuotaSet { cores }]);

        self.queue(storage::uploads(world.scenario.job.tasks));

        let creations = pools::creations(&world.scenario, &mut self.choices);
        self.queue(creations);
        Stage::Submit
    }

    fn submit(&mut self, world: &World) -> Result<Stage, Error> {
        for job in [WorkflowJob::EachFile, WorkflowJob::Merge, WorkflowJob::Sweep] {
            let actions = job.first_run(&world.scenario.job, &mut self.choices)?;
            self.queue(actions);
        }
        Ok(Stage::Cancel { at_ms: world.now_ms() + self.choices.below(CANCEL_DELAY_MAX_MS) })
    }

    fn cancel(&mut self, world: &mut World, cluster: &Cluster) -> Stage {
        let job = WorkflowJob::Sweep.id();
        let condition = Precondition::default();
        if self.choices.coin() {
            self.queue([Action::JobTerminate { job, condition, reason: None, force: false }]);
        } else {
            self.delete_job(world, cluster, WorkflowJob::Sweep);
        }

        let failed = TaskPlace::Completed { result: TaskResult::Failure };
        for task in WorkflowJob::EachFile.tasks(cluster).filter(|task| task.place == failed) {
            world.oracle.allow_reactivation(task.key);
            self.queue([Action::TaskReactivate {
                job: WorkflowJob::EachFile.id(),
                task: task.id.clone(),
                condition: Precondition::default(),
            }]);
        }
        Stage::Complete(WorkflowJob::EachFile)
    }

    fn complete(
        &mut self,
        world: &mut World,
        cluster: &Cluster,
        job: WorkflowJob,
    ) -> Result<Stage, Error> {
        if job.runs(cluster).any(|run| run.state != JobState::Completed) {
            return Ok(self.stage);
        }

        let expected = if job == WorkflowJob::EachFile { world.scenario.job.tasks } else { 1 };
        let found = job.tasks(cluster).count();
        if found != expected as usize {
            let message = format!("job `{}` has {found} tasks instead of {expected}", job.id());
            world.oracle.violated(world.now_ms(), "no_acknowledged_write_lost", message);
        }

        let succeeded = TaskPlace::Completed { result: TaskResult::Success };
        let missing: Vec<u64> = job
            .tasks(cluster)
            .filter(|task| task.place != succeeded)
            .filter_map(|task| task.id.as_str().parse().ok())
            .collect();
        if !missing.is_empty() {
            self.queue(job.retry(&world.scenario.job, cluster, &missing)?);
            return Ok(self.stage);
        }

        Ok(match job {
            WorkflowJob::EachFile => Stage::Complete(WorkflowJob::Merge),
            _ if self.will_resume => Stage::Resume,
            _ => Stage::Download,
        })
    }

    fn resume(&mut self, world: &World, cluster: &Cluster) -> Result<Stage, Error> {
        self.will_resume = false;
        let settings = &world.scenario.job;
        let changed = self.choices.between(1, settings.tasks.into());

        self.queue([storage::upload_text(changed, "changed")]);
        self.queue(WorkflowJob::EachFile.resume(settings, cluster, changed)?);
        self.queue(WorkflowJob::Merge.resume(settings, cluster, 1)?);
        Ok(Stage::Complete(WorkflowJob::EachFile))
    }

    fn delete(&mut self, world: &mut World, cluster: &Cluster) -> Stage {
        let are_pools_first = self.choices.coin();
        if are_pools_first {
            self.queue(pools::deletions());
        }
        for job in [WorkflowJob::EachFile, WorkflowJob::Merge, WorkflowJob::Sweep] {
            self.delete_job(world, cluster, job);
        }
        if !are_pools_first {
            self.queue(pools::deletions());
        }

        self.queue(storage::deletions());
        Stage::AwaitDeletion
    }

    fn delete_job(&mut self, world: &mut World, cluster: &Cluster, job: WorkflowJob) {
        let Some(first) = job.runs(cluster).next() else { return };
        for run in cluster.runs_to_delete(first.key) {
            world.oracle.allow_deletion(cluster, run.key);
            let condition = Precondition::default();
            self.queue([Action::JobDelete { job: run.id.clone(), condition, force: false }]);
        }
    }
}

/// Removes the hosts that are still lost after all outages. Otherwise their nodes would be replaced
/// only after an hour, which would take most of a sweep's time.
fn removals_of_dead_hosts(world: &World, cluster: &Cluster) -> Vec<Action> {
    let faults = &world.scenario.faults;
    // A host flaps for twice the time of an outage, and then has to reconnect.
    if world.now_ms() < faults.until_ms + 3 * faults.outage_ms.max {
        return Vec::new();
    }

    cluster
        .hosts()
        .filter(|host| host.state == HostState::Lost && cluster.member(&host.peer).is_some())
        .map(|host| Action::HostDrain { peer: host.peer.clone(), forced: true })
        .collect()
}

fn is_empty(cluster: &Cluster) -> bool {
    cluster.all_jobs().next().is_none()
        && cluster.all_pools().next().is_none()
        && !cluster.blobs().has_containers(ACCOUNT)
}

/// Whether a change since the user's last look at the cluster can explain this refusal.
fn may_be_refused(action: &Action, code: RefusalCode) -> bool {
    match action {
        Action::JobTerminate { .. } | Action::TaskReactivate { .. } => {
            matches!(code, RefusalCode::JobCompleted | RefusalCode::JobBeingTerminated)
        }
        Action::NodeChange { .. } | Action::PoolResize { .. } => true,
        _ => false,
    }
}
