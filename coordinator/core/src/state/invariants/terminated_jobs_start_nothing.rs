//! Once a job is terminating, completed or being deleted, none of its tasks is assigned or starts
//! (`jobs-and-tasks.md` §3.1). The same holds while the job is disabled.

use super::super::records::TaskPlace;
use super::{Observation, ensure};
use lote_types::model::{JobKey, JobState};
use std::collections::BTreeMap;

pub(super) fn check(look: &Observation) -> Result<(), String> {
    let before = look.before;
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

    for (was, is) in look.changed() {
        let (Some(was), Some(state)) = (was, ended.get(&is.job)) else { continue };
        let running =
            |place| matches!(place, TaskPlace::Coordinating { .. } | TaskPlace::Running { .. });
        let started = is.attempt != was.attempt || (running(is.place) && !running(was.place));
        ensure(!started, || {
            format!("task {} started although its job {} was {state:?}", is.key, is.job)
        })?;
    }

    Ok(())
}
