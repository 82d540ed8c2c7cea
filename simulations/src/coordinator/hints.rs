//! The inputs that the leader finds for tasks, and the hints that it sends. In a workflow, each
//! task of the job over all texts has a large file of its own, besides the file that all tasks
//! share.

use super::SimulatedCoordinator;
use crate::link_bandwidth::FILE;
use crate::oracle::hints_follow_running_tasks;
use crate::scenario::Scenario;
use crate::simulation::World;
use crate::workflow::storage::TEXTS;
use crate::workload::find_job;
use lote_core::scheduling::locality_rank::InputFile;
use lote_core::scheduling::{HintChange, TaskToHint};
use lote_core::state::Cluster;
use lote_types::content::{ChunkId, ChunkLayout, Manifest};
use lote_types::model::{PoolKey, TaskKey};
use lote_types::protocol::input_hints::{HintedFile, HintedTask, InputHints};
use std::sync::Arc;

const OWN_FILE_BYTES: u64 = 8 << 20;

/// Returns a task's large inputs.
pub(super) fn large_inputs(
    scenario: &Scenario,
    cluster: &Cluster,
    task: TaskKey,
) -> Arc<[InputFile]> {
    let mut files = Vec::new();
    let Some(record) = cluster.task(task) else { return files.into() };
    let Some(job) = cluster.job(record.job) else { return files.into() };

    if find_job(scenario, &job.id.to_string()).file_mib > 0 {
        files.push(InputFile { content: FILE, length: u64::from(scenario.file_mib()) << 20 });
    }
    if job.spec.stored.as_ref().is_some_and(|stored| stored.each.is_some()) {
        let content = ChunkId(*blake3::hash(record.id.as_str().as_bytes()).as_bytes());
        files.push(InputFile { content, length: OWN_FILE_BYTES });
    }
    files.into()
}

impl SimulatedCoordinator {
    /// Sends the hints that a pool's last plan has changed.
    pub(super) fn send_hints(&mut self, world: &mut World, pool: PoolKey) {
        let Some((cluster, leader)) = self.leader_mut() else { return };
        let Some(actor) = leader.pool_actors.get_mut(&pool) else { return };

        let changes = actor.core.take_hint_changes();
        for change in &changes {
            let result = hints_follow_running_tasks::check(cluster, change);
            world.oracle.record_result(world.now_ms(), "hints_follow_running_tasks", result);
        }

        for HintChange { node, kept, added } in changes {
            let hints = InputHints { node, kept, added: added.iter().map(hinted_task).collect() };
            self.decide(world, |core, _, cluster| core.send_hints(cluster, hints));
        }
    }
}

fn hinted_task(hint: &TaskToHint) -> HintedTask {
    let hinted_file = |file: &InputFile| HintedFile {
        blob: format!("{TEXTS}/{}", file.content),
        content: Manifest { length: file.length, root: file.content, tree: ChunkLayout::Chunk },
    };
    HintedTask { task: hint.task, files: hint.files.iter().map(hinted_file).collect() }
}
