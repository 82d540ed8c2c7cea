//! Shell completion for the names of pools, jobs, tasks, nodes and hosts.
//!
//! The id of an argument decides which names complete it, so a new command needs no change in this
//! file.

use anyhow::Context;
use clap::{Arg, Command};
use lote_api::usage::Limits;
use lote_client::options::{ClientOptions, client};
use lote_client::{Client, part};
use lote_commands::job::list::{Filter, newest};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for fetching names. It is short, because the user's shell blocks during completion.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const SHOWN_MAX: usize = 2_000;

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
pub struct Arguments {
    #[command(flatten)]
    common: ClientOptions,
    /// The words after `lote`; the last one may be incomplete
    #[arg(last = true)]
    words: Vec<String>,
}

/// Returns the argument id of the last word, and the earlier values by their ids. Returns `None` if
/// the last word is not an argument.
fn wanted(root: &Command, words: &[String]) -> Option<(String, BTreeMap<String, String>)> {
    let (_, before) = words.split_last()?;
    let mut command = root;
    let mut known = BTreeMap::new();
    let mut place = 0;
    let mut option: Option<&Arg> = None;

    for word in before {
        if let Some(named) = option.take() {
            known.insert(named.get_id().to_string(), word.clone());
        } else if word == "--" {
            return None;
        } else if let Some(long) = word.strip_prefix("--") {
            option = command
                .get_arguments()
                .find(|arg| arg.get_long() == Some(long))
                .filter(|arg| arg.get_action().takes_values());
        } else if let Some(below) = command.find_subcommand(word) {
            command = below;
        } else {
            let id = at(command, place)?;
            known.insert(id, word.clone());
            place += 1;
        }
    }

    // The name of a new resource cannot be completed.
    let is_made = ["create", "submit"].contains(&command.get_name()) && option.is_none();
    let id = match option {
        Some(option) => option.get_id().to_string(),
        None => at(command, place).filter(|_| !is_made)?,
    };
    Some((id, known))
}

/// The id of the positional argument at `place`. The last argument may take several values.
fn at(command: &Command, place: usize) -> Option<String> {
    let all: Vec<&Arg> = command.get_positionals().collect();
    let found =
        all.get(place).or_else(|| all.last().filter(|last| last.get_action().takes_values()))?;
    Some(found.get_id().to_string())
}

async fn names(
    client: &Client,
    id: &str,
    known: &BTreeMap<String, String>,
) -> anyhow::Result<Vec<String>> {
    let of = |name: &str| known.get(name).map(|name| part(name)).context("it is not there yet");
    let ids = |found: Vec<Value>| {
        found.iter().filter_map(|one| one["id"].as_str().map(str::to_owned)).collect()
    };

    Ok(match id {
        "pool" => ids(client.list("/pools", SHOWN_MAX).await?),
        "schedule" => ids(client.list("/jobschedules", SHOWN_MAX).await?),
        "job" | "after" | "attach" => {
            let (newest, _) = newest(client, &Filter::default(), SHOWN_MAX).await?;
            newest.into_iter().map(|job| job.job).collect()
        }
        "task" | "tasks" => {
            ids(client.list(&format!("/jobs/{}/tasks", of("job")?), SHOWN_MAX).await?)
        }
        "node" => ids(client.list(&format!("/pools/{}/nodes", of("pool")?), SHOWN_MAX).await?),
        "host" => {
            lote_client::members::hosts(client).await?.into_iter().map(|host| host.name).collect()
        }
        "needs" => {
            let Limits { limits } = client.fetch("/lote/limits").await?;
            limits.into_iter().map(|limit| limit.name).collect()
        }
        _ => Vec::new(),
    })
}

/// `lote names`: prints the names that start with the last word.
pub async fn main(root: Command, arguments: Arguments) -> anyhow::Result<()> {
    let Some((id, known)) = wanted(&root, &arguments.words) else { return Ok(()) };
    let client = client(&arguments.common)?;
    let found = tokio::time::timeout(ANSWER_WITHIN, names(&client, &id, &known)).await??;

    let begun = arguments.words.last().map_or("", String::as_str);
    found.iter().filter(|name| name.starts_with(begun)).for_each(|name| println!("{name}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn words_are_known_by_their_place() {
        let root = crate::Arguments::command();
        let find = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            wanted(&root, &words).map(|(id, _)| id)
        };
        for (line, id) in [
            ("job cat ", Some("job")),
            ("job cat frames ", Some("task")),
            ("job submit --pool ", Some("pool")),
            ("job submit --wait --after fr", Some("after")),
            ("shell --attach ", Some("attach")),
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
        assert_eq!(wanted(&root, &words).unwrap().1["job"], "frames");
    }
}
