//! Checks that no task fails because a worker's disk is broken. The simulated disk causes an exit
//! code and a failure that nothing else does.

use lote_core::state::TaskRecord;
use lote_types::model::{FailureInfo, NodeError};

/// Above the codes that simulated processes draw.
pub const DISK_EXIT_CODE: i32 = 256;

pub fn disk_failure() -> FailureInfo {
    FailureInfo::server(NodeError::DISK_FAULT, "input/output error")
}

pub fn check(task: &TaskRecord) -> Result<(), String> {
    // A node that stayed open would lose the same task until the leader gives up on it.
    let blames_disk = |failure: &FailureInfo| {
        failure.code == NodeError::DISK_FAULT
            || failure.details.iter().any(|(_, text)| text.starts_with("the node's disk"))
    };

    if task.exit_code == Some(DISK_EXIT_CODE) || task.failure.as_deref().is_some_and(blames_disk) {
        return Err(format!("task {} failed because of its worker's disk", task.key));
    }
    Ok(())
}
