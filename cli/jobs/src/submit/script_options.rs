//! Applies the `#SBATCH` lines of a script to the options of `lote job submit`.
//!
//! [`super::slurm`] reads them. This module says which directives the command passes to it, and
//! with which defaults; released scripts rely on both. Options on the command line override the
//! script's.

use super::Submit;
use super::after::After;
use super::slurm::dependency::JobNaming;
use super::slurm::{
    Directive, Directives, JobRequest, RequestDefaults, directives, foreign_directive,
};
use anyhow::bail;
use lote_client::text;
use lote_shared::clock;
use lote_types::spec::slurm::Order;
use lote_types::spec::{Hold, OtherJob, StartConditions};
use std::fs::File;
use std::io::Read;

/// Only this much of a script is read, because its options are at the top.
const SCRIPT_MAX: u64 = 1024 * 1024;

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
    ("begin", "take the line out, and use `lote job submit --begin`"),
    ("container-image", "take the line out, and use `lote job submit --image`"),
    ("hetjob", "submit a job for each part"),
    ("input", "have the script read the file, or use `lote slurm sbatch`"),
    (
        "nodes",
        "a task runs on one machine; --array and --each spread many, and `lote slurm sbatch` \
         spans machines",
    ),
    ("wrap", "write the command into the script"),
];
/// The command's own options for some directives that it does not follow.
const EQUIVALENTS: [(&str, &str); 8] = [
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
pub(super) struct SubmittedScript {
    pub text: String,
    pub kind: ScriptKind,
    pub job_name: Option<String>,
    pub order: Order,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptKind {
    /// The script has no `#SBATCH` lines.
    Plain,
    DirectivesIgnored,
    DirectivesFollowed,
}

impl SubmittedScript {
    /// Reads the script that came by standard input, or the file that the command runs.
    fn read(submit: &Submit) -> Option<SubmittedScript> {
        let mut bytes = Vec::new();
        match &submit.input {
            Some(input) if submit.command.is_empty() => bytes.clone_from(input),
            _ => {
                let file = File::open(crate::script::script(&submit.command)?).ok()?;
                file.take(SCRIPT_MAX).read_to_end(&mut bytes).ok()?;
            }
        }
        let text = String::from_utf8_lossy(&text::of_script(bytes)).into_owned();

        if let Some((line, text)) = foreign_directive(&text) {
            eprintln!(
                "lote: line {line} of the script, `{text}`, and others like it are not followed; \
                 `lote job submit --help` has the options"
            );
        }

        Some(SubmittedScript {
            text,
            kind: ScriptKind::Plain,
            job_name: None,
            order: Order::default(),
        })
    }
}

/// Tells the user that `submitter` ignores the script's directives, as `srun` does.
pub fn pass_over(submit: &mut Submit, submitter: &str) {
    let Some(mut script) = SubmittedScript::read(submit) else { return };
    if !directives(&script.text).is_empty() {
        eprintln!(
            "lote: {submitter} does not follow the #SBATCH lines of the script; `lote job submit \
             --wait` does"
        );
        script.kind = ScriptKind::DirectivesIgnored;
    }
    submit.script = Some(script);
}

/// Applies the script's directives to the options that the command line left unset.
pub fn follow(submit: &mut Submit) -> anyhow::Result<()> {
    let Some(script) = SubmittedScript::read(submit) else { return Ok(()) };
    let all = directives(&script.text);
    if all.is_empty() {
        submit.script = Some(script);
        return Ok(());
    }

    let (followed, mut ignored) = select(all, submit)?;
    let request = JobRequest::read(&followed, DEFAULTS, clock::wall())?;
    let size = request.size_on(1, submit.wants.clone())?;
    ignored.extend_from_slice(&request.size.unsupported);

    submit.adopt(&request, size.resources);
    submit.wants.exclusive |= request.is_exclusive;
    submit.place.leave_out_slurm_job();
    if followed.last("export").is_some() {
        submit.place.export_nothing_by_default();
    }

    adopt_start(submit, &request.start)?;
    if let Some(directive) = followed.last("output").or(followed.last("error")) {
        submit.streams.follow(
            directive.to_string(),
            request.stdout,
            request.stderr,
            request.appends,
        );
    }
    match request.signal {
        Some(signal) if signal.is_for_shell() => submit.streams.warn(signal),
        // Without `B:` the signal is meant for steps of `srun`, and would kill the script.
        _ => ignored.extend(followed.last("signal").cloned()),
    }

    for warning in &request.warnings {
        eprintln!("lote: {warning}");
    }
    if !ignored.is_empty() {
        eprintln!("lote: these #SBATCH lines are not followed: {}", with_equivalents(&ignored));
    }

    let kind = ScriptKind::DirectivesFollowed;
    submit.script =
        Some(SubmittedScript { kind, job_name: request.name, order: size.order, ..script });
    Ok(())
}

/// Divides the directives into those to follow and those to name in a note.
fn select(
    mut all: Vec<Directive>,
    submit: &Submit,
) -> anyhow::Result<(Directives, Vec<Directive>)> {
    all.retain(|directive| {
        directive.option != "nodes" || !["1", "1-1"].contains(&directive.value.as_str())
    });
    for directive in &all {
        if let Some((_, remedy)) = REFUSED.iter().find(|(option, _)| *option == directive.option) {
            bail!("{} has no equal here: {remedy}", directive.at());
        }
    }

    // The command line replaces these as a whole, so they may be a template's placeholders.
    let mut all = Directives(all);
    if submit.is_many() {
        all.take("array");
    }
    if !submit.after.is_empty() {
        all.take("dependency");
    }

    let has_end =
        submit.time_limit.is_some() || submit.wants.preemptible || all.time_limit_s()?.is_some();
    let is_followed = |option: &str| FOLLOWED.contains(&option) && (has_end || option != "signal");
    let (followed, ignored) =
        all.0.into_iter().partition(|directive| is_followed(&directive.option));
    Ok((Directives(followed), ignored))
}

fn adopt_start(submit: &mut Submit, start: &StartConditions) -> anyhow::Result<()> {
    for dependency in &start.after {
        let OtherJob::Id(id) = &dependency.on else {
            bail!(
                "`#SBATCH --dependency=singleton` has no equal here: use --after JOB, or `lote \
                 slurm sbatch`"
            );
        };
        submit.after.push(After { id: id.to_string(), task: None, until: dependency.until });
        submit.when.after_any = start.after_any;
    }

    submit.when.hold |= start.hold == Hold::of_job(true);
    Ok(())
}

fn with_equivalents(ignored: &[Directive]) -> String {
    let name = |directive: &Directive| match EQUIVALENTS
        .iter()
        .find(|(option, _)| *option == directive.option)
    {
        Some((_, equivalent)) => format!("{directive} (here: {equivalent})"),
        None => directive.to_string(),
    };
    ignored.iter().map(name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use lote_types::typed::duration::Seconds;
    use lote_types::typed::numbers::Numbers;

    #[derive(Debug, Parser)]
    struct Typed {
        #[command(flatten)]
        submit: Submit,
    }

    /// Applies a script with these lines to the options that are typed after `lote job submit`.
    fn followed(typed: &str, lines: &str) -> anyhow::Result<Submit> {
        let mut submit =
            Typed::parse_from(["lote"].into_iter().chain(typed.split_whitespace())).submit;
        let lines: String = lines.split('|').map(|line| format!("#SBATCH {line}\n")).collect();
        submit.input = Some(format!("#!/bin/bash\n{lines}true\n").into());
        follow(&mut submit).map(|()| submit)
    }

    #[test]
    fn lines_fill_in_what_was_not_typed() {
        let all = "--job-name=fit|--array=1-9:2%3|--time=1:30:00 \
                   --cpus-per-task=4|--mem-per-cpu=1G|--gres=gpu:a100:2|-d afterok:a:b,afterany:c";
        let submit = followed("", all).unwrap();
        assert_eq!(submit.array.as_ref().map(Numbers::count), Some(5));
        assert_eq!((submit.max_parallel, submit.time_limit), (Some(3), Some(Seconds(5_400))));
        assert_eq!((submit.wants.cores, submit.wants.gpu_count()), (Some(4), Some(2)));
        assert_eq!(submit.wants.memory, "4G".parse().ok());
        let after: Vec<String> =
            submit.after.iter().map(|after| format!("{}:{:?}", after.id, after.until)).collect();
        assert_eq!(after, ["a:Succeeded", "b:Succeeded", "c:Ended"]);
        assert_eq!(submit.job_name(), Some("fit"));

        let typed = followed("--array 7 --time-limit 5s --cores 2 --after x", all).unwrap();
        assert_eq!((typed.array.as_ref().map(Numbers::count), typed.max_parallel), (Some(1), None));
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
        let submit = followed(
            "--array 1-2 --after x",
            "-a $N -d $LAST|--signal=soon -C a*2 --mincpus=8 --gres=fpga --what",
        )
        .unwrap();
        assert_eq!((submit.wants.request(), submit.wants.hosts()), (None, None));
    }

    #[test]
    fn what_would_change_results_is_refused_by_its_line() {
        for (line, why) in [
            (
                "--nodes=2",
                "line 2 of the script, `#SBATCH --nodes=2` has no equal here: a task runs on one \
                 machine",
            ),
            ("hetjob", "submit a job for each part"),
            ("--begin=now+60", "take the line out"),
            ("--dependency=singleton", "--after JOB"),
            ("--time=10m", "no time that sbatch knows"),
            ("--array=1-x", "`x` is not a number"),
            ("--mem=much", "write it like 4G"),
        ] {
            let said = followed("", line).unwrap_err().to_string();
            assert!(said.contains(why), "{said}");
        }
    }

    #[test]
    fn lines_without_an_effect_on_results_are_named() {
        let lines = directives("#SBATCH -p long --signal=USR1\n#SBATCH --account=x\n");
        assert_eq!(
            with_equivalents(&lines),
            "--partition=long (here: --pool), --signal=USR1 (here: --signal), --account=x"
        );
    }
}
