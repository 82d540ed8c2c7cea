//! The steps of jobs as `sacct` and `squeue --steps` show them: from the job's machine while the
//! job runs, and from the cluster after the job has ended.

use crate::formats::accounting_table::MemoryUnits;
use crate::formats::job_rows::JobRow;
use crate::formats::job_states::SlurmState;
use crate::selection::{JobSelection, StepId};
use futures::{StreamExt, stream};
use lote_api::errors::Code;
use lote_client::{Client, azure_routes, has_code};
use lote_terminal::errln;
use lote_types::spec::slurm::steps;
use lote_types::spec::slurm::steps::{ReportedSteps, StepCause, StepExit, StepRecord};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

const CONCURRENT_READS_MAX: usize = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A step of `srun`, or the job's script.
#[derive(Debug, Clone)]
pub struct JobStep {
    pub id: StepId,
    pub record: StepRecord,
    pub state: SlurmState,
    pub exit: StepExit,
    pub ended: Option<u64>,
    pub cpu_time: CpuTime,
    pub peak_kib: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub struct CpuTime {
    pub total_ms: u64,
    /// The part of the total that was spent in the kernel.
    pub kernel_ms: u64,
}

impl CpuTime {
    pub fn user_ms(self) -> u64 {
        self.total_ms.saturating_sub(self.kernel_ms)
    }

    /// The time that the job's processes took on its first machine.
    fn on_first_machine(row: &JobRow) -> CpuTime {
        CpuTime {
            total_ms: row.task.cpu_ms.unwrap_or(0),
            kernel_ms: row.task.kernel_ms.unwrap_or(0),
        }
    }
}

impl JobStep {
    /// Builds the `batch` step, which stands for the job's script. Its usage includes that of the
    /// steps on the script's machine.
    fn for_script(row: &JobRow) -> Option<JobStep> {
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

        Some(JobStep {
            id: StepId::Batch,
            record,
            state: if matches!(
                row.state,
                SlurmState::Timeout | SlurmState::NodeFail | SlurmState::Preempted
            ) {
                SlurmState::Cancelled
            } else {
                row.state
            },
            exit: row.script_exit(),
            ended: task.ended,
            cpu_time: CpuTime::on_first_machine(row),
            peak_kib: task.peak_mib.map(|mib| mib * 1_024),
        })
    }

    fn from_record(row: &JobRow, record: StepRecord) -> JobStep {
        let end = record.end.unwrap_or_default();
        let state = match (end.cause, end.exit) {
            _ if record.end.is_none() && row.state.is_open() => SlurmState::Running,
            _ if record.end.is_none() => SlurmState::Cancelled,
            (StepCause::TimeLimit, _) => SlurmState::Timeout,
            (StepCause::Memory, _) => SlurmState::OutOfMemory,
            (StepCause::Cancelled, _) | (_, StepExit { signal: 1.., .. }) => SlurmState::Cancelled,
            (_, StepExit { code: 0, .. }) => SlurmState::Completed,
            _ => SlurmState::Failed,
        };

        JobStep {
            id: StepId::Number(record.number),
            state,
            exit: end.exit,
            ended: record.end.map(|end| end.at).or(row.task.ended),
            cpu_time: CpuTime {
                total_ms: end.user_ms.saturating_add(end.kernel_ms),
                kernel_ms: end.kernel_ms,
            },
            peak_kib: record.end.map(|end| end.peak_kib),
            record,
        }
    }

    /// The step's full id, such as `12.0` or `12.batch`.
    pub fn full_id(&self, row: &JobRow) -> String {
        match self.id {
            StepId::Number(number) => format!("{}.{number}", row.id()),
            _ => format!("{}.batch", row.id()),
        }
    }

    /// The job's memory on the step's machines.
    pub fn memory_kib(&self, row: &JobRow) -> u64 {
        row.memory_kib().saturating_mul(self.record.nodes.into()) / u64::from(row.nodes())
    }

    pub fn tres(&self, row: &JobRow, units: MemoryUnits) -> String {
        let record = &self.record;
        let gpus =
            if record.gpus > 0 { format!("gres/gpu={},", record.gpus) } else { String::new() };
        format!(
            "cpu={},{gpus}mem={},node={}",
            record.cpus,
            units.format_requested(self.memory_kib(row)),
            record.nodes
        )
    }

