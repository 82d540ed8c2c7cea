//! The jobs, tasks and steps that the ids and options of a command select.

use crate::formats::job_rows::{FetchedJobs, JobRow, RowScope};
use crate::formats::job_states::SlurmState;
use crate::invocation::SlurmInvocation;
use crate::{array_elements, hostlist, own_jobs};
use anyhow::{Context, anyhow};
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_api::job_status::job_views::JobView;
use lote_client::Client;
use lote_jobs::submit::options::slurm::dependency::parse_job_and_index;
use lote_steps::inherited_environment::variable;
use lote_types::parse::array_ranges::NumberRange;

/// The part after the dot in `12.0` and `12.batch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepId {
    Batch,
    Number(u64),
    /// Slurm's `extern` step, which Lote does not have.
    Extern,
}

#[derive(Debug, Clone)]
pub struct SelectedId {
    pub job: u64,
    /// The selected array indexes; empty selects all tasks.
    pub tasks: Vec<NumberRange>,
    pub step: Option<StepId>,
}

impl SelectedId {
    fn parse(text: &str) -> Option<SelectedId> {
        let (job, index) = parse_job_and_index(text)?;
        let step = match text.split_once('.').map(|(_, step)| step) {
            None => None,
            Some("batch") => Some(StepId::Batch),
            Some("extern" | "interactive") => Some(StepId::Extern),
            Some(number) => Some(StepId::Number(number.parse().ok()?)),
        };
        Some(SelectedId {
            job,
            tasks: index.as_deref().map_or(Some(Vec::new()), parse_ranges)?,
            step,
        })
    }

    pub fn matches(&self, row: &JobRow) -> bool {
        // The only task of a job that is not an array has the id 1.
        let index = if let RowScope::ArrayTask(index) = row.part { index } else { 1 };
        let contains_index = |range: &NumberRange| {
            (range.first..=range.last).contains(&index)
                && (index - range.first).is_multiple_of(range.step)
        };
        self.job == row.job.number
            && (self.tasks.is_empty() || self.tasks.iter().any(contains_index))
    }
}

/// Reads `3`, `*` and `1-9:2,12%4`.
fn parse_ranges(index: &str) -> Option<Vec<NumberRange>> {
    index
        .split('%')
        .next()?
        .split(',')
        .filter(|_| index != "*")
        .map(|range| range.parse().ok())
        .collect()
}

/// Splits at the commas outside brackets.
pub fn split_ids(list: &str) -> impl Iterator<Item = &str> {
    let mut in_brackets = false;
    let is_separator = move |character| {
        in_brackets = character == '[' || (in_brackets && character != ']');
        character == ',' && !in_brackets
    };
    list.split(is_separator).map(str::trim).filter(|id| !id.is_empty())
}

/// Whether the list contains the value. An empty list admits every value.
pub fn admits(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|entry| entry == value)
}

/// The jobs, tasks and steps that a command selects. An empty list does not restrict the selection.
#[derive(Debug, Clone, Default)]
pub struct JobSelection {
    /// The selected ids. They are sorted by job once they are resolved.
    pub ids: Vec<SelectedId>,
    /// The conditions that the coordinator applies.
    pub filter: QueueFilter,
    pub states: Option<Vec<SlurmState>>,
    accounts: Vec<String>,
    qos: Vec<String>,
    wckeys: Vec<String>,
    hosts: Vec<String>,
}

