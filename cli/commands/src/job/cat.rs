//! `lote job cat`: prints the output of a task, or follows it.

mod all;

use anyhow::bail;
use lote_client::jobs::runs;
use lote_client::{Client, code_of, part};
use lote_jobs::follow::task::{FollowedFile, follow, may_run};
use lote_shared::model::OutputTo;
use serde_json::Value;
use std::io::Write;
use std::path::PathBuf;

#[derive(Debug, Clone, clap::Args)]
pub struct Cat {
    /// Id of the job
    job: String,
    /// Id of the task; tasks of a range have their number [default: 1]
    task: Option<String>,
    /// Print the output of all tasks, in the order of their numbers. Exits with 1 if some output is missing
    #[arg(long, conflicts_with = "task")]
    all: bool,
    /// Put the task's input and a tab before each line; without a task, it implies --all
    #[arg(long)]
    tag: bool,
    /// Print stderr instead of stdout.
    #[arg(long, conflicts_with = "file")]
    stderr: bool,
    /// Print this file of the task, e.g. wd/result.txt.
    #[arg(long)]
    file: Option<String>,
    /// Keep printing until the task is completed.
    #[arg(long, short)]
    follow: bool,
    /// Data folder of a running coordinator
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = lote_client::data_dir::parser())]
    data_dir: PathBuf,
}

pub async fn main(cat: &Cat) -> anyhow::Result<()> {
    let client = Client::of(&cat.data_dir)?;
    if cat.all || cat.tag {
        return all::print(&client, cat).await;
    }
    let (job, task) = (&cat.job, cat.task.as_deref().unwrap_or("1"));
    let run = runs::of_task(&client, job, task).await?;
    let printed = Source { cat, run: &run, task }.print(&client, &mut std::io::stdout()).await;
    if cat.task.is_none()
        && let Ok(runs) = runs::of(&client, job).await
    {
        let count = runs.active + runs.running + runs.succeeded + runs.failed;
        if count > 1 {
            eprintln!(
                "lote: the job has more tasks, {count} in all; `lote job cat {job} --all` prints the output of each"
            );
        }
    }
    printed
}

/// One task whose output is printed.
struct Source<'a> {
    cat: &'a Cat,
    /// The id of the job or retry in which the task last ran.
    run: &'a str,
    task: &'a str,
}

impl Source<'_> {
    fn task_path(&self) -> String {
        format!("/jobs/{}/tasks/{}", part(self.run), part(self.task))
    }

    fn file_path(&self) -> String {
        let name = match &self.cat.file {
            Some(file) => file.as_str(),
            None if self.cat.stderr => "stderr.txt",
            None => "stdout.txt",
        };
        format!("{}/files/{}", self.task_path(), part(name))
    }

    async fn print(&self, client: &Client, out: &mut impl Write) -> anyhow::Result<()> {
        let Source { cat, run, task } = *self;
        if cat.follow {
            let (ended, failed) =
                follow(client, run, task, &mut [FollowedFile::new(self.file_path(), out)]).await?;
            if cat.file.is_none() {
                say_where(task, &ended);
            }
            return failed
                .map_or(Ok(()), |error| Err(error.context("reading what the completed task wrote")));
        }
        let mut length = 0;
        let written = client.get_after(&self.file_path(), &mut length, out).await;
        if written.is_ok() && length == 0 && cat.file.is_none() {
            say_where(task, &client.get(&self.task_path()).await?);
        }
        if written.as_ref().is_err_and(|error| code_of(error) == "TaskFilesUnavailable")
            && client
                .get(&self.task_path())
                .await
                .is_ok_and(|task| task["executionInfo"]["startTime"].is_null())
        {
            may_run(client, run, task).await?;
            bail!(
                "task {task} has not started yet: --follow waits for it, `lote inspect task {run} {task}` says why"
            );
        }
        written
    }
}

/// Tells the user the files to which a task's output is redirected.
fn say_where(id: &str, task: &Value) {
    if let Ok(to) = serde_json::from_value::<OutputTo>(task[OutputTo::MEMBER].clone()) {
        eprintln!("lote: task {id}: {}", to.said());
    }
}
