//! `lote make`: its options, which choose between the two kinds of stage, and the options of `lote
//! submit` that they stand for.

use crate::folder;
use crate::folder::make::FolderStage;
use crate::folder::tidy::Tidying;
use crate::shell_line;
use crate::stored;
use crate::stored::make::LocalFolder;
use crate::stored::origin::current_origin;
use anyhow::{bail, ensure};
use clap::builder::Resettable;
use clap::{Arg, Args, Command};
use lote_client::async_runtime::block_on;
use lote_jobs::submit::expansion::stored_spec::check_stage_size;
use lote_jobs::submit::lists;
use lote_jobs::submit::local_job::{StageSettings, is_local_path};
use lote_jobs::submit::{DirectiveUse, LocalJob, SubmitArguments, SubmittingCommand};
use lote_terminal::output::OutputFormat;
use lote_types::spec::stored_job::{STORAGE_PREFIX, is_container_name};
use std::collections::BTreeSet;
use std::process::ExitCode;

/// The length of the longest name of a container.
const NAME_BYTES_MAX: usize = 63;

/// The ids of the arguments that a command without a line may have.
const OPTIONS_WITHOUT_LINE: [&str; 7] =
    ["stage", "prune", "drop", "dry_run", "output", "data_dir", "no_stdin"];
/// The same for a command that only tells the folder to ignore variables.
const OPTIONS_FOR_IGNORING: [&str; 4] = ["ignore", "dry_run", "data_dir", "no_stdin"];

/// The ids of the options that a stage in the user's folder lacks, with the reasons.
const OPTIONS_OF_STORED_STAGES: [(&[&str], &str); 5] = [
    (
        &["inputs", "files", "folder", "store_in"],
        "without --store PATTERN, the tasks run in your folder, where they need no --input, --file, \
         --folder or --store-in; remove that option, or add --store",
    ),
    (
        &["image"],
        "Lote cannot observe a task in a container, so a stage with --image needs --store PATTERN \
         for its results",
    ),
    (
        &["no_observe"],
        "a stage in your folder knows its inputs and results only by observing them; remove \
         --no-observe, or add --store PATTERN",
    ),
    (&["cwd"], "a stage runs in the current folder; remove --cwd, and change to that folder first"),
    (
        &["stdout", "stderr"],
        "a stage would not count the file of --stdout or --stderr as a result; redirect the output \
         in the line, as in 'sort {} > {}.out'",
    ),
];

#[derive(Debug, clap::Args)]
#[command(mut_args(adapt_option))]
pub struct MakeArguments {
    /// Name of the stage. Without any argument, the command lists the stages of this folder. With
    /// --store, later stages read the results as `lote:NAME/`
    #[arg(value_name = "NAME")]
    stage: Option<String>,
    #[command(flatten)]
    submit: SubmitArguments,
    /// Before a task runs again, move the files that it has made to .lote-make/old/. A program that
    /// refuses to overwrite a file, or that adds to one, needs this
    #[arg(long, conflicts_with = "patterns")]
    fresh: bool,
    /// Run all tasks, including those that are current
    #[arg(long)]
    force: bool,
    /// Go on without the tasks whose command fails: set their old results aside, and exit with 0 if
    /// some task has succeeded. Later stages name the skipped inputs. Each run of the stage tries
    /// them again
    #[arg(long)]
    skip_failed: bool,
    /// Move all results of this stage to .lote-make/old/, and forget the stage
    #[arg(long, requires = "stage", conflicts_with_all = ["command", "prune"])]
    drop: bool,
    // Lote's other commands read this as --no-stdin, but make and Snakemake as a dry run.
    #[arg(short = 'n', hide = true)]
    has_short_no_stdin: bool,
}

/// A usage error that clap cannot find, because some forms of the command need no line.
#[derive(Debug, thiserror::Error)]
pub enum MissingLine {
    #[error(
        "a stage needs a name and a line, as in `lote make total 'cat *.n > total.txt'`; `lote run \
         make` runs the program `make`"
    )]
    NotGiven,
    #[error("put all options before the line; if --file is the last, write `--` after its files")]
    TakenForFile,
}

/// What a command asks for.
enum Request {
    Overview(OutputFormat),
    Tidy {
        tidying: Tidying,
        is_dry_run: bool,
    },
    IgnoreVariables {
        names: BTreeSet<String>,
        is_dry_run: bool,
    },
    Folder(Box<FolderStage>),
    /// A stage with `--store`, and the folder to which its results are delivered.
    Stored(Box<LocalJob>, Option<LocalFolder>),
}

