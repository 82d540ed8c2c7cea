//! The options of `lote make`, and the options of `lote submit` that they stand for.

use super::shell_line;
use crate::submit::{SubmitArguments, lists};
use anyhow::{Context, bail, ensure};
use clap::Arg;
use clap::builder::Resettable;
use lote_api::stored_jobs::local_facts::StageOrigin;
use lote_shared::machine_id;
use lote_types::spec::stored_job::{STORAGE_PREFIX, is_container_name};

/// The ids of the options that `lote make` implies or refuses, or that a stored job cannot use.
const HIDDEN_OPTIONS: [&str; 18] = [
    "after",
    "after_any",
    "append",
    "begin",
    "collect",
    "cwd",
    "here",
    "hold",
    "id",
    "name",
    "no_stdin",
    "resume",
    "shell",
    "stderr",
    "stdin",
    "stdout",
    "sync",
    "wait",
];
/// The length of the longest name of a container.
const NAME_BYTES_MAX: usize = 63;

#[derive(Debug, clap::Args)]
#[command(mut_args(adapt_option))]
pub struct MakeArguments {
    /// Name of the stage. It is the job's id, and later stages read its results as `lote:NAME/`
    #[arg(value_name = "NAME")]
    stage: String,
    #[command(flatten)]
    submit: SubmitArguments,
}

/// Fits an option of `lote submit` to `lote make`.
fn adapt_option(option: Arg) -> Arg {
    let id = option.get_id().to_string();
    let option = if HIDDEN_OPTIONS.contains(&id.as_str()) { option.hide(true) } else { option };
    match id.as_str() {
        "command" => option.required(true).value_name("LINE").help(
            "Command line for bash, in single quotes. A task fails at the first command that \
             fails, even inside a pipe. Each argument after `:::` becomes a task",
        ),
        "patterns" => option.required(true).help(
            "Store the matching files or folders that a task makes, e.g. `{.}.png`, `out/*.csv` or \
             `tables/`; can be repeated. A task fails if it has none",
        ),
        "store_in" => option.help(
            "Where the results are stored; the container is created if necessary [default: \
             lote:NAME]",
        ),
        "prune" => option.requires(Resettable::<clap::Id>::Reset).help(
            "When all tasks have succeeded, delete the obsolete results: those whose stored inputs \
             are gone, and those that a task no longer makes",
        ),
        "resume" => option.requires(Resettable::<clap::Id>::Reset),
        _ => option,
    }
}

impl MakeArguments {
    /// Returns the arguments of the `lote submit` that submits the same job.
    pub(super) fn into_submit_arguments(self) -> anyhow::Result<SubmitArguments> {
        let MakeArguments { stage: name, mut submit } = self;
        refuse_options(&submit)?;

        let line = take_line(&mut submit.command)?;
        submit.shell = Some(shell_line::with_error_checks(&line, submit.image.is_some())?);
        match &submit.store.store_in {
            Some(folder) => ensure!(
                folder.starts_with(STORAGE_PREFIX),
                "--store-in names a stored folder; write --store-in {STORAGE_PREFIX}{folder}"
            ),
            None => {
                check_name(&name)?;
                submit.store.store_in = Some(format!("{STORAGE_PREFIX}{name}"));
            }
        }

        let folder = std::env::current_dir().context("could not find the current folder")?;
        let origin = StageOrigin {
            machine: machine_id::name(),
            folder: folder.to_string_lossy().into_owned(),
        };
        Ok(SubmitArguments {
            id: Some(name),
            resume: true,
            wait: true,
            no_stdin: true,
            origin: Some(origin),
            ..submit
        })
    }
}

/// Refuses the hidden options that a stored job of `lote submit` would accept.
fn refuse_options(submit: &SubmitArguments) -> anyhow::Result<()> {
    let start = &submit.when;
    let refusals = [
        (
            !submit.after.is_empty() || start.after_any,
            "`lote make` has no --after, because it finds the earlier stages by their results; run \
             their commands first",
        ),
        (
            start.hold || start.begin.is_some(),
            "`lote make` starts its job at once, so it has no --hold and no --begin",
        ),
        (
            submit.id.is_some() || submit.name.is_some(),
            "`lote make` has no --id and no --name; its first argument names the job",
        ),
        (submit.shell.is_some(), "`lote make` has no --shell; write the line after the options"),
        (submit.stdin, "`lote make` does not send standard input; send a file with --file"),
        (
            !submit.collect.is_empty(),
            "`lote make` has no --collect; download the results with `lote storage cp`",
        ),
    ];
    match refusals.into_iter().find(|(is_refused, _)| *is_refused) {
        Some((_, reason)) => bail!(reason),
        None => Ok(()),
    }
}

