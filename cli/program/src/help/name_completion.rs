//! Shell completion for the names of pools, jobs, tasks, nodes and hosts.
//!
//! The id of an argument decides which names complete it, so a new command needs no change in this
//! file.

use anyhow::Context;
use clap::{Arg, Command};
use lote_api::capacity::usage::LimitList;
use lote_api::job_status::job_views::JobView;
use lote_api::routes;
use lote_api::task_details::task_views::TaskQuery;
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::{reference, views};
use lote_client::{Client, azure_routes};
use lote_commands::job::list::{JobListFilter, fetch_newest};
use lote_terminal::outln;
use lote_types::model::{JobId, JobLabel};
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for fetching names. It is short, because the user's shell blocks during completion.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const NAMES_MAX: usize = 2_000;
/// The commands that change a job, and so never take its name.
const REFUSING_NAMES: [&str; 8] =
    ["cancel", "kill", "delete", "rm", "hold", "release", "signal", "set"];

const BASH: &str = r#"
_lote_names() {
    mapfile -t COMPREPLY < <(lote names -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
    [ ${#COMPREPLY[@]} -gt 0 ] || _lote "$@"
}
complete -F _lote_names -o bashdefault -o default lote
"#;
const ZSH: &str = r#"
_lote_names() {
    local -a names
    names=(${(f)"$(lote names -- "${(@)words[2,CURRENT]}" 2>/dev/null)"})
    if (( ${#names} )); then compadd -a names; else _lote "$@"; fi
}
compdef _lote_names lote
"#;
const FISH: &str = r#"
complete -c lote -f -a '(lote names -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)'
"#;

/// Returns the shell code that adds the completion of names to clap's script.
pub fn script(shell: clap_complete::Shell) -> &'static str {
    match shell {
        clap_complete::Shell::Bash => BASH,
        clap_complete::Shell::Zsh => ZSH,
        clap_complete::Shell::Fish => FISH,
        _ => "",
    }
}

#[derive(Debug, clap::Args)]
pub struct NamesArguments {
    #[command(flatten)]
    common: ClientOptions,
    /// The words after `lote`; the last one may be incomplete
    #[arg(last = true)]
    words: Vec<String>,
}

/// Returns the argument id of the last word, and the earlier values by their ids. Returns `None` if
/// the last word is not an argument.
fn find_current_argument(
    root: &Command,
    words: &[String],
) -> Option<(String, BTreeMap<String, String>)> {
    let (_, before) = words.split_last()?;
    let mut command = root;
    let mut earlier_values = BTreeMap::new();
    let mut position = 0;
    let mut option: Option<&Arg> = None;

    for word in before {
        if let Some(pending) = option.take() {
            earlier_values.insert(pending.get_id().to_string(), word.clone());
        } else if word == "--" {
            return None;
        } else if let Some(long) = word.strip_prefix("--") {
            option = command
                .get_arguments()
                .find(|arg| arg.get_long() == Some(long))
                .filter(|arg| arg.get_action().takes_values());
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else {
            let id = positional_id(command, position)?;
            earlier_values.insert(id, word.clone());
            position += 1;
        }
    }

    // The name of a new resource cannot be completed.
    let names_new_resource = ["create", "submit"].contains(&command.get_name()) && option.is_none();
    let id = match option {
        Some(option) => option.get_id().to_string(),
        None => positional_id(command, position).filter(|_| !names_new_resource)?,
    };
    Some((id, earlier_values))
}

/// The id of the positional argument at `position`. The last argument may take several values.
fn positional_id(command: &Command, position: usize) -> Option<String> {
    let positionals: Vec<&Arg> = command.get_positionals().collect();
    let argument = positionals
        .get(position)
        .or_else(|| positionals.last().filter(|last| last.get_action().takes_values()))?;
    Some(argument.get_id().to_string())
}

async fn fetch_names(
    client: &Client,
    id: &str,
    earlier_values: &BTreeMap<String, String>,
    words: &[String],
) -> anyhow::Result<Vec<String>> {
    Ok(match id {
        "pool" => {
            let pools = client.ask_list(azure_routes::LIST_POOLS, NAMES_MAX).await?;
            pools.into_iter().map(|pool| pool.id).collect()
        }
        "schedule" => {
            let schedules = client.ask_list(azure_routes::LIST_SCHEDULES, NAMES_MAX).await?;
            schedules.into_iter().map(|schedule| schedule.id).collect()
        }
        "job" | "after" | "attach" => {
            let (newest, _) = fetch_newest(client, &JobListFilter::default(), NAMES_MAX).await?;
            newest.into_iter().flat_map(|job| job_words(job, words)).collect()
        }
        // A stage's name is an id that its user has chosen.
        "stage" => {
            let (newest, _) = fetch_newest(client, &JobListFilter::default(), NAMES_MAX).await?;
            let ids = newest.into_iter().filter(|job| !job.is_retry).map(|job| job.id);
            ids.filter(|id| JobLabel::generated_stem(id).is_none()).collect()
        }
        "task" | "tasks" => {
            let job = earlier_values.get("job").context("it is not there yet")?;
            let job = reference::resolve_any(client, job).await?;
            let query = TaskQuery { limit: Some(NAMES_MAX), ..TaskQuery::default() };
            views::tasks(client, &job, query).await?.into_iter().map(|task| task.id).collect()
        }
        "node" => {
            let pool = earlier_values.get("pool").context("it is not there yet")?;
            let nodes = client.ask_list(azure_routes::LIST_NODE_IDS.at([pool]), NAMES_MAX).await?;
            nodes.into_iter().map(|node| node.id).collect()
        }
        "host" => lote_client::find_members::hosts(client)
            .await?
            .into_iter()
            .map(|host| host.name)
            .collect(),
        "needs" => {
            let LimitList { limits } = client.ask(routes::LIST_LIMITS).await?;
            limits.into_iter().map(|limit| limit.name).collect()
        }
        _ => Vec::new(),
    })
}

/// The words by which the command in `words` can refer to a job.
fn job_words(job: JobView, words: &[String]) -> impl Iterator<Item = String> {
    let takes_names = !words.iter().take(2).any(|word| REFUSING_NAMES.contains(&word.as_str()));
    let name = job.label.name;
    let name = name.filter(|name| takes_names && JobId::new(name).is_ok());

    // `lote queue` does not show a generated id, so it is offered only once it has been begun.
    let is_id_wanted = JobLabel::generated_stem(&job.id)
        .is_none_or(|stem| words.last().is_some_and(|typed| typed.len() > stem.len()));
    [Some(format!("@{}", job.number)), name, is_id_wanted.then_some(job.id)].into_iter().flatten()
}

/// `lote names`: prints the names that start with the last word.
pub async fn main(root: Command, arguments: NamesArguments) -> anyhow::Result<()> {
    // Bash splits `@3` into two words.
    let words = arguments.words.chunk_by(|word, _| word == "@");
    let words: Vec<String> = words.map(<[String]>::concat).collect();
    let Some((id, earlier_values)) = find_current_argument(&root, &words) else {
        return Ok(());
    };
    let client = client(&arguments.common)?;
    let names = fetch_names(&client, &id, &earlier_values, &words);
    let mut names = tokio::time::timeout(RESPONSE_TIMEOUT, names).await??;
    names.dedup();

    let prefix = words.last().map_or("", String::as_str);
    names.iter().filter(|name| name.starts_with(prefix)).for_each(|name| outln!("{name}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn words_are_known_by_their_place() {
        let root = crate::LoteArguments::command();
        let find = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            find_current_argument(&root, &words).map(|(id, _)| id)
        };
        for (line, id) in [
            ("job cat ", Some("job")),
            ("job cat frames ", Some("task")),
            ("job submit --pool ", Some("pool")),
            ("job submit --wait --after fr", Some("after")),
            ("shell --attach ", Some("attach")),
            ("make lo", Some("stage")),
            ("make loud --pool ", Some("pool")),
            ("job cancel frames 1 2 ", Some("tasks")),
            ("node cat mine ", Some("node")),
            ("host drain ", Some("host")),
            ("inspect task frames ", Some("task")),
            ("pool create ", None),
            ("job submit -- ./x ", None),
            ("jo", None),
        ] {
            assert_eq!(find(line).as_deref(), id, "{line}");
        }
        let words = ["job", "cat", "frames", ""].map(str::to_owned);
        assert_eq!(find_current_argument(&root, &words).unwrap().1["job"], "frames");
    }
}
