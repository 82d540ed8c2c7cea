//! The steps of jobs as `sacct` and `squeue --steps` show them: from the job's machine while the
//! job runs, and from the cluster after the job has ended.

use crate::record::Row;
use crate::selection::{Selection, StepId};
use crate::state::State;
use crate::table::Units;
use futures::{StreamExt, stream};
use lote_client::{Client, code_of, part};
use lote_types::spec::slurm::steps;
use lote_types::spec::slurm::steps::{Exit, ReportedSteps, StepCause, StepRecord};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

const READS_AT_ONCE: usize = 8;
const READ_WITHIN: Duration = Duration::from_secs(5);

/// A step of `srun`, or the job's script.
#[derive(Debug, Clone)]
pub struct Step {
    pub id: StepId,
    pub record: StepRecord,
    pub state: State,
    pub exit: Exit,
    pub ended: Option<u64>,
    /// Total and system CPU time.
    pub cpu_ms: (u64, u64),
    pub peak_kib: Option<u64>,
}

impl Step {
    /// Builds the `batch` step, which stands for the job's script. Its usage includes that of the
    /// steps on the script's machine.
    fn of_script(row: &Row) -> Option<Step> {
        let task = &row.task;
        let record = StepRecord {
            name: "batch".to_owned(),
            hosts: task.host.clone().unwrap_or_default(),
            nodes: 1,
            tasks: 1,
            cpus: row.on_host(0).cores,
            gpus: row.on_host(0).gpus,
            started: task.started?,
            ..StepRecord::default()
        };

        Some(Step {
            id: StepId::Batch,
            record,
            state: if matches!(row.state, State::Timeout | State::NodeFail | State::Preempted) {
                State::Cancelled
            } else {
                row.state
            },
            exit: row.script_exit(),
            ended: task.ended,
            cpu_ms: (task.cpu_ms.unwrap_or(0), task.kernel_ms.unwrap_or(0)),
            peak_kib: task.peak_mib.map(|mib| mib * 1_024),
        })
    }

    fn of_record(row: &Row, record: StepRecord) -> Step {
        let end = record.end.unwrap_or_default();
        let state = match (end.cause, end.exit) {
            _ if record.end.is_none() && row.state.is_open() => State::Running,
            _ if record.end.is_none() => State::Cancelled,
            (StepCause::TimeLimit, _) => State::Timeout,
            (StepCause::Memory, _) => State::OutOfMemory,
            (StepCause::Cancelled, _) | (_, Exit { signal: 1.., .. }) => State::Cancelled,
            (_, Exit { code: 0, .. }) => State::Completed,
            _ => State::Failed,
        };

        Step {
            id: StepId::Number(record.number),
            state,
            exit: end.exit,
            ended: record.end.map(|end| end.at).or(row.task.ended),
            cpu_ms: (end.user_ms.saturating_add(end.kernel_ms), end.kernel_ms),
            peak_kib: record.end.map(|end| end.peak_kib),
            record,
        }
    }

    /// The step's full id, such as `12.0` or `12.batch`.
    pub fn id_in(&self, row: &Row) -> String {
        match self.id {
            StepId::Number(number) => format!("{}.{number}", row.id()),
            _ => format!("{}.batch", row.id()),
        }
    }

    /// The job's memory on the step's machines.
    pub fn memory_kib(&self, row: &Row) -> u64 {
        row.memory_kib().saturating_mul(self.record.nodes.into()) / u64::from(row.nodes())
    }

    pub fn tres(&self, row: &Row, units: Units) -> String {
        let record = &self.record;
        let gpus =
            if record.gpus > 0 { format!("gres/gpu={},", record.gpus) } else { String::new() };
        format!(
            "cpu={},{gpus}mem={},node={}",
            record.cpus,
            units.requested(self.memory_kib(row)),
            record.nodes
        )
    }

