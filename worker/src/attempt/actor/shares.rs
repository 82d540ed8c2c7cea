//! The pool's shares, as an attempt in a container or in its node's own system sees them.

use super::AttemptActor;
use crate::attempt::mounts::{ShareUser, ShareVolumes};

impl AttemptActor {
    /// Empty if the attempt runs directly on the machine.
    pub(super) fn share_volumes(&self) -> Result<ShareVolumes, String> {
        let user = if self.plan.is_in_container() {
            ShareUser::Container { has_owner: self.plan.subject.job_owner().is_some() }
        } else if self.plan.node.system.is_some() {
            ShareUser::System
        } else {
            return Ok(ShareVolumes::default());
        };
        ShareVolumes::find(&self.plan.node.grant, self.host.task_users, user)
    }

    /// Takes the line that explains the attempt's failure, and adds why it lacked a share. The note
    /// comes first, because a long line is cut off.
    pub(super) fn take_failure_line(&mut self) -> String {
        let line = std::mem::take(&mut self.failure_line);
        match self.share_volumes().ok().and_then(|volumes| volumes.obstacle) {
            Some(reason) => format!("[the task lacked a share, because {reason}] {line}"),
            None => line,
        }
    }
}