    pub fn elapsed(&self, now: u64) -> u64 {
        self.ended.unwrap_or(now).saturating_sub(self.record.started) / 1_000
    }
}

/// The job's CPU time on all machines.
pub fn cpu_time(row: &JobRow, steps: &[JobStep]) -> CpuTime {
    let remote = steps.iter().filter_map(|step| step.record.end).map(|end| end.elsewhere_ms);
    remote.fold(CpuTime::on_first_machine(row), |sum, (total_ms, kernel_ms)| CpuTime {
        total_ms: sum.total_ms.saturating_add(total_ms),
        kernel_ms: sum.kernel_ms.saturating_add(kernel_ms),
    })
}

/// The worst exit among the steps of `srun`.
pub fn worst_exit(steps: &[JobStep]) -> StepExit {
    let exits = steps.iter().filter(|step| step.id != StepId::Batch).map(|step| step.exit);
    exits.max_by_key(|exit| exit.shell_code()).unwrap_or_default()
}

fn from_records(row: &JobRow, records: Vec<StepRecord>) -> Vec<JobStep> {
    JobStep::for_script(row)
        .into_iter()
        .chain(records.into_iter().map(|record| JobStep::from_record(row, record)))
        .collect()
}

/// The steps that are known without a further request.
pub fn reported(row: &JobRow) -> Vec<JobStep> {
    from_records(
        row,
        if let Some(ReportedSteps::All(records)) = &row.task.steps {
            records.clone()
        } else {
            Vec::new()
        },
    )
}

/// Fetches the steps of each row, and warns about machines that do not answer.
pub async fn fetch_for_rows(client: &Client, rows: &[JobRow]) -> Vec<Vec<JobStep>> {
    let timed_out_hosts = RefCell::new(BTreeSet::new());
    let failed_hosts = RefCell::new(BTreeSet::new());
    let fetch_steps = async |row: &JobRow| {
        let is_only_in_log = row.task.steps == Some(ReportedSteps::OnlyInLog);
        // The cluster reveals `work_dir` only for jobs from Slurm's commands that the caller may
        // read.
        let is_on_machine = !row.job.slurm_options.work_dir.is_empty()
            && row.task.started.is_some()
            && (row.task.cpu_ms.is_none() || is_only_in_log);
        let Some(host) = row
            .task
            .host
            .as_ref()
            .filter(|host| is_on_machine && !timed_out_hosts.borrow().contains(*host))
        else {
            return reported(row);
        };

        let [run, task] = row.ids();
        let file = azure_routes::TASK_FILE.at([run, task, steps::LOG]);
        match tokio::time::timeout(READ_TIMEOUT, client.get_bytes(&file)).await {
            Ok(Ok(log)) => return from_records(row, steps::read_log(&log)),
            Ok(Err(error))
                if !is_only_in_log
                    && (has_code(&error, Code::FileNotFound) || !row.state.is_open()) => {}
            Ok(Err(_)) => drop(failed_hosts.borrow_mut().insert(host.clone())),
            Err(_) => drop(timed_out_hosts.borrow_mut().insert(host.clone())),
        }
        reported(row)
    };

    let steps_by_row =
        stream::iter(rows).map(fetch_steps).buffered(CONCURRENT_READS_MAX).collect().await;

    let hosts: Vec<String> =
        timed_out_hosts.take().into_iter().chain(failed_hosts.take()).collect();
    if !hosts.is_empty() {
        errln!(
            "warning: some steps are not listed, because their records could not be read from {}",
            crate::hostlist::join(hosts)
        );
    }
    steps_by_row
}

/// Fetches the selected steps that run now.
pub async fn fetch_running<'a>(
    client: &Client,
    selection: &JobSelection,
    rows: &'a [JobRow],
) -> Vec<(&'a JobRow, JobStep)> {
    let mut running = Vec::new();
    for (row, mut steps) in rows.iter().zip(fetch_for_rows(client, rows).await) {
        steps.retain(|step| step.state.is_open() && selection.has_step(row, Some(step.id)));
        // Slurm lists the script last.
        steps.sort_by_key(|step| step.id == StepId::Batch);
        running.extend(steps.into_iter().map(|step| (row, step)));
    }
    running
}
