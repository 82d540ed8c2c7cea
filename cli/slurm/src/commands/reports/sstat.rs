//! `sstat`: the processor time and memory of running jobs. Workers measure a job as a whole, so its
//! one line covers all of its steps.

use super::{FORMAT, HELP, NO_HEADER, PARSABLE, PARSABLE_2, VERSION};
use crate::formats::accounting_table::{self, AccountingTable, ColumnWidths, MemoryUnits};
use crate::formats::job_states::SlurmState;
use crate::formats::times;
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use crate::selection::{JobSelection, StepId};
use anyhow::{Context, ensure};
use lote_api::job_status::job_filter::TaskDetail;
use lote_api::routes;
use lote_jobs::submit::options::getopt::ValueKind::{Nothing, Value};
use lote_jobs::submit::options::getopt::{alias, works};
use lote_terminal::errln;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand {
    name: "sstat",
    options: &[
        works(
            "allsteps",
            'a',
            Nothing,
            "the same as the default: the line `N.batch` covers all steps on all nodes",
        ),
        alias("fields", "format", Value),
        FORMAT,
        HELP,
        works("helpformat", 'e', Nothing, "lists the available columns"),
        works("jobs", 'j', Value, "shows only jobs with these numbers"),
        works("noconvert", ' ', Nothing, "prints memory in bytes"),
        NO_HEADER,
        PARSABLE,
        PARSABLE_2,
        VERSION,
    ],
    operands: "[JOB…]",
};

const DEFAULT_FORMAT: &str = "JobID,MaxRSS,MaxRSSNode,AveRSS,AveCPU,NTasks";
/// The known columns and their widths. The columns that Lote does not measure stay empty.
const COLUMNS: ColumnWidths = &[
    ("AveCPU", 10),
    ("AveDiskRead", 12),
    ("AveDiskWrite", 12),
    ("AvePages", 10),
    ("AveRSS", 10),
    ("AveVMSize", 10),
    ("JobID", -12),
    ("MaxDiskRead", 12),
    ("MaxDiskWrite", 12),
    ("MaxPages", 8),
    ("MaxRSS", 10),
    ("MaxRSSNode", 10),
    ("MaxRSSTask", 10),
    ("MaxVMSize", 10),
    ("MinCPU", 10),
    ("NodeList", 20),
    ("NTasks", 8),
    ("TRESUsageInAve", 14),
    ("TRESUsageInTot", 14),
];

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, report)
}

async fn report(invocation: SlurmInvocation) -> anyhow::Result<String> {
    if invocation.has("helpformat") {
        return Ok(accounting_table::list_column_names(COLUMNS));
    }

    let mut table = AccountingTable::new(&invocation, COLUMNS, DEFAULT_FORMAT)?;
    let units = MemoryUnits::from_invocation(&invocation)?;
    let mut selection =
        JobSelection::from_invocation(&invocation, invocation.operands.iter().map(String::as_str))?;
    ensure!(!selection.ids.is_empty(), "specify a job, as in `sstat -j 12`");
    for id in &selection.ids {
        ensure!(
            id.step.is_none_or(|step| step == StepId::Batch),
            "steps are not measured separately; use `sstat -j {}` for the whole job",
            id.job
        );
    }

    selection.states = Some(vec![SlurmState::Running]);
    let client = invocation::client()?;
    let rows = selection.fetch_rows_once_started(&client, TaskDetail::Open).await?;
    for id in selection.ids.iter().filter(|id| !rows.iter().any(|row| id.matches(row))) {
        errln!(
            "sstat: error: no steps running for job {}; for a job that has ended, use sacct or \
             seff",
            id.job
        );
    }

    for row in &rows {
        let machines = client.ask(routes::TASK_USAGE.at(row.ids())).await?;

        let mut cpu_ms = 0;
        let mut memory_kib = 0;
        let mut largest = (0, "");
        for machine in &machines {
            let usage = machine.used.as_ref().with_context(|| machine.lines().concat())?;
            (cpu_ms, memory_kib) = (cpu_ms + usage.cpu_ms, memory_kib + usage.memory_mib * 1_024);
            largest = largest.max((usage.peak_kib, &machine.machine));
        }

        table.add_row(|name| match name {
            "JobID" => format!("{}.batch", row.id()),
            "AveCPU" | "MinCPU" => times::long(cpu_ms / 1_000),
            "AveRSS" => units.format_measured(memory_kib),
            "MaxRSS" => units.format_measured(largest.0),
            "MaxRSSNode" => largest.1.to_owned(),
            "NodeList" => row.host_list(),
            "NTasks" => "1".to_owned(),
            "TRESUsageInAve" | "TRESUsageInTot" => {
                format!(
                    "cpu={},mem={}",
                    times::long(cpu_ms / 1_000),
                    units.format_measured(memory_kib)
                )
            }
            _ => String::new(),
        });
    }
    Ok(table.text)
}
