//! Keeps the rows of a resumed table paired with the same rows of the jobs of `--after JOB:each`.
//!
//! The cluster pairs tasks by their ids. A changed row keeps its id in a stage in which it has
//! failed, but gets a new id in a stage in which it has succeeded. So a new task takes the id that
//! its row has in the earlier stage, and a task that must keep its id gets a dependency instead.

use crate::submit::options::start_conditions::AfterSpec;
use lote_api::task_details::task_views::TaskView;
use lote_client::jobs::views;
use lote_client::{Client, error_status};
use lote_terminal::note;
use lote_types::model::{JobId, TaskId};
use lote_types::parse::parallel_placeholders::SweepEntry;
use lote_types::spec::table_row::RowKey;
use lote_types::spec::{DependencyEvent, DependencyTarget, JobDependency};
use std::collections::BTreeMap;

/// Instead of more tasks of a stage than this, a run waits for the whole stage, because a job can
/// have only 100 dependencies.
const AWAITED_TASKS_MAX: usize = 20;

/// A job that the resumed job follows task by task.
#[derive(Debug)]
pub(super) struct EarlierStage {
    job: JobId,
    /// The id of the latest task of each row, by the row's key and text.
    ids: BTreeMap<(RowKey, String), u64>,
}

impl EarlierStage {
    pub async fn fetch_all(
        client: &Client,
        after: &[AfterSpec],
    ) -> anyhow::Result<Vec<EarlierStage>> {
        let mut stages = Vec::new();
        for dependency in after.iter().filter(|after| after.until == DependencyEvent::Each) {
            let job = &dependency.id;
            match views::task_table(client, job).await {
                Ok(rows) => stages.push(EarlierStage::new(JobId::new(job)?, rows)),
                // The submission reports a job that does not exist.
                Err(error) if error_status(&error) == Some(404) => {}
                // A user may follow a job without the right to read it.
                Err(error) if error_status(&error) == Some(403) => note!(
                    "warning: you do not have permission to read the tasks of job `{job}`, so your \
                     rows are paired with that job's tasks by task number only"
                ),
                Err(error) => {
                    return Err(error.context(format!("could not read the tasks of job `{job}`")));
                }
            }
        }
        Ok(stages)
    }

    /// `rows` are in the order of their ids.
    pub fn new(job: JobId, rows: Vec<TaskView>) -> EarlierStage {
        let with_id = |row: TaskView| Some(((row.row_key?, row.input?), row.id.parse().ok()?));

        let mut ids = BTreeMap::new();
        ids.extend(rows.into_iter().filter_map(with_id));
        EarlierStage { job, ids }
    }

    /// The id of this stage's task for the entry's row.
    pub fn id_of(&self, entry: &SweepEntry) -> Option<u64> {
        let key = entry.table_row.as_ref()?.key()?;
        self.ids.get(&(key, entry.name.clone())).copied()
    }

    /// The dependencies of the entries whose ids do not pair them with their rows in this stage.
    pub fn dependencies(&self, entries: &[SweepEntry], ids: &[u64]) -> Vec<JobDependency> {
        let other_id = |(entry, id): (&SweepEntry, &u64)| {
            let earlier_id = self.id_of(entry).filter(|earlier_id| earlier_id != id)?;
            TaskId::new(&earlier_id.to_string()).ok()
        };
        let tasks: Vec<TaskId> = entries.iter().zip(ids).filter_map(other_id).collect();

        let target = DependencyTarget::Id(self.job.clone());
        let on_job = JobDependency::new(target, DependencyEvent::Succeeded);
        if tasks.len() > AWAITED_TASKS_MAX {
            return vec![on_job];
        }
        tasks.into_iter().map(|task| JobDependency { task: Some(task), ..on_job.clone() }).collect()
    }
}
