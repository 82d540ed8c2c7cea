//! Completes a job's description from standard input, and from the `#SBATCH` lines of its script.
//!
//! [`super::options::slurm`] reads those lines. This module says which directives the command passes
//! to it, and with which defaults; released scripts rely on both. Options on the command line
//! override the script's.

use super::checks::{file_warnings, ignored_array};
use super::local_job::LocalJob;
use super::options::script::{ScriptKind, SubmittedScript};
use super::options::slurm::dependency::JobNaming;
use super::options::slurm::{Directive, Directives, JobRequest, RequestDefaults, parse_directives};
use super::options::start_conditions::AfterSpec;
use anyhow::bail;
use lote_shared::clock;
use lote_terminal::note;
use lote_types::spec::{DependencyTarget, StartConditions, UserHold};
use std::path::Path;

const DEFAULTS: RequestDefaults<'static> =
    RequestDefaults { export: "NONE", mail_user: "", cores: None, job_naming: JobNaming::Ids };
/// The directives that the command follows. All others that it does not refuse get a note.
const FOLLOWED: &[&str] = &[
    "array",
    "chdir",
    "cpus-per-gpu",
    "cpus-per-task",
    "dependency",
    "error",
    "exclusive",
    "export",
    "gpus",
    "gpus-per-node",
    "gpus-per-task",
    "gres",
    "hold",
    "job-name",
    "licenses",
    "mem",
    "mem-per-cpu",
    "mem-per-gpu",
    "no-requeue",
    "ntasks",
    "ntasks-per-gpu",
    "ntasks-per-node",
    "open-mode",
    "output",
    "overcommit",
    "requeue",
    "signal",
    "time",
];
/// Directives that cannot be ignored without changing the script's behaviour, with their remedies.
const REFUSED: [(&str, &str); 6] = [
    ("begin", "remove the line, and use `lote submit --begin`"),
    ("container-image", "remove the line, and use `lote submit --image`"),
    ("hetjob", "submit a job for each part of the heterogeneous job"),
    ("input", "have the script read the file, or use `lote slurm sbatch`"),
    (
        "nodes",
        "a task runs on one machine; use --array or --each for many tasks, or `lote slurm sbatch` \
         for a job that spans machines",
    ),
    ("wrap", "write the command into the script"),
];
/// The command's own options for some directives that it does not follow.
const EQUIVALENTS: [(&str, &str); 9] = [
    ("clusters", "--remote"),
    ("constraint", "--label"),
    ("mail-type", "--notify"),
    ("mail-user", "--notify"),
    ("nodelist", "--host"),
    ("signal", "--signal"),
    ("partition", "--pool"),
    ("qos", "--preemptible, for a scavenger QOS"),
    ("wait", "--wait"),
];