pub fn main(arguments: MakeArguments) -> anyhow::Result<ExitCode> {
    let request = arguments.into_request()?;
    block_on(async {
        match request {
            Request::Overview(output) => folder::overview::print(output).await,
            Request::Tidy { tidying, is_dry_run } => folder::tidy::run(tidying, is_dry_run).await,
            Request::IgnoreVariables { names, is_dry_run } => {
                folder::ignored_variables::add(names, is_dry_run)
            }
            Request::Folder(stage) => {
                folder::make::run(*stage, stored::delivered_inputs::find_problem).await
            }
            Request::Stored(job, local_folder) => stored::make::run(*job, local_folder).await,
        }
    })?
}

/// Fits an option of `lote submit` to `lote make`.
fn adapt_option(option: Arg) -> Arg {
    let id = option.get_id().to_string();
    let option = if SubmittingCommand::Make.hides(&id) { option.hide(true) } else { option };
    match id.as_str() {
        "command" => option.value_name("LINE").help(
            "Command line for bash, in single quotes. A task fails at the first command that \
             fails, even inside a pipe. Each argument after `:::` becomes a task",
        ),
        "patterns" => option.help(
            "Run the tasks in scratch folders, and store the matching files or folders that each \
             makes in the cluster, e.g. `{.}.png`, `out/*.csv` or `tables/`; can be repeated. A \
             task fails if it has none",
        ),
        "ignore" => option.help(
            "Do not run tasks again, or stop, because of this file, folder or variable, e.g. \
             `cache/` or '$SEED'; can be repeated. Without a stage, all stages of this folder \
             ignore the variable from now on",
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
            "Move the results whose tasks are gone to .lote-make/old/; without a line, do only \
             that. With --store, delete such results when all tasks have succeeded",
        ),
        "resume" => option.requires(Resettable::<clap::Id>::Reset),
        _ => option,
    }
}

impl MakeArguments {
    fn into_request(mut self) -> anyhow::Result<Request> {
        ensure!(
            !self.has_short_no_stdin,
            "`lote make` has no -n; write --dry-run to see what would run, or remove -n to run the \
             stage"
        );
        SubmittingCommand::Make.check(&self.submit.typed)?;
        let Some(name) = self.stage.clone().filter(|_| !self.submit.command.is_empty()) else {
            return self.into_request_without_line();
        };
        self.submit.refuse_piped_input()?;

        let line = take_line(&mut self.submit.command)?;
        self.submit.shell =
            Some(shell_line::with_error_checks(&line, self.submit.image.is_some())?);
        if self.submit.store.is_empty() {
            self.into_folder_stage(name)
        } else {
            self.into_stored_stage(name)
        }
    }

    fn into_request_without_line(self) -> anyhow::Result<Request> {
        let MakeArguments { stage, drop, submit, .. } = self;
        let definition = MakeArguments::augment_args(Command::new("make"));
        let ids = definition.get_arguments().map(|argument| argument.get_id().as_str());
        let typed = Vec::from_iter(ids.filter(|id| submit.typed.has(id)));
        let has_only = |allowed: &[&str]| typed.iter().all(|id| allowed.contains(id));
        let is_plain = has_only(&OPTIONS_WITHOUT_LINE);
        let is_dry_run = submit.typed.has("dry_run");

        match stage {
            Some(name) if is_plain && drop => {
                Ok(Request::Tidy { tidying: Tidying::Drop(name), is_dry_run })
            }
            name if is_plain && submit.prune => {
                Ok(Request::Tidy { tidying: Tidying::Prune(name), is_dry_run })
            }
            None if is_plain => Ok(Request::Overview(submit.common.output)),
            None if has_only(&OPTIONS_FOR_IGNORING) => {
                let names: BTreeSet<String> = submit.observe.ignored_variables().collect();
                let is_name =
                    |name: &String| !name.is_empty() && !name.contains(char::is_whitespace);
                ensure!(
                    names.iter().all(is_name) && submit.observe.ignored_paths().is_empty(),
                    "without a stage, --ignore takes only variables, in single quotes as in \
                     '$SEED'; add a path to the command of each stage that should ignore it"
                );
                Ok(Request::IgnoreVariables { names, is_dry_run })
            }
            _ if submit.typed.has("files") => bail!(MissingLine::TakenForFile),
            _ => bail!(MissingLine::NotGiven),
        }
    }

