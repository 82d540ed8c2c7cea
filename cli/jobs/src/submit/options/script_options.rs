//! Applies the `#SBATCH` lines of a script to the options of `lote job submit`.
//!
//! [`super::slurm`] reads them. This module says which directives the command passes to it, and
//! with which defaults; released scripts rely on both. Options on the command line override the
//! script's.

use super::slurm::dependency::JobNaming;
use super::slurm::{
    Directive, Directives, JobRequest, RequestDefaults, find_foreign_directive, parse_directives,
};
use super::start_conditions::AfterSpec;
use crate::submit::SubmitArguments;
use anyhow::bail;
use lote_client::text_encoding;
use lote_shared::clock;
use lote_terminal::note;
use lote_types::spec::slurm::SlurmJobOptions;
use lote_types::spec::{DependencyTarget, StartConditions, UserHold};
use std::fs::File;
use std::io::Read;

/// Only this much of a script is read, because its options are at the top.
pub(in crate::submit) const SCRIPT_BYTES_MAX: u64 = 1024 * 1024;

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

/// The script that a job runs, with the facts that its Slurm variables have to reflect.
#[derive(Debug)]
pub(in crate::submit) struct SubmittedScript {
    pub text: String,
    pub kind: ScriptKind,
    pub job_name: Option<String>,
    pub order: SlurmJobOptions,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::submit) enum ScriptKind {
    /// The script has no `#SBATCH` lines.
    Plain,
    DirectivesIgnored,
    DirectivesFollowed,
}

impl SubmittedScript {
    /// Reads the script that came by standard input, or the file that the command runs.
    fn read(command: &[String], input: Option<&[u8]>) -> Option<SubmittedScript> {
        let mut bytes = Vec::new();
        match input {
            Some(input) if command.is_empty() => bytes.extend_from_slice(input),
            _ => {
                let file = File::open(crate::find_script::find_batch_script(command)?).ok()?;
                file.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
            }
        }
        let text = String::from_utf8_lossy(&text_encoding::normalize_script(bytes)).into_owned();

        if let Some((line, text)) = find_foreign_directive(&text) {
            note!(
                "`{text}` on line {line} of the script is ignored, as are any similar lines; `lote \
                 submit --help` lists the options to use instead"
            );
        }

        Some(SubmittedScript {
            text,
            kind: ScriptKind::Plain,
            job_name: None,
            order: SlurmJobOptions::default(),
        })
    }
}

