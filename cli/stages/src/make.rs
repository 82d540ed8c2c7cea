//! The options of `lote make`, and the options of `lote submit` that they stand for.

use crate::shell_line;
use crate::stored;
use crate::stored::make::LocalFolder;
use crate::stored::origin::current_origin;
use anyhow::{bail, ensure};
use clap::Arg;
use clap::builder::Resettable;
use lote_client::async_runtime::block_on;
use lote_jobs::submit::description::{StageSettings, is_local_path};
use lote_jobs::submit::expansion::lists;
use lote_jobs::submit::stored_spec::check_stage_size;
use lote_jobs::submit::{DirectiveUse, JobDescription, SubmitArguments, SubmittingCommand};
use lote_types::spec::stored_job::{STORAGE_PREFIX, is_container_name};
use std::process::ExitCode;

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
    /// Go on without the tasks whose command fails: set their old results aside, and exit with 0 if
    /// some task has succeeded. Later stages name the skipped inputs
    #[arg(long)]
    skip_failed: bool,
    // Lote's other commands read this as --no-stdin, but make and Snakemake as a dry run.
    #[arg(short = 'n', hide = true)]
    has_short_no_stdin: bool,
}

pub fn main(arguments: MakeArguments) -> anyhow::Result<ExitCode> {
    let (job, local_folder) = arguments.into_stage()?;
    block_on(stored::make::run(job, local_folder))?
}

/// Fits an option of `lote submit` to `lote make`.
fn adapt_option(option: Arg) -> Arg {
    let id = option.get_id().to_string();
    let option = if SubmittingCommand::Make.hides(&id) { option.hide(true) } else { option };
    match id.as_str() {
        "command" => option.required(true).value_name("LINE").help(
            "Command line for bash, in single quotes. A task fails at the first command that \
             fails, even inside a pipe. Each argument after `:::` becomes a task",
        ),
        "patterns" => option.required(true).help(
            "Store the matching files or folders that a task makes, e.g. `{.}.png`, `out/*.csv` or \
             `tables/`; can be repeated. A task fails if it has none",
        ),
        "store_in" => option.value_name("./FOLDER|lote:PATH").help(
            "Also download the results into this local folder, or store them in another container \
             [default: lote:NAME]",
        ),
        "as_is" => option.help(
            "Accept the results of this earlier stage although it has failed or is outdated; can \
             be repeated",
        ),
        "no_stdin" => option.short(None),
        "prune" => option.requires(Resettable::<clap::Id>::Reset).help(
            "When all tasks have succeeded, delete the results whose inputs are gone, instead of \
             only setting them aside",
        ),
        "resume" => option.requires(Resettable::<clap::Id>::Reset),
        _ => option,
    }
}

impl MakeArguments {
    /// Returns the stage's job, and the folder to which its results are delivered.
    fn into_stage(self) -> anyhow::Result<(JobDescription, Option<LocalFolder>)> {
        let MakeArguments { stage: name, skip_failed, has_short_no_stdin, mut submit } = self;
        ensure!(
            !has_short_no_stdin,
            "`lote make` has no -n; write --dry-run to see what would run, or remove -n to run the \
             stage"
        );
        SubmittingCommand::Make.check(&submit.typed)?;
        submit.refuse_piped_input()?;

        let line = take_line(&mut submit.command)?;
        submit.shell = Some(shell_line::with_error_checks(&line, submit.image.is_some())?);

        let store_in = &mut submit.store.store_in;
        let local_path = store_in.take_if(|folder| is_local_path(folder));
        match store_in {
            Some(folder) => ensure!(
                folder.starts_with(STORAGE_PREFIX),
                "write --store-in ./{folder} for a local folder, or --store-in \
                 {STORAGE_PREFIX}{folder} for a stored one"
            ),
            None => {
                check_name(&name)?;
                *store_in = Some(format!("{STORAGE_PREFIX}{name}"));
            }
        }
        let local_folder = local_path.map(|path| LocalFolder::new(&path, &name)).transpose()?;

        let mut job = JobDescription {
            id: Some(name),
            resumes: true,
            waits: true,
            stage: Some(StageSettings {
                origin: current_origin()?,
                frees_names: false,
                skips_failed: skip_failed,
            }),
            ..submit.into_description()?
        };
        job.read_sources(DirectiveUse::Follow)?;
        ensure!(
            job.after.is_empty() && !job.when.hold,
            "`lote make` starts its job at once; remove the script's #SBATCH lines for \
             --dependency and --hold, or use `lote submit`"
        );
        job.tasks.array.iter().try_for_each(|numbers| check_stage_size(numbers.count(), 0))?;
        Ok((job, local_folder))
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
         lowercase letters, digits and single hyphens; name the stage `{}`",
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
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Typed {
        #[command(flatten)]
        make: MakeArguments,
    }

    fn convert(typed: &str) -> anyhow::Result<JobDescription> {
        let words = shell_words::split(&format!("make {typed}"))?;
        Ok(Typed::try_parse_from(words)?.make.into_stage()?.0)
    }

    #[test]
    fn a_stage_is_a_stored_job_that_is_resumed_and_waited_for() {
        let submit =
            convert("loud --prune --no-stdin --store '{}.out' 'echo {} >{}.out' ::: a b").unwrap();
        assert!(submit.is_stored && submit.resumes && submit.waits && submit.prunes);
        assert_eq!(submit.id.as_deref(), Some("loud"));
        assert_eq!(submit.store.store_in.as_deref(), Some("lote:loud"));
        let line = "set -eo pipefail; echo {} >{}.out";
        assert_eq!(submit.tasks.command, ["bash", "-c", line, ":::", "a", "b"]);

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
            ("-n loud --store o 'touch o'", "--dry-run"),
            ("loud --store o --store-in out 'touch o'", "--store-in lote:out"),
            ("loud --store o --store-in . 'touch o'", "a folder of its own"),
            ("loud --store o --store-in ./src 'touch o'", "new or empty folder"),
            ("qc --store o 'touch o'", "`qc-results`"),
            ("Align__reads. --store o 'touch o'", "`align-reads`"),
            ("_ --store o 'touch o'", "`results`"),
        ] {
            let refusal = convert(typed).unwrap_err().to_string();
            assert!(refusal.contains(expected), "{typed}: {refusal}");
        }
    }
}
