//! `lote make`: submits one stage of a pipeline as `lote submit --resume --wait` would, and exits
//! with 0 only if the stage's results equal those of a fresh run.
//!
//! ```text
//!   options ─► plan ─► any problem? ─► submit ─► wait ─► prune ─► any problem? ─► exit code 0
//!                       └► refuse, and change nothing              └► exit code 1
//! ```
//!
//! The coordinator finds the problems ([`lote_api::stored_jobs::problems`]). Whatever keeps this
//! command from getting that answer is a failure too.

mod options;
mod outcome;
mod shell_line;

pub use options::MakeArguments;

use super::stored_job::PendingJob;
use super::{CreatedJob, SubmitArguments, dry_run, script_options};
use crate::follow::progress::{EndedJob, INTERRUPTED_EXIT_CODE};
use crate::follow::stored_files;
use crate::local_programs;
use crate::snapshot::pull::EndedRuns;
use anyhow::{Context, bail, ensure};
use lote_api::job_files::JobFiles;
use lote_api::stored_jobs::plan::{RECIPE_TASKS_MAX, REQUEST_BYTES_MAX};
use lote_api::stored_jobs::problems::{Problem, ProblemKind, StageCheck};
use lote_api::stored_jobs::submitting::PlannedJob;
use lote_client::Client;
use lote_client::common_options::client;
use lote_terminal::note;
use lote_terminal::output::OutputFormat;
use lote_types::model::result_stamp::Digest;
use outcome::MakeOutcome;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

pub async fn main(arguments: MakeArguments) -> anyhow::Result<ExitCode> {
    let mut arguments = arguments.into_submit_arguments()?;
    arguments.take_input()?;
    script_options::apply_directives(&mut arguments)?;
    ensure!(
        arguments.after.is_empty() && !arguments.when.hold,
        "`lote make` starts its job at once; remove the script's #SBATCH lines for --dependency \
         and --hold, or use `lote submit`"
    );

    let client = client(&arguments.common)?;
    arguments.resolve_jobs(&client).await?;
    if arguments.dry_run {
        return dry_run::print(&arguments).await;
    }

    let mut pending = PendingJob::plan(&client, &arguments).await?;
    let folder = pending.planned.results().map(ToString::to_string).unwrap_or_default();
    let check = check_plan(&arguments, &mut pending.planned)?;
    if !check.problems.is_empty() {
        let job = arguments.id.clone().unwrap_or_default();
        let outcome = MakeOutcome { job, folder, ended: None, check };
        return outcome.report(&client, arguments.common.output).await;
    }

    let created = pending.submit(&client, &arguments).await?;
    follow(&client, created, folder, arguments.common.output).await
}

/// Tells a dry run why the real command would submit nothing.
pub(super) fn warn_about_refusal(
    arguments: &SubmitArguments,
    planned: &mut PlannedJob,
) -> anyhow::Result<()> {
    if let Some(problem) = check_plan(arguments, planned)?.problems.last() {
        note!(
            "warning: the job would be refused now, because {}; {}",
            problem.message,
            problem.remedy
        );
    }
    Ok(())
}

/// Returns the problems that forbid the submission. Lets the job adopt its name if the folder from
/// which it was made is gone.
fn check_plan(arguments: &SubmitArguments, planned: &mut PlannedJob) -> anyhow::Result<StageCheck> {
    shell_line::check_array_variables(arguments, &planned.selected.environment)?;
    ensure!(
        planned.has_recipe(),
        "`lote make` cannot check this job's results, so it has submitted nothing. It needs \
         cluster version 17 (see `lote upgrade status`), and a job with at most \
         {RECIPE_TASKS_MAX} tasks and {} MiB of commands; split a larger job, or use `lote \
         submit`",
        REQUEST_BYTES_MAX >> 20
    );
    let Some(mut check) = planned.plan.check.take() else {
        bail!(
            "`lote make` needs cluster version 17 (see `lote upgrade status`); until then, use \
             `lote submit --id NAME --resume --wait`"
        );
    };

    if let Some(claim) = planned.plan.name_claim.take() {
        let is_from_this_machine =
            arguments.origin.as_ref().is_some_and(|here| here.machine == claim.origin.machine);
        // A folder that cannot be looked at may still exist.
        let is_gone = Path::new(&claim.origin.folder).try_exists().is_ok_and(|exists| !exists);
        if is_from_this_machine && is_gone {
            planned.adopt_name();
        } else {
            check.problems.extend(claim.conflict);
        }
    }
    Ok(check)
}

/// Waits for the submitted job, prunes if that was asked for, and has the results checked.
async fn follow(
    client: &Client,
    created: CreatedJob,
    folder: String,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let CreatedJob { id: job, resume, .. } = created;
    // A stored job copies nothing back, so its earlier runs do not matter.
    let Some(ended) = EndedJob::wait_for(client, &job, &EndedRuns::default()).await? else {
        return Ok(ExitCode::from(INTERRUPTED_EXIT_CODE));
    };
    if output == OutputFormat::Text {
        ended.print(client, &job).await;
        for hint in shell_line::explain_failures(&ended.failures) {
            note!("{hint}");
        }
    }

    if let Some(pruning) = resume.as_ref().and_then(|resume| resume.pruning.as_ref()) {
        pruning.run(client).await?;
    }

    // No recipe has the serial 0, so a job whose recipe was not saved has a problem.
    let serial = resume.and_then(|resume| resume.recipe_serial).unwrap_or_default();
    let JobFiles { results, warnings, notes, check, local_programs, .. } =
        stored_files::fetch_for_make(client, &job, serial)
            .await
            .context("could not check the job's results")?;
    if let Some(results) = &results {
        note!("{}", stored_files::summarize(results));
    }
    stored_files::print_remarks(&warnings, &notes);

    let mut check = check.with_context(|| {
        format!(
            "could not check the results of job `{job}`, because the job or {folder} has been \
             deleted; repeat this command"
        )
    })?;
    if let Some(problem) = find_changed_program(&job, local_programs) {
        check.problems.insert(0, problem);
    }
    MakeOutcome { job, folder, ended: Some(ended), check }.report(client, output).await
}

/// Tasks run the submitter's programs in place, so some may have run another version than others.
fn find_changed_program(job: &str, programs: BTreeMap<String, Option<Digest>>) -> Option<Problem> {
    // A program that was recorded and cannot be found now has changed too.
    let (program, _) = programs.into_iter().find(|(path, recorded)| {
        recorded.is_some() && local_programs::differs(path, *recorded) != Some(false)
    })?;

    Some(Problem {
        kind: ProblemKind::Outdated,
        job: job.to_owned(),
        count: 1,
        message: format!("`{program}` has changed while job `{job}` ran"),
        example: Some(program),
        remedy: "repeat this command".to_owned(),
    })
}