/// What a command does with the `#SBATCH` lines of its script.
#[derive(Debug, Clone, Copy)]
pub(in crate::submit) enum DirectiveUse {
    Follow,
    /// The command with this name says that it ignores them, as `srun` does.
    Ignore(&'static str),
    /// The command does not look for a script.
    Unread,
}

impl DirectiveUse {
    /// `input` has the bytes from standard input.
    pub fn read_script(
        self,
        arguments: &mut SubmitArguments,
        input: Option<&[u8]>,
    ) -> anyhow::Result<Option<SubmittedScript>> {
        let script = match self {
            DirectiveUse::Unread => None,
            _ => SubmittedScript::read(&arguments.command, input),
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
            _ => apply_directives(arguments, script, directives).map(Some),
        }
    }
}

/// Applies a script's directives to the options that the command line left unset.
fn apply_directives(
    arguments: &mut SubmitArguments,
    script: SubmittedScript,
    all_directives: Vec<Directive>,
) -> anyhow::Result<SubmittedScript> {
    let (followed, mut ignored) = partition_directives(all_directives, arguments)?;
    let request = JobRequest::read(&followed, DEFAULTS, clock::wall())?;
    let size = request.size_on(1, arguments.wants.clone())?;
    ignored.extend_from_slice(&request.size.unsupported);

    arguments.apply_slurm_request(&request, size.resources);
    arguments.wants.exclusive |= request.is_exclusive;
    arguments.place.leave_out_slurm_job();
    if followed.last("export").is_some() {
        arguments.place.export_nothing_by_default();
    }

    apply_start_conditions(arguments, &request.start)?;
    if let Some(directive) = followed.last("output").or(followed.last("error")) {
        arguments.output.adopt_from_script(
            directive.to_string(),
            request.stdout,
            request.stderr,
            request.appends,
        );
    }
    match request.signal {
        Some(signal) if signal.is_for_shell() => arguments.output.set_default_warning(signal),
        // Without `B:` the signal is meant for steps of `srun`, and would kill the script.
        _ => ignored.extend(followed.last("signal").cloned()),
    }

    for warning in &request.warnings {
        note!("{warning}");
    }
    if !ignored.is_empty() {
        note!("these #SBATCH lines are ignored: {}", list_with_equivalents(&ignored));
    }

    let kind = ScriptKind::DirectivesFollowed;
    Ok(SubmittedScript { kind, job_name: request.name, order: size.order, ..script })
}

/// Divides the directives into those to follow and those to name in a note.
fn partition_directives(
    mut all_directives: Vec<Directive>,
    arguments: &SubmitArguments,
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
    if arguments.is_sweep() {
        all_directives.take("array");
    }
    if !arguments.after.is_empty() {
        all_directives.take("dependency");
    }

    let has_time_limit = arguments.time_limit.is_some()
        || arguments.wants.preemptible
        || all_directives.time_limit_s()?.is_some();
    let is_followed =
        |option: &str| FOLLOWED.contains(&option) && (has_time_limit || option != "signal");
    let (followed, ignored) =
        all_directives.0.into_iter().partition(|directive| is_followed(&directive.option));
    Ok((Directives(followed), ignored))
}

fn apply_start_conditions(
    arguments: &mut SubmitArguments,
    start: &StartConditions,
) -> anyhow::Result<()> {
    for dependency in &start.after {
        let DependencyTarget::Id(id) = &dependency.on else {
            bail!(
                "`#SBATCH --dependency=singleton` is not supported: use --after JOB, or `lote \
                 slurm sbatch`"
            );
        };
        arguments.after.push(AfterSpec { id: id.to_string(), task: None, until: dependency.until });
        arguments.when.after_any = start.after_any;
    }

    arguments.when.hold |= start.hold == UserHold::of_job(true);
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
    use clap::Parser;
    use lote_types::parse::array_ranges::TaskNumbers;
    use lote_types::parse::duration::Seconds;

    #[derive(Debug, Parser)]
    struct Typed {
        #[command(flatten)]
        submit: SubmitArguments,
    }

    /// Applies a script with these lines to the options that are typed after `lote job submit`.
    fn followed(typed: &str, lines: &str) -> anyhow::Result<SubmitArguments> {
        let mut arguments =
            Typed::parse_from(["lote"].into_iter().chain(typed.split_whitespace())).submit;
        let lines: String = lines.split('|').map(|line| format!("#SBATCH {line}\n")).collect();
        let text = format!("#!/bin/bash\n{lines}true\n");
        let script = DirectiveUse::Follow.read_script(&mut arguments, Some(text.as_bytes()))?;
        Ok(SubmitArguments { name: script.and_then(|script| script.job_name), ..arguments })
    }

    #[test]
    fn lines_fill_in_what_was_not_typed() {
        let all_directives = "--job-name=fit|--array=1-9:2%3|--time=1:30:00 \
                   --cpus-per-task=4|--mem-per-cpu=1G|--gres=gpu:a100:2|-d afterok:a:b,afterany:c";
        let arguments = followed("", all_directives).unwrap();
        assert_eq!(arguments.array.as_ref().map(TaskNumbers::count), Some(5));
        assert_eq!((arguments.max_parallel, arguments.time_limit), (Some(3), Some(Seconds(5_400))));
        assert_eq!((arguments.wants.cores, arguments.wants.gpu_count()), (Some(4), Some(2)));
        assert_eq!(arguments.wants.memory, "4G".parse().ok());
        let after: Vec<String> =
            arguments.after.iter().map(|after| format!("{}:{:?}", after.id, after.until)).collect();
        assert_eq!(after, ["a:Succeeded", "b:Succeeded", "c:Ended"]);
        assert_eq!(arguments.name.as_deref(), Some("fit"));

        let typed =
            followed("--array 7 --time-limit 5s --cores 2 --after x", all_directives).unwrap();
        assert_eq!(
            (typed.array.as_ref().map(TaskNumbers::count), typed.max_parallel),
            (Some(1), None)
        );
        assert_eq!(
            (typed.time_limit, typed.wants.cores, typed.after.len()),
            (Some(Seconds(5)), Some(2), 1)
        );
        assert_eq!(typed.wants.memory, "2G".parse().ok());
        assert!(followed("", "--hold").unwrap().when.hold);
        let parallel = followed("", "-N1 -n 4|--mem=0").unwrap();
        assert_eq!((parallel.wants.cores, parallel.wants.memory), (Some(4), None));
    }

    #[test]
    fn lines_that_do_not_count_may_be_invalid() {
        let arguments = followed(
            "--array 1-2 --after x",
            "-a $N -d $LAST|--signal=soon -C a*2 --mincpus=8 --gres=fpga --what",
        )
        .unwrap();
        assert_eq!((arguments.wants.request(), arguments.wants.hosts()), (None, None));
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
