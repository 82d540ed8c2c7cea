//! `lote logs --all`, `--failed` and `--tag`: the output of a job's tasks, one after the other.

use super::{CatArguments, TaskOutputSource};
use anyhow::{bail, ensure};
use futures::{StreamExt, stream};
use lote_api::task_details::task_views::{TaskStatus, TaskView};
use lote_client::Client;
use lote_client::jobs::views;
use lote_client::reporting::api_error;
use lote_terminal::output::one_line;
use lote_terminal::{Output, note};
use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};

/// Maximum number of outputs that are prefetched.
const PREFETCH_COUNT_MAX: usize = 16;
/// Maximum size of a prefetched output. A longer output is streamed after the preceding outputs
/// have been printed.
const PREFETCH_BYTES_MAX: usize = 64 * 1_024;
/// Maximum number of unreadable outputs that get their own message.
const REPORTED_ERRORS_MAX: usize = 5;

pub(super) async fn print(client: &Client, arguments: &CatArguments) -> anyhow::Result<()> {
    let mut rows = views::task_table(client, &arguments.job).await?;
    if let Some(task) = &arguments.task {
        rows.retain(|row| row.id.eq_ignore_ascii_case(task));
        ensure!(
            !rows.is_empty(),
            "the job `{0}` has no task `{task}`; `lote job tasks {0}` lists its tasks",
            arguments.job
        );
    }

    if arguments.failed {
        // A task that was cancelled while it waited has no output.
        rows.retain(|row| {
            row.status == TaskStatus::Failed && (row.run_ms.is_some() || row.ran_in.is_some())
        });
        if rows.is_empty() {
            note!("no task of this job failed while running, so there is no output to show");
        }
    }

    let rows = with_warm_tasks(rows);
    let fetched = stream::iter(&rows)
        .map(|row| async move { (row, prefetch_output(client, arguments, row).await) });
    let mut fetched = fetched.buffered(PREFETCH_COUNT_MAX);
    let mut missing = 0;
    while let Some((row, prefetched)) = fetched.next().await {
        let tag = arguments.tag.then(|| one_line(row.input_or_id()));
        let mut out =
            TaggingWriter { tag, is_mid_line: false, out: BufWriter::new(Output::Stdout) };
        if arguments.failed && !arguments.tag {
            writeln!(out, "==> {} <==", heading(row))?;
        }

        let printed = match prefetched {
            Some(bytes) => Ok(out.write_all(&bytes)?),
            None => stream_output(client, arguments, row, &mut out).await,
        };
        out.finish(arguments.failed || arguments.tag)?;

        let Err(error) = printed else { continue };
        if error.is::<io::Error>() {
            return Err(error);
        }

        missing += 1;
        if missing <= REPORTED_ERRORS_MAX {
            note!("task {}: {}", row.id, api_error::format_error(&error));
        }
    }

    ensure!(
        missing == 0,
        "the output of {missing} of {} tasks is missing or incomplete",
        rows.len()
    );
    Ok(())
}

/// Lets one row for each warm task stand for all the calls that ran in it.
fn with_warm_tasks(mut rows: Vec<TaskView>) -> Vec<TaskView> {
    for row in &mut rows {
        if let Some(warm_task) = row.ran_in.take() {
            *row = TaskView { id: warm_task, exit_code: None, ..std::mem::take(row) };
        }
    }

    let mut seen = BTreeSet::new();
    rows.retain(|row| seen.insert(row.id.clone()));
    rows
}

/// Names a failed task above its output.
fn heading(row: &TaskView) -> String {
    let input = row.input.as_ref().map(|input| format!(" ({input})")).unwrap_or_default();
    let exit_code = row.exit_code.map(|code| format!(": exit code {code}")).unwrap_or_default();
    one_line(&format!("task {}{input}{exit_code}", row.id))
}

/// The whole output of an ended task, if it is short and readable.
async fn prefetch_output(
    client: &Client,
    arguments: &CatArguments,
    row: &TaskView,
) -> Option<Vec<u8>> {
    if row.run_ms.is_none() || row.output_to.is_some() {
        return None;
    }

    let mut bytes = vec![0; PREFETCH_BYTES_MAX];
    let source = TaskOutputSource { arguments, run: &row.run, task: &row.id };
    let length = source.copy(client, &mut bytes.as_mut_slice()).await.ok()?;
    bytes.truncate(length as usize);
    Some(bytes)
}

async fn stream_output(
    client: &Client,
    arguments: &CatArguments,
    row: &TaskView,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    match row.status {
        TaskStatus::NotRun => bail!("the job ended before the task started"),
        TaskStatus::Waiting if !arguments.follow && arguments.attempt.is_none() => {
            bail!("the task is waiting; use --follow to wait for it to finish")
        }
        _ => {
            TaskOutputSource { arguments, run: &row.run, task: &row.id }.print(client, out).await?
        }
    }
    ensure!(
        arguments.follow || arguments.attempt.is_some() || !row.status.is_open(),
        "the task is running; use --follow to wait for it to finish"
    );
    Ok(())
}

/// Puts the tag and a tab before each line. Without a tag, the bytes pass unchanged.
struct TaggingWriter<W> {
    tag: Option<String>,
    is_mid_line: bool,
    out: W,
}

impl<W: Write> TaggingWriter<W> {
    /// With `ends_line`, interrupts an open line, so that the next tag or heading starts a line.
    fn finish(mut self, ends_line: bool) -> io::Result<()> {
        if ends_line && self.is_mid_line {
            self.out.write_all(b"\n")?;
        }
        self.out.flush()
    }
}

impl<W: Write> Write for TaggingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            if let Some(tag) = self.tag.as_ref().filter(|_| !self.is_mid_line) {
                write!(self.out, "{tag}\t")?;
            }
            self.out.write_all(line)?;
            self.is_mid_line = !line.ends_with(b"\n");
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