impl JobSelection {
    pub fn from_ids<'a>(lists: impl IntoIterator<Item = &'a str>) -> anyhow::Result<JobSelection> {
        let ids = lists
            .into_iter()
            .flat_map(split_ids)
            .map(|text| SelectedId::parse(text).with_context(|| format!("Invalid job id {text}")));
        Ok(JobSelection { ids: ids.collect::<Result<_, _>>()?, ..JobSelection::default() })
    }

    /// Reads `--jobs`, the ids in `extra_ids`, and the filter options that the commands share.
    pub fn from_invocation<'a>(
        invocation: &'a SlurmInvocation,
        extra_ids: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<JobSelection> {
        let either = |option: &str, alias: &str| {
            [invocation.get_all(option), invocation.get_all(alias)].concat()
        };
        let states = invocation
            .get("state")
            .or(invocation.get("states"))
            .map(SlurmState::parse_list)
            .transpose();
        let hosts = invocation.get("nodelist").unwrap_or_default();
        let jobs = invocation.options().filter(|(name, _)| *name == "jobs").map(|(_, list)| list);
        let users = invocation
            .get_all("user")
            .iter()
            .map(|name| crate::formats::user_names::resolve_name(name))
            .collect();

        Ok(JobSelection {
            filter: QueueFilter {
                users,
                names: either("name", "jobname"),
                pools: invocation.get_all("partition"),
                ..QueueFilter::default()
            },
            states: states.map_err(|name| {
                anyhow!(
                    "Invalid job state specified: {name}; valid states include PENDING, RUNNING, \
                     COMPLETED and FAILED"
                )
            })?,
            accounts: either("account", "accounts"),
            qos: invocation.get_all("qos"),
            wckeys: either("wckey", "wckeys"),
            hosts: hostlist::expand(hosts)
                .with_context(|| format!("Invalid node name specified: {hosts}"))?,
            ..JobSelection::from_ids(jobs.chain(extra_ids))?
        })
    }

    /// Whether there is a condition that the coordinator's filter does not have.
    pub fn has_row_condition(&self) -> bool {
        self.states.is_some()
            || [&self.accounts, &self.qos, &self.wckeys, &self.hosts]
                .iter()
                .any(|list| !list.is_empty())
    }

    /// Resolves the numbers of array tasks to their arrays, and adds the jobs to the filter.
    pub async fn resolve(&mut self, client: &Client) -> anyhow::Result<()> {
        let mut resolved: Vec<_> = self.ids.iter().map(|id| (id.job, None)).collect();
        array_elements::resolve(client, &mut resolved).await?;

        for (id, (job, index)) in self.ids.iter_mut().zip(resolved) {
            if let Some(tasks) = index.as_deref().and_then(parse_ranges) {
                (id.job, id.tasks) = (job, tasks);
            }
        }

        self.ids.sort_by_key(|id| id.job);
        self.filter.numbers = self.ids.iter().map(|id| id.job).collect();
        self.filter.numbers.dedup();
        Ok(())
    }

    /// Fetches the jobs that match the filter. A job that queries itself is shown as running.
    pub async fn fetch_jobs(
        &mut self,
        client: &Client,
        detail: TaskDetail,
    ) -> anyhow::Result<FetchedJobs> {
        self.resolve(client).await?;

        let own_task = variable("AZ_BATCH_JOB_ID")
            .zip(variable("AZ_BATCH_TASK_ID").and_then(|task| task.parse().ok()));
        let is_own = |job: &JobView, task| {
            own_task.as_ref().is_some_and(|own_task| (&own_task.0, own_task.1) == (&job.id, task))
        };
        let query = self.filter.clone().with(detail);
        own_jobs::fetch(query, async |query| client.jobs_once_started(query, is_own).await).await
    }

    /// Narrows the selection to running jobs, and fetches them.
    pub async fn fetch_running_rows(&mut self, client: &Client) -> anyhow::Result<Vec<JobRow>> {
        self.filter.open = true;
        self.states = Some(vec![SlurmState::Running]);
        self.fetch_rows_once_started(client, TaskDetail::Open).await
    }

    /// The selected rows, for a command that needs to know which tasks run.
    pub async fn fetch_rows_once_started(
        &mut self,
        client: &Client,
        detail: TaskDetail,
    ) -> anyhow::Result<Vec<JobRow>> {
        self.resolve(client).await?;

        let request = async |query| client.jobs_once_started(query, |_, _| true).await;
        let jobs = own_jobs::fetch(self.filter.clone().with(detail), request).await?;
        Ok(self.select_rows(jobs, false))
    }

    /// The selected rows. With `expand_arrays`, every waiting task gets its own row.
    pub fn select_rows(&self, jobs: FetchedJobs, expand_arrays: bool) -> Vec<JobRow> {
        let mut rows = jobs.into_rows_with(|job| {
            expand_arrays || self.ids_for_job(job).any(|id| !id.tasks.is_empty())
        });
        rows.retain(|row| self.matches(row));
        rows
    }

    fn ids_for_job(&self, job: u64) -> impl Iterator<Item = &SelectedId> {
        self.ids[self.ids.partition_point(|id| id.job < job)..]
            .iter()
            .take_while(move |id| id.job == job)
    }

    pub fn matches(&self, row: &JobRow) -> bool {
        let slurm_options = &row.job.slurm_options;
        self.states.as_ref().is_none_or(|states| states.contains(&row.state))
            && (self.ids.is_empty() || self.ids_for_job(row.job.number).any(|id| id.matches(row)))
            && admits(&self.accounts, slurm_options.account.as_deref().unwrap_or_default())
            && admits(&self.qos, slurm_options.qos.as_deref().unwrap_or("normal"))
            && admits(&self.wckeys, slurm_options.wckey.as_deref().unwrap_or_default())
            && (self.hosts.is_empty() || row.hosts().iter().any(|host| self.hosts.contains(host)))
    }

    /// Whether this step of a selected row is selected too. `None` stands for the whole job.
    pub fn has_step(&self, row: &JobRow, step: Option<StepId>) -> bool {
        self.ids.is_empty()
            || self
                .ids_for_job(row.job.number)
                .any(|id| id.matches(row) && (id.step.is_none() || id.step == step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::job_rows::tests::{array, queue};

    #[test]
    fn tasks_are_named_as_squeue_shows_them() {
        for (ids, expected) in [
            ("11,12_[3,5-6%2]", "12_3 12_5 12_6"),
            ("12_[5-9:4]", "12_5 12_9"),
            ("12_10.0", "12_10"),
            ("12_*", "12_[3,5-9%2] 12_2 12_10"),
        ] {
            let rows = JobSelection::from_ids([ids])
                .unwrap()
                .select_rows(queue(&serde_json::json!([array()])), false);
            assert_eq!(rows.iter().map(JobRow::id).collect::<Vec<_>>().join(" "), expected);
        }
        assert!(
            ["12_", "12_x", "12.", "12.x"].iter().all(|id| JobSelection::from_ids([*id]).is_err())
        );
    }
}
