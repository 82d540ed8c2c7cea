//! The user that an attempt runs as, and the ownership of its files.

use super::{AttemptActor, AttemptPlan, AttemptSubject};
use crate::attempt::state_machine::AttemptEvent;
use crate::context::{HostContext, NodeContext};
use crate::disk::layout::safe_relative_path;
use crate::system::TASK_USER_ID;
use crate::users::permissions::TreeOwnership;
use crate::users::{TaskUser, TaskUsers, pool_group_id};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use lote_keeper::protocol::wire::UnixCredentials;
use lote_types::model::{FailureInfo, ResourceFile, ResourceSource, UserIdentity};
use std::path::PathBuf;
use std::sync::Arc;

/// Chooses the user on the machine; `None` for the worker's user.
pub(super) fn choose_user(
    host: &HostContext,
    node: &NodeContext,
    subject: &AttemptSubject,
) -> Result<Option<TaskUser>, FailureInfo> {
    // A task's coordination command and its own command run as the same user.
    let task_owner = match subject {
        AttemptSubject::Task(work) => Some(work.owner()),
        AttemptSubject::Start { .. } => None,
    };
    let identity = (subject.identity(), subject.job_owner());
    let mut user = host.task_users.in_job(host.serves_root, identity, &node.grant, task_owner)?;

    if let Some(user) = &mut user {
        host.account_groups.apply(user, &node.grant);
    }
    Ok(user)
}

impl AttemptPlan {
    /// Returns the attempt's user, with the ids that this machine has for that person instead of
    /// the submitter's.
    pub(super) fn find_local_user(
        &self,
    ) -> impl Future<Output = Result<Option<TaskUser>, FailureInfo>> + use<> {
        let host = Arc::clone(&self.host);
        let node = Arc::clone(&self.node);
        let subject = self.subject.clone();
        let chosen = self.user.clone();

        async move {
            // A user who is already refused stays so, and the attempt fails in its preparation.
            let (UserIdentity::Person(person), Ok(_)) = (subject.identity(), &chosen) else {
                return chosen;
            };

            let person = UserIdentity::Person(Box::new(host.people.resolve(person).await?));
            let identity = (&person, subject.job_owner());
            host.task_users.in_job(host.serves_root, identity, &node.grant, None)
        }
    }

    /// `None` if the attempt runs as the worker's user, or cannot run.
    pub(super) fn task_user(&self) -> Option<&TaskUser> {
        self.user.as_ref().ok()?.as_ref()
    }

    /// The credentials of the attempt's process; `None` if it runs as the worker's user. A
    /// container runtime always runs as the worker's user, and the image decides the user of the
    /// command.
    pub(super) fn credentials(&self) -> Option<UnixCredentials> {
        let user = self.task_user()?;
        (!self.is_in_container()).then_some(user.credentials)
    }

    /// The owner of the attempt's directory; `None` if it is the worker's user.
    pub(super) fn owner(&self) -> Option<TreeOwnership> {
        // A job's tasks must be able to read the files that its preparation task wrote.
        let is_shared_with_job =
            !matches!(&self.subject, AttemptSubject::Task(work) if !work.is_chore());
        match self.credentials() {
            Some(credentials) => Some(TreeOwnership::of_process(
                credentials,
                is_shared_with_job.then(|| self.job_group()),
            )),
            None if self.host.task_users == TaskUsers::Worker => None,
            None => Some(TreeOwnership::of_container(self.job_group())),
        }
    }

    /// Returns the job's Unix group ([`TaskUsers::group_of_job`]). A start task gets the pool's
    /// group, because all jobs use the start task's files.
    pub(super) fn job_group(&self) -> u32 {
        if let Some(system) = &self.node.system
            && let Some(credentials) = system.credentials(TASK_USER_ID)
        {
            return credentials.group;
        }

        match &self.subject {
            AttemptSubject::Task(_) => {
                self.host.task_users.group_of_job(self.subject.job_owner(), &self.node.grant)
            }
            AttemptSubject::Start { .. } => pool_group_id(&self.node.grant),
        }
    }

    /// The folder and group for the job owner's private packages. `None` if there are no such
    /// packages or access cannot be restricted.
    pub(super) fn private_packages(&self) -> Option<(PathBuf, u32)> {
        let is_private = |file: &&ResourceFile| {
            matches!(file.source, ResourceSource::Package { .. }) && !file.file_path.is_empty()
        };
        let folder = safe_relative_path(&self.resource_files().iter().find(is_private)?.file_path)?;
        (self.host.task_users != TaskUsers::Worker)
            .then(|| (self.node.layout.root.join(folder), self.job_group()))
    }
}

impl AttemptActor {
    pub(super) fn look_up_user(&mut self, ctx: &mut Context<Self>) {
        let lookup = self.plan.find_local_user().into_actor(self);
        self.cancellable = Some(ctx.spawn(lookup.map(|user, actor, ctx| {
            actor.plan.user = user;
            actor.on_event(AttemptEvent::Prepared(Ok(())), ctx);
        })));
    }
}