/// Removes the line of shell from the words after the options, which leaves their `:::` lists.
fn take_line(words: &mut Vec<String>) -> anyhow::Result<String> {
    ensure!(
        words.first().is_some_and(|word| !lists::is_list_separator(word)),
        "there is nothing to run; write a command line before the list, as in 'gzip {{}}' ::: a b"
    );

    let line = words.remove(0);
    if let Some(word) = words.first().filter(|word| !lists::is_list_separator(word)) {
        bail!(
            "`lote make` takes the whole line as one argument, but `{word}` follows it; put the \
             line in single quotes, and all options before it"
        );
    }
    Ok(line)
}

/// Users type the name again after `lote:`, so it is never translated.
fn check_name(name: &str) -> anyhow::Result<()> {
    ensure!(
        is_container_name(name) && !name.starts_with('$'),
        "`{name}` cannot name the container of the results, which takes 3 to {NAME_BYTES_MAX} \
         lowercase letters, digits and single hyphens; name the stage `{}`, or add --store-in",
        suggest_name(name)
    );
    Ok(())
}

fn suggest_name(name: &str) -> String {
    let words = name.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut suggestion = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    suggestion.make_ascii_lowercase();
    suggestion.truncate(NAME_BYTES_MAX);

    let suggestion = suggestion.trim_end_matches('-');
    if is_container_name(suggestion) {
        return suggestion.to_owned();
    }
    format!("{suggestion}-results").trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, Parser};

    #[derive(Debug, Parser)]
    struct Typed {
        #[command(flatten)]
        make: MakeArguments,
    }

    fn convert(typed: &str) -> anyhow::Result<SubmitArguments> {
        let words = shell_words::split(&format!("make {typed}"))?;
        Typed::try_parse_from(words)?.make.into_submit_arguments()
    }

    #[test]
    fn a_stage_is_a_stored_job_that_is_resumed_and_waited_for() {
        let submit = convert("loud --prune --store '{}.out' 'echo {} >{}.out' ::: a b").unwrap();
        assert!(submit.resume && submit.wait && submit.no_stdin && submit.prune);
        assert_eq!(submit.id.as_deref(), Some("loud"));
        assert_eq!(submit.store.store_in.as_deref(), Some("lote:loud"));
        assert_eq!(submit.shell.as_deref(), Some("set -eo pipefail; echo {} >{}.out"));
        assert_eq!(submit.command, [":::", "a", "b"]);

        let elsewhere = convert("qc --store-in lote:rna/qc --store o 'touch o'").unwrap();
        assert_eq!(elsewhere.store.store_in.as_deref(), Some("lote:rna/qc"));
    }

    #[test]
    fn mistakes_are_refused_with_their_remedies() {
        for (typed, expected) in [
            ("loud 'touch o'", "--store <PATTERN>"),
            ("loud --store o touch o", "put the line in single quotes"),
            ("loud --store o 'touch o' --prune", "all options before it"),
            ("loud --store o ::: a", "nothing to run"),
            ("loud --store o '# touch o'", "nothing to run"),
            ("loud --store o --after x 'touch o'", "has no --after"),
            ("loud --store o --hold 'touch o'", "no --hold"),
            ("loud --store o --store-in out 'touch o'", "--store-in lote:out"),
            ("qc --store o 'touch o'", "`qc-results`"),
            ("Align__reads. --store o 'touch o'", "`align-reads`"),
            ("_ --store o 'touch o'", "`results`"),
        ] {
            let refusal = convert(typed).unwrap_err().to_string();
            assert!(refusal.contains(expected), "{typed}: {refusal}");
        }
    }

    #[test]
    fn every_hidden_option_exists() {
        let command = Typed::command();
        for id in HIDDEN_OPTIONS {
            let option = command.get_arguments().find(|option| option.get_id() == id);
            assert!(option.is_some_and(Arg::is_hide_set), "{id}");
        }
    }
}