/// What a command does with the `#SBATCH` lines of its script.
#[derive(Debug, Clone, Copy)]
pub enum DirectiveUse {
    Follow,
    /// The command with this name says that it ignores them, as `srun` does.
    Ignore(&'static str),
    /// The command does not look for a script.
    Unread,
}

impl LocalJob {
    /// Checks the options, and reads standard input and the script.
    pub fn read_sources(&mut self, directives: DirectiveUse) -> anyhow::Result<()> {
        self.check_selection()?;
        self.check_stored_options()?;
        for warning in file_warnings::check_options(self, Path::exists)? {
            note!("warning: {warning}");
        }

        self.tasks.input = self.tasks.read_input()?;
        self.script = directives.read_script(self)?;
        ignored_array::check(self)
    }
}

impl DirectiveUse {
    fn read_script(self, job: &mut LocalJob) -> anyhow::Result<Option<SubmittedScript>> {
        let script = match self {
            DirectiveUse::Unread => None,
            _ => SubmittedScript::read(&job.tasks.command, job.tasks.input.as_deref()),
        };
        let Some(script) = script else { return Ok(None) };

        let directives = parse_directives(&script.text);
        match self {
            _ if directives.is_empty() => Ok(Some(script)),
            DirectiveUse::Ignore(submitter) => {
                note!(
                    "{submitter} ignores the #SBATCH lines of the script; `lote submit --wait` \
                     honours them"
                );
                Ok(Some(SubmittedScript { kind: ScriptKind::DirectivesIgnored, ..script }))
            }
            _ => apply_directives(job, script, directives).map(Some),
        }
    }
}

/// Applies a script's directives to the options that the command line left unset.
fn apply_directives(
    job: &mut LocalJob,
    script: SubmittedScript,
    all_directives: Vec<Directive>,
) -> anyhow::Result<SubmittedScript> {
    let (followed, mut ignored) = partition_directives(all_directives, job)?;
    let request = JobRequest::read(&followed, DEFAULTS, clock::wall())?;
    let mut size = request.size_on(1, job.wants.clone())?;
    ignored.extend_from_slice(&request.size.unsupported);

    size.resources.exclusive |= request.is_exclusive;
    job.apply_slurm_request(&request, size.resources);
    job.place.leave_out_slurm_job();
    if followed.last("export").is_some() {
        job.place.export_nothing_by_default();
    }

    apply_start_conditions(job, &request.start)?;
    if let Some(directive) = followed.last("output").or(followed.last("error")) {
        job.tasks.output.adopt_from_script(
            directive.to_string(),
            request.stdout,
            request.stderr,
            request.appends,
        );
    }
    match request.signal {
        Some(signal) if signal.is_for_shell() => job.tasks.output.set_default_warning(signal),
        // Without `B:` the signal is meant for steps of `srun`, and would kill the script.
        _ => ignored.extend(followed.last("signal").cloned()),
    }

    for warning in &request.warnings {
        note!("{warning}");
    }
    if !ignored.is_empty() {
        note!("these #SBATCH lines are ignored: {}", list_with_equivalents(&ignored));
    }

    job.settings.name = job.settings.name.take().or(request.name);
    Ok(SubmittedScript { kind: ScriptKind::DirectivesFollowed, order: size.order, ..script })
}

/// Divides the directives into those to follow and those to name in a note.
fn partition_directives(
    mut all_directives: Vec<Directive>,
    job: &LocalJob,
) -> anyhow::Result<(Directives, Vec<Directive>)> {
    all_directives.retain(|directive| {
        directive.option != "nodes" || !["1", "1-1"].contains(&directive.value.as_str())
    });
    for directive in &all_directives {
        if let Some((_, remedy)) = REFUSED.iter().find(|(option, _)| *option == directive.option) {
            bail!("{} is not supported: {remedy}", directive.location());
        }
    }

    // The command line replaces these as a whole, so they may be a template's placeholders.
    let mut all_directives = Directives(all_directives);
    if job.tasks.is_sweep() {
        all_directives.take("array");
    }
    if !job.after.is_empty() {
        all_directives.take("dependency");
    }

    let has_time_limit = job.settings.time_limit_s.is_some()
        || job.wants.preemptible
        || all_directives.time_limit_s()?.is_some();
    let is_followed =
        |option: &str| FOLLOWED.contains(&option) && (has_time_limit || option != "signal");
    let (followed, ignored) =
        all_directives.0.into_iter().partition(|directive| is_followed(&directive.option));
    Ok((Directives(followed), ignored))
}

fn apply_start_conditions(job: &mut LocalJob, start: &StartConditions) -> anyhow::Result<()> {
    for dependency in &start.after {
        let DependencyTarget::Id(id) = &dependency.on else {
            bail!(
                "`#SBATCH --dependency=singleton` is not supported: use --after JOB, or `lote \
                 slurm sbatch`"
            );
        };
        job.after.push(AfterSpec { id: id.to_string(), task: None, until: dependency.until });
        job.when.after_any = start.after_any;
    }

    job.when.hold |= start.hold == UserHold::of_job(true);
    Ok(())
}

fn list_with_equivalents(ignored: &[Directive]) -> String {
    let describe = |directive: &Directive| match EQUIVALENTS
        .iter()
        .find(|(option, _)| *option == directive.option)
    {
        Some((_, equivalent)) => format!("{directive} (use {equivalent})"),
        None => directive.to_string(),
    };
    ignored.iter().map(describe).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::submit::SubmitArguments;
    use clap::Parser;
    use lote_types::parse::array_ranges::TaskNumbers;

    #[derive(Debug, Parser)]
    struct Typed {
        #[command(flatten)]
        submit: SubmitArguments,
    }

    /// Applies a script with these lines to the options that are typed after `lote job submit`.
    fn followed(typed: &str, lines: &str) -> anyhow::Result<LocalJob> {
        let words = ["lote"].into_iter().chain(typed.split_whitespace());
        let mut job = Typed::parse_from(words).submit.into_local_job()?;
        let lines: String = lines.split('|').map(|line| format!("#SBATCH {line}\n")).collect();
        let text = format!("#!/bin/bash\n{lines}true\n");
        job.tasks.input = Some(text.into());
        DirectiveUse::Follow.read_script(&mut job)?;
        Ok(job)
    }

    #[test]
    fn lines_fill_in_what_was_not_typed() {
        let all_directives = "--job-name=fit|--array=1-9:2%3|--time=1:30:00 \
                   --cpus-per-task=4|--mem-per-cpu=1G|--gres=gpu:a100:2|-d afterok:a:b,afterany:c";
        let job = followed("", all_directives).unwrap();
        assert_eq!(job.tasks.array.as_ref().map(TaskNumbers::count), Some(5));
        assert_eq!((job.settings.max_parallel, job.settings.time_limit_s), (Some(3), Some(5_400)));
        assert_eq!((job.wants.cores, job.wants.gpu_count()), (Some(4), Some(2)));
        assert_eq!(job.wants.memory, "4G".parse().ok());
        let after: Vec<String> =
            job.after.iter().map(|after| format!("{}:{:?}", after.id, after.until)).collect();
        assert_eq!(after, ["a:Succeeded", "b:Succeeded", "c:Ended"]);
        assert_eq!(job.settings.name.as_deref(), Some("fit"));

        let typed =
            followed("--array 7 --time-limit 5s --cores 2 --after x", all_directives).unwrap();
        assert_eq!(
            (typed.tasks.array.as_ref().map(TaskNumbers::count), typed.settings.max_parallel),
            (Some(1), None)
        );
        assert_eq!(
            (typed.settings.time_limit_s, typed.wants.cores, typed.after.len()),
            (Some(5), Some(2), 1)
        );
        assert_eq!(typed.wants.memory, "2G".parse().ok());
        assert!(followed("", "--hold").unwrap().when.hold);
        let parallel = followed("", "-N1 -n 4|--mem=0").unwrap();
        assert_eq!((parallel.wants.cores, parallel.wants.memory), (Some(4), None));
    }

    #[test]
    fn lines_that_do_not_count_may_be_invalid() {
        let job = followed(
            "--array 1-2 --after x",
            "-a $N -d $LAST|--signal=soon -C a*2 --mincpus=8 --gres=fpga --what",
        )
        .unwrap();
        assert_eq!((job.wants.request(), job.wants.hosts()), (None, None));
    }

    #[test]
    fn what_would_change_results_is_refused_by_its_line() {
        for (line, why) in [
            (
                "--nodes=2",
                "`#SBATCH --nodes=2` on line 2 of the script is not supported: a task runs on one \
                 machine",
            ),
            ("hetjob", "submit a job for each part"),
            ("--begin=now+60", "remove the line"),
            ("--dependency=singleton", "--after JOB"),
            ("--time=10m", "is not a valid time limit"),
            ("--array=1-x", "`x` is not a number"),
            ("--mem=much", "write it like 4G"),
        ] {
            let said = followed("", line).unwrap_err().to_string();
            assert!(said.contains(why), "{said}");
        }
    }

    #[test]
    fn lines_without_an_effect_on_results_are_named() {
        let lines = parse_directives("#SBATCH -p long --signal=USR1\n#SBATCH --account=x\n");
        assert_eq!(
            list_with_equivalents(&lines),
            "--partition=long (use --pool), --signal=USR1 (use --signal), --account=x"
        );
    }
}
