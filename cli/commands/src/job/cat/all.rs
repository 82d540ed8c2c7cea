//! `lote job cat --all` and `--tag`: the output of a job's tasks, one task after the other.

use super::{Cat, Source};
use anyhow::{bail, ensure};
use futures::{StreamExt, stream};
use lote_api::tasks::{TaskRow, TaskStatus};
use lote_client::jobs::runs;
use lote_client::{Client, refused};
use lote_terminal::output::one_line;
use std::io::{self, BufWriter, Write};

/// Maximum number of outputs that are prefetched.
const AHEAD: usize = 16;
/// Maximum size of a prefetched output. A longer output is streamed after the preceding outputs
/// have been printed.
const AHEAD_BYTES: usize = 64 * 1_024;
/// Maximum number of unreadable outputs that get their own message.
const EXPLAINED_MAX: usize = 5;

pub(super) async fn print(client: &Client, cat: &Cat) -> anyhow::Result<()> {
    let mut rows = runs::rows(client, &cat.job).await?;
    if let Some(task) = &cat.task {
        rows.retain(|row| row.id.eq_ignore_ascii_case(task));
        ensure!(
            !rows.is_empty(),
            "the job `{0}` has no task `{task}`; `lote job tasks {0}` lists its tasks",
            cat.job
        );
    }

    let fetched =
        stream::iter(&rows).map(|row| async move { (row, short_output(client, cat, row).await) });
    let mut fetched = fetched.buffered(AHEAD);
    let mut missing = 0;
    while let Some((row, short)) = fetched.next().await {
        let tag = cat.tag.then(|| one_line(row.input_or_id()));
        let mut out = Tagged { tag, is_mid_line: false, out: BufWriter::new(io::stdout()) };
        let printed = match short {
            Some(bytes) => Ok(out.write_all(&bytes)?),
            None => stream_output(client, cat, row, &mut out).await,
        };
        out.finish()?;

        let Err(error) = printed else { continue };
        if error.is::<io::Error>() {
            return Err(error);
        }

        missing += 1;
        if missing <= EXPLAINED_MAX {
            let task = format!("task {}", row.id);
            let why = refused::text(&error);
            // Some errors name the task themselves.
            if why.starts_with(&format!("{task} ")) {
                eprintln!("lote: {why}");
            } else {
                eprintln!("lote: {task}: {why}");
            }
        }
    }

    ensure!(
        missing == 0,
        "the output of {missing} of {} tasks is missing or incomplete",
        rows.len()
    );
    Ok(())
}

/// The whole output of an ended task, if it is short and readable.
async fn short_output(client: &Client, cat: &Cat, row: &TaskRow) -> Option<Vec<u8>> {
    if row.run_ms.is_none() || row.is_redirected {
        return None;
    }

    let mut bytes = vec![0; AHEAD_BYTES];
    let source = Source { cat, run: &row.run, task: &row.id };
    let length = source.copy(client, &mut bytes.as_mut_slice()).await.ok()?;
    bytes.truncate(length as usize);
    Some(bytes)
}

async fn stream_output(
    client: &Client,
    cat: &Cat,
    row: &TaskRow,
    out: &mut impl Write,
) -> anyhow::Result<()> {
    match row.status {
        TaskStatus::NotRun => bail!("the job ended before the task started"),
        TaskStatus::Waiting if !cat.follow => {
            bail!("the task is waiting; --follow waits for its end")
        }
        _ => Source { cat, run: &row.run, task: &row.id }.print(client, out).await?,
    }
    ensure!(cat.follow || !row.status.is_open(), "the task is running; --follow waits for its end");
    Ok(())
}

/// Puts the tag and a tab before each line. Without a tag, the bytes pass unchanged.
struct Tagged<W> {
    tag: Option<String>,
    is_mid_line: bool,
    out: W,
}

impl<W: Write> Tagged<W> {
    /// Interrupts an open line, so that the next task's tag starts a line.
    fn finish(mut self) -> io::Result<()> {
        if self.is_mid_line {
            self.out.write_all(b"\n")?;
        }
        self.out.flush()
    }
}

impl<W: Write> Write for Tagged<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tag) = &self.tag else { return self.out.write(bytes) };
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            if !self.is_mid_line {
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
