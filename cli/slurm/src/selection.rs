//! The jobs, tasks and steps that the ids and options of a command select.

use crate::call::Call;
use crate::record::{Part, Queue, Row};
use crate::state::State;
use crate::{elements, hostlist};
use anyhow::{Context, anyhow};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_api::views::JobView;
use lote_client::Client;
use lote_jobs::submit::slurm::dependency::job_and_index;
use lote_steps::environment::variable;
use lote_types::typed::numbers::Range;

/// The part after the dot in `12.0` and `12.batch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepId {
    Batch,
    Number(u64),
    /// Slurm's `extern` step, which Lote does not have.
    Extern,
}

#[derive(Debug, Clone)]
pub struct Id {
    pub job: u64,
    /// The selected array indexes; empty selects all tasks.
    pub tasks: Vec<Range>,
    pub step: Option<StepId>,
}

impl Id {
    fn read(text: &str) -> Option<Id> {
        let (job, index) = job_and_index(text)?;
        let step = match text.split_once('.').map(|(_, step)| step) {
            None => None,
            Some("batch") => Some(StepId::Batch),
            Some("extern" | "interactive") => Some(StepId::Extern),
            Some(number) => Some(StepId::Number(number.parse().ok()?)),
        };
        Some(Id { job, tasks: index.as_deref().map_or(Some(Vec::new()), ranges)?, step })
    }

    pub fn names(&self, row: &Row) -> bool {
        // The only task of a job that is not an array has the id 1.
        let index = if let Part::One(index) = row.part { index } else { 1 };
        let has = |range: &Range| {
            (range.first..=range.last).contains(&index)
                && (index - range.first).is_multiple_of(range.step)
        };
        self.job == row.job.number && (self.tasks.is_empty() || self.tasks.iter().any(has))
    }
}

/// Reads `3`, `*` and `1-9:2,12%4`.
fn ranges(index: &str) -> Option<Vec<Range>> {
    index
        .split('%')
        .next()?
        .split(',')
        .filter(|_| index != "*")
        .map(|range| range.parse().ok())
        .collect()
}

/// Splits at the commas outside brackets.
pub fn split(list: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    let is_between = move |letter| {
        is_inside = letter == '[' || (is_inside && letter != ']');
        letter == ',' && !is_inside
    };
    list.split(is_between).map(str::trim).filter(|id| !id.is_empty())
}

/// Whether the list contains the value. An empty list admits every value.
pub fn admits(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|wanted| wanted == value)
}

/// The jobs, tasks and steps that a command selects. An empty list does not restrict the selection.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// The selected ids. They are sorted by job once they are resolved.
    pub ids: Vec<Id>,
    /// The conditions that the coordinator applies.
    pub filter: JobFilter,
    pub states: Option<Vec<State>>,
    accounts: Vec<String>,
    qos: Vec<String>,
    wckeys: Vec<String>,
    hosts: Vec<String>,
}

