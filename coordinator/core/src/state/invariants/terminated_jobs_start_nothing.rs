//! Once a job is terminating, completed or being deleted, none of its tasks is assigned or starts
//! (`jobs-and-tasks.md` §3.1). The same holds while the job is disabled.

use super::super::records::TaskPlace;
use super::Observation;
use crate::state::subjects::ensure;
use lote_types::model::{JobKey, JobState};
use std::collections::BTreeMap;

pub(super) fn check(observation: &Observation) -> Result<(), String> {
    let before = observation.before;
    let may_start = |state: &JobState| match state {
        JobState::Terminating | JobState::Completed | JobState::Deleting => false,
        JobState::Disabled => !before.every_step,
        _ => true,
    };

    let ended: BTreeMap<JobKey, JobState> = before
        .jobs
        .iter()
        .filter(|(_, state)| !may_start(state))
        .map(|(job, state)| (*job, *state))
        .collect();
    if ended.is_empty() {
        return Ok(());
    }

    for (old, new) in observation.changed() {
        let Some(old) = old else { continue };
        let Some(state) = ended.get(&new.job) else { continue };
        let is_running = |task_state| {
            matches!(task_state, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. })
        };
        let started =
            new.attempt != old.attempt || (is_running(new.place) && !is_running(old.place));
        ensure(!started, || {
            format!("task {} started although its job {} was {state:?}", new.key, new.job)
        })?;
    }

    Ok(())
}
