//! `--dry-run`: prints the command of each task, as a shell would read it.

use super::resume::ResumedJob;
use super::{Submit, TaskSet};
use lote_api::submission::Tasks;
use lote_client::options::{client, show};
use lote_terminal::output::Output;
use lote_types::model::OutputTo;
use lote_types::spec::process::SCRIPT_FILE;
use lote_types::typed::lists::fill_plain;
use lote_types::typed::shell;
use serde_json::json;
use std::process::ExitCode;

/// Needs a cluster only with `--resume`.
pub async fn print(submit: &Submit) -> anyhow::Result<ExitCode> {
    let mut task_set = TaskSet::of(submit)?;
    let resumed = match &submit.id {
        Some(job) if submit.resume => {
            ResumedJob::find(&client(&submit.common)?, job, &mut task_set).await?
        }
        _ => None,
    };

    let TaskSet { tasks, command } = &task_set;
    let output = submit.streams.templates();
    let lines: Box<dyn Iterator<Item = String>> = match tasks {
        Tasks::One => Box::new(std::iter::once(line(submit, "1", command, &output))),
        Tasks::Numbers { ranges, width } => {
            Box::new(ranges.iter().flat_map(|range| range.numbers()).map(|number| {
                let id = format!("{number:0width$}", width = *width);
                let words: Vec<String> = command.iter().map(|word| fill_plain(word, &id)).collect();
                line(submit, &id, &words, &output)
            }))
        }
        Tasks::List { first, entries } => {
            let ids = resumed.iter().flat_map(ResumedJob::task_ids).copied().chain(*first..);
            Box::new(ids.zip(entries).map(|(id, entry)| {
                line(
                    submit,
                    &id.to_string(),
                    &entry.command,
                    entry.output.as_deref().unwrap_or(&output),
                )
            }))
        }
    };

    match submit.common.output {
        Output::Json => show(&json!({ "commands": Vec::from_iter(lines) }))?,
        Output::Text => lines.for_each(|line| println!("{line}")),
    }
    Ok(ExitCode::SUCCESS)
}

fn line(submit: &Submit, id: &str, words: &[String], output: &OutputTo) -> String {
    let mut line = match words.last() {
        _ if submit.command.is_empty() => {
            shell::pasted(&[&[SCRIPT_FILE.to_owned()], words].concat())
        }
        Some(script) if submit.shell.is_some() && output.paths().next().is_none() => script.clone(),
        Some(script) if submit.shell.is_some() => format!("( {script} )"),
        _ => shell::pasted(words),
    };

    let arrow = if output.append { ">>" } else { ">" };
    let file = |path: &str| shell::pasted(&[fill_plain(path, id)]);
    if let Some(path) = &output.stdout {
        line += &format!(" {arrow} {}", file(path));
    }
    match &output.stderr {
        Some(_) if output.stderr == output.stdout => line + " 2>&1",
        Some(path) => format!("{line} 2{arrow} {}", file(path)),
        None => line,
    }
}