impl Selection {
    pub fn of_ids<'a>(lists: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Selection> {
        let ids = lists
            .into_iter()
            .flat_map(split)
            .map(|text| Id::read(text).with_context(|| format!("Invalid job id {text}")));
        Ok(Selection { ids: ids.collect::<Result<_, _>>()?, ..Selection::default() })
    }

    /// Reads `--jobs`, the ids in `more`, and the filter options that the commands share.
    pub fn of_call<'a>(
        call: &'a Call,
        more: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<Selection> {
        let either = |one: &str, other: &str| [call.all(one), call.all(other)].concat();
        let states = call.get("state").or(call.get("states")).map(State::list).transpose();
        let hosts = call.get("nodelist").unwrap_or_default();
        let jobs = call.options().filter(|(name, _)| *name == "jobs").map(|(_, list)| list);
        let users = call.all("user").iter().map(|name| crate::user::name(name)).collect();

        Ok(Selection {
            filter: JobFilter {
                users,
                names: either("name", "jobname"),
                pools: call.all("partition"),
                ..JobFilter::default()
            },
            states: states.map_err(|name| {
                anyhow!(
                    "Invalid job state specified: {name}; states are PENDING, RUNNING, COMPLETED, \
                     FAILED and so on"
                )
            })?,
            accounts: either("account", "accounts"),
            qos: call.all("qos"),
            wckeys: either("wckey", "wckeys"),
            hosts: hostlist::expand(hosts)
                .with_context(|| format!("Invalid node name specified: {hosts}"))?,
            ..Selection::of_ids(jobs.chain(more))?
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
        let mut found: Vec<_> = self.ids.iter().map(|id| (id.job, None)).collect();
        elements::resolve(client, &mut found).await?;

        for (id, (job, index)) in self.ids.iter_mut().zip(found) {
            if let Some(tasks) = index.as_deref().and_then(ranges) {
                (id.job, id.tasks) = (job, tasks);
            }
        }

        self.ids.sort_by_key(|id| id.job);
        self.filter.numbers = self.ids.iter().map(|id| id.job).collect();
        self.filter.numbers.dedup();
        Ok(())
    }

    /// Fetches the jobs that match the filter. A job that queries itself is shown as running.
    pub async fn queue(&mut self, client: &Client, detail: TaskDetail) -> anyhow::Result<Queue> {
        self.resolve(client).await?;

        let own = variable("AZ_BATCH_JOB_ID")
            .zip(variable("AZ_BATCH_TASK_ID").and_then(|task| task.parse().ok()));
        let is_own = |job: &JobView, task| {
            own.as_ref().is_some_and(|own| (&own.0, own.1) == (&job.id, task))
        };
        Ok(client.jobs_once_started(self.filter.clone().with(detail), is_own).await?.into())
    }

    /// Narrows the selection to running jobs, and fetches them.
    pub async fn running_rows(&mut self, client: &Client) -> anyhow::Result<Vec<Row>> {
        self.filter.open = true;
        self.states = Some(vec![State::Running]);
        self.rows_once_started(client, TaskDetail::Open).await
    }

    /// The selected rows, for a command that needs to know which tasks run.
    pub async fn rows_once_started(
        &mut self,
        client: &Client,
        detail: TaskDetail,
    ) -> anyhow::Result<Vec<Row>> {
        self.resolve(client).await?;
        Ok(self.rows(
            client.jobs_once_started(self.filter.clone().with(detail), |_, _| true).await?.into(),
            false,
        ))
    }

    /// The selected rows. With `each`, every waiting task gets its own row.
    pub fn rows(&self, queue: Queue, each: bool) -> Vec<Row> {
        let mut rows = queue.rows_of(|job| each || self.ids_of(job).any(|id| !id.tasks.is_empty()));
        rows.retain(|row| self.passes(row));
        rows
    }

    fn ids_of(&self, job: u64) -> impl Iterator<Item = &Id> {
        self.ids[self.ids.partition_point(|id| id.job < job)..]
            .iter()
            .take_while(move |id| id.job == job)
    }

    pub fn passes(&self, row: &Row) -> bool {
        let order = &row.job.order;
        self.states.as_ref().is_none_or(|states| states.contains(&row.state))
            && (self.ids.is_empty() || self.ids_of(row.job.number).any(|id| id.names(row)))
            && admits(&self.accounts, order.account.as_deref().unwrap_or_default())
            && admits(&self.qos, order.qos.as_deref().unwrap_or("normal"))
            && admits(&self.wckeys, order.wckey.as_deref().unwrap_or_default())
            && (self.hosts.is_empty() || row.hosts().iter().any(|host| self.hosts.contains(host)))
    }

    /// Whether this step of a selected row is selected too. `None` stands for the whole job.
    pub fn has_step(&self, row: &Row, step: Option<StepId>) -> bool {
        self.ids.is_empty()
            || self
                .ids_of(row.job.number)
                .any(|id| id.names(row) && (id.step.is_none() || id.step == step))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::{array, queue};

    #[test]
    fn tasks_are_named_as_squeue_shows_them() {
        for (ids, expected) in [
            ("11,12_[3,5-6%2]", "12_3 12_5 12_6"),
            ("12_[5-9:4]", "12_5 12_9"),
            ("12_10.0", "12_10"),
            ("12_*", "12_[3,5-9%2] 12_2 12_10"),
        ] {
            let rows =
                Selection::of_ids([ids]).unwrap().rows(queue(&serde_json::json!([array()])), false);
            assert_eq!(rows.iter().map(Row::id).collect::<Vec<_>>().join(" "), expected);
        }
        assert!(["12_", "12_x", "12.", "12.x"].iter().all(|id| Selection::of_ids([*id]).is_err()));
    }
}