    fn into_folder_stage(self, name: String) -> anyhow::Result<Request> {
        let is_plain = |letter: char| letter.is_alphanumeric() || "._-".contains(letter);
        ensure!(
            !name.is_empty() && name.chars().all(is_plain),
            "`{name}` cannot name a stage; the first argument is a name of letters, digits, `.`, \
             `_` and `-`, and the line follows it"
        );
        for (ids, reason) in OPTIONS_OF_STORED_STAGES {
            ensure!(!ids.iter().any(|id| self.submit.typed.has(id)), reason);
        }

        let settings = self.settings()?;
        let MakeArguments { submit, fresh, force, skip_failed, .. } = self;
        let mut job = LocalJob { waits: true, stage: Some(settings), ..submit.into_local_job()? };
        ensure!(
            !job.is_stored,
            "a stage with `{STORAGE_PREFIX}` paths needs --store PATTERN for its results"
        );
        job.place = job.place.here_by_default();
        job.settings.name = Some(name.clone());
        read_sources(&mut job)?;

        let stage =
            FolderStage { name, job, is_fresh: fresh, is_forced: force, skips_failed: skip_failed };
        Ok(Request::Folder(Box::new(stage)))
    }

    fn into_stored_stage(self, name: String) -> anyhow::Result<Request> {
        let settings = self.settings()?;
        let MakeArguments { mut submit, force, .. } = self;
        ensure!(
            !(force && (submit.typed.has("no_observe") || submit.image.is_some())),
            "--force works only for tasks that are observed; to run these again, delete their \
             results with `lote storage rm {STORAGE_PREFIX}{name}/`"
        );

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

        let mut job = LocalJob {
            id: Some(name),
            resumes: true,
            waits: true,
            stage: Some(settings),
            ..submit.into_local_job()?
        };
        read_sources(&mut job)?;
        Ok(Request::Stored(Box::new(job), local_folder))
    }

    fn settings(&self) -> anyhow::Result<StageSettings> {
        Ok(StageSettings {
            origin: current_origin()?,
            frees_names: false,
            skips_failed: self.skip_failed,
            is_forced: self.force,
        })
    }
}

/// Reads the script of a stage, and refuses what it asks for in vain.
fn read_sources(job: &mut LocalJob) -> anyhow::Result<()> {
    job.read_sources(DirectiveUse::Follow)?;
    ensure!(
        job.after.is_empty() && !job.when.hold,
        "`lote make` starts its job at once; remove the script's #SBATCH lines for --dependency and \
         --hold, or use `lote submit`"
    );

    let Some(numbers) = &job.tasks.array else { return Ok(()) };
    let line_bytes = job.tasks.shell_line.as_ref().map_or(0, String::len) as u64;
    check_stage_size(numbers.count(), numbers.count().saturating_mul(line_bytes))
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

    fn convert(typed: &str) -> anyhow::Result<LocalJob> {
        let words = shell_words::split(&format!("make {typed}"))?;
        match Typed::try_parse_from(words)?.make.into_request()? {
            Request::Folder(stage) => Ok(stage.job),
            Request::Stored(job, _) => Ok(*job),
            Request::Overview(_) | Request::Tidy { .. } | Request::IgnoreVariables { .. } => {
                bail!("no stage")
            }
        }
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
    fn a_stage_without_store_runs_in_the_current_folder() {
        let job =
            convert("loud --no-stdin --prune --ignore cache 'echo {} >{}.out' ::: a").unwrap();
        assert!(job.place.is_here() && job.prunes && !job.is_stored && !job.resumes);
        assert_eq!(job.settings.name.as_deref(), Some("loud"));
    }

    #[test]
    fn mistakes_are_refused_with_their_remedies() {
        for (typed, expected) in [
            ("all", "`lote run make`"),
            ("--ignore '$SEED' --ignore cache/", "takes only variables"),
            ("fit --ignore '$SEED'", "a name and a line"),
            ("--each src/ 'touch o'", "a name and a line"),
            ("'touch o' ::: a", "nothing to run"),
            ("'a b' 'touch o'", "cannot name a stage"),
            ("loud --each lote:texts/ 'touch o'", "needs --store"),
            ("loud --input ./src 'touch o'", "remove that option"),
            ("loud --image alpine 'touch o'", "needs --store"),
            ("loud --stdout o 'true'", "redirect the output"),
            ("loud --fresh --store o 'touch o'", "cannot be used with"),
            ("loud --force --no-observe --store o 'touch o'", "`lote storage rm lote:loud/`"),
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