    pub fn elapsed(&self, now: u64) -> u64 {
        self.ended.unwrap_or(now).saturating_sub(self.record.started) / 1_000
    }
}

/// The job's total and system CPU time on all machines.
pub fn cpu_ms(row: &Row, steps: &[Step]) -> (u64, u64) {
    let elsewhere = steps.iter().filter_map(|step| step.record.end).map(|end| end.elsewhere_ms);
    let own = (row.task.cpu_ms.unwrap_or(0), row.task.kernel_ms.unwrap_or(0));
    elsewhere.fold(own, |(all, kernel), more| {
        (all.saturating_add(more.0), kernel.saturating_add(more.1))
    })
}

/// The worst exit among the steps of `srun`.
pub fn worst_exit(steps: &[Step]) -> Exit {
    let exits = steps.iter().filter(|step| step.id != StepId::Batch).map(|step| step.exit);
    exits.max_by_key(|exit| exit.shell_code()).unwrap_or_default()
}

fn all_of(row: &Row, records: Vec<StepRecord>) -> Vec<Step> {
    Step::of_script(row)
        .into_iter()
        .chain(records.into_iter().map(|record| Step::of_record(row, record)))
        .collect()
}

/// The steps that are known without a further request.
pub fn reported(row: &Row) -> Vec<Step> {
    all_of(
        row,
        if let Some(ReportedSteps::All(records)) = &row.task.steps {
            records.clone()
        } else {
            Vec::new()
        },
    )
}

/// Fetches the steps of each row, and warns about machines that do not answer.
pub async fn of_rows(client: &Client, rows: &[Row]) -> Vec<Vec<Step>> {
    let silent = RefCell::new(BTreeSet::new());
    let failed = RefCell::new(BTreeSet::new());
    let one = async |row: &Row| {
        let is_only_in_log = row.task.steps == Some(ReportedSteps::OnlyInLog);
        // The cluster reveals `work_dir` only for jobs from Slurm's commands that the caller may
        // read.
        let is_on_machine = !row.job.order.work_dir.is_empty()
            && row.task.started.is_some()
            && (row.task.cpu_ms.is_none() || is_only_in_log);
        let Some(host) =
            row.task.host.as_ref().filter(|host| is_on_machine && !silent.borrow().contains(*host))
        else {
            return reported(row);
        };

        let (job, task) = row.path_ids();
        let path = format!("/jobs/{job}/tasks/{task}/files/{}", part(steps::LOG));
        match tokio::time::timeout(READ_WITHIN, client.get_bytes(&path)).await {
            Ok(Ok(log)) => return all_of(row, steps::read_log(&log)),
            Ok(Err(error))
                if !is_only_in_log
                    && (code_of(&error) == "FileNotFound" || !row.state.is_open()) => {}
            Ok(Err(_)) => drop(failed.borrow_mut().insert(host.clone())),
            Err(_) => drop(silent.borrow_mut().insert(host.clone())),
        }
        reported(row)
    };

    let all = stream::iter(rows).map(one).buffered(READS_AT_ONCE).collect().await;

    let hosts: Vec<String> = silent.take().into_iter().chain(failed.take()).collect();
    if !hosts.is_empty() {
        eprintln!(
            "warning: steps are missing, because their records cannot be read from {}",
            crate::hostlist::join(hosts)
        );
    }
    all
}

/// Fetches the selected steps that run now.
pub async fn running<'a>(
    client: &Client,
    selection: &Selection,
    rows: &'a [Row],
) -> Vec<(&'a Row, Step)> {
    let mut found = Vec::new();
    for (row, mut steps) in rows.iter().zip(of_rows(client, rows).await) {
        steps.retain(|step| step.state.is_open() && selection.has_step(row, Some(step.id)));
        // Slurm lists the script last.
        steps.sort_by_key(|step| step.id == StepId::Batch);
        found.extend(steps.into_iter().map(|step| (row, step)));
    }
    found
}
