//! Supports Slurm batch scripts: maps their `#SBATCH` lines to Lote's options, and sets the Slurm variables that they read.
//!
//! Options on the command line override the script's. A directive that would change results is followed or refused; others get a note.

use super::Submit;
use super::after::{After, SLURM_KINDS};
use super::output::Warning;
use super::place::PlaceOptions;
use super::resources::{Gpus, Memory};
use super::sbatch::{Directive, directives, of_others, seconds};
use anyhow::{Context, anyhow, bail};
use lote_shared::typed::numbers::Numbers;
use lote_terminal::duration::Seconds;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::num::NonZeroU32;
use std::str::FromStr;

/// Only this much of a script is read, because its options are at the top.
const SCRIPT_MAX: u64 = 1024 * 1024;
/// Directives that have no equivalent, and that cannot be ignored without changing the script's behaviour.
const REFUSED: [(&str, &str); 6] = [
    ("begin", "take the line out, and use `lote job submit --begin`"),
    ("container-image", "take the line out, and use `lote job submit --image`"),
    ("hetjob", "submit a job for each part"),
    ("input", "have the script read the file"),
    ("nodes", "a task runs on one machine; --array and --each spread many"),
    ("wrap", "write the command into the script"),
];
/// Lote's equivalents of some directives that are not followed.
const EQUALS: [(&str, &str); 7] = [
    ("constraint", "--label"),
    ("mail-type", "--notify"),
    ("mail-user", "--notify"),
    ("nodelist", "--host"),
    ("signal", "--signal"),
    ("partition", "--pool"),
    ("wait", "--wait"),
];

/// The requests of a script that its Slurm variables have to reflect.
#[derive(Debug, Default)]
pub struct ScriptRequest {
    /// Whether the script was written for Slurm.
    is_batch: bool,
    pub name: Option<String>,
    /// `--cpus-per-task` and `--ntasks`.
    pub cores: Option<u32>,
    pub tasks: Option<u32>,
}

/// A job's options, in ascending order of precedence.
#[derive(Debug, Clone)]
pub struct Lines(pub Vec<Directive>);

impl Lines {
    /// Removes an option, and returns its last occurrence.
    pub fn take(&mut self, option: &str) -> Option<Directive> {
        let found = self.0.iter().rev().find(|line| line.option == option).cloned();
        self.0.retain(|line| line.option != option);
        found
    }

    /// The effective value of an option, without removing it.
    pub fn value(&self, option: &str) -> Option<&str> {
        self.0.iter().rfind(|line| line.option == option).map(|line| line.value.as_str())
    }

    pub fn parsed<T: FromStr<Err: ToString>>(&mut self, option: &str) -> anyhow::Result<Option<T>> {
        self.take(option).map(|line| line.parsed(&line.value)).transpose()
    }

    /// Removes `--open-mode`, and returns whether the job appends to its output files.
    pub fn take_appending(&mut self) -> bool {
        self.take("open-mode").is_some_and(|line| line.value.starts_with(['a', 'A']))
    }

    /// Moves the task numbers, the time limit, `--no-requeue` and the resource requests into `submit`, unless the command line has set
    /// them. The job has `nodes` machines.
    pub fn fill(&mut self, submit: &mut Submit, nodes: u32) -> anyhow::Result<ScriptRequest> {
        let mut asked = ScriptRequest { is_batch: true, ..ScriptRequest::default() };
        if let Some(line) = self.take("array")
            && submit.array.is_none()
            && submit.each.is_none()
            && super::lists::of_words(&submit.command)?.is_none()
        {
            let value = line.value.replace(['[', ']'], "");
            let (numbers, most) = value.split_once('%').unwrap_or((&value, ""));
            submit.array =
                Some(Numbers::of_overlapping(numbers).map_err(|why| anyhow!("{}: {why}", line.at()))?);
            if !["", "0"].contains(&most) && submit.max_parallel.is_none() {
                submit.max_parallel = Some(line.parsed(most)?);
            }
        }
        if let Some(line) = self.take("time") {
            let limit = seconds(&line.value)
                .with_context(|| format!("{} has no time that sbatch knows", line.at()))?;
            submit.time_limit = submit.time_limit.or(Some(Seconds(limit)).filter(|_| limit > 0));
        }
        let is_about_requeue = |line: &Directive| ["requeue", "no-requeue"].contains(&line.option.as_str());
        submit.no_requeue |=
            self.0.iter().rfind(|line| is_about_requeue(line)).is_some_and(|line| line.option != "requeue");
        self.0.retain(|line| !is_about_requeue(line));
        of_machine(self, submit, &mut asked, nodes)?;
        Ok(asked)
    }
}

impl Directive {
    fn text(&self) -> String {
        let equals = if self.value.is_empty() { "" } else { "=" };
        format!("--{}{equals}{}", self.option, self.value)
    }

    pub fn at(&self) -> String {
        match self.line {
            0 => format!("`{}`", self.text()),
            line => format!("line {line} of the script, `#SBATCH {}`", self.text()),
        }
    }

    fn parsed<T: FromStr<Err: ToString>>(&self, value: &str) -> anyhow::Result<T> {
        value.parse().map_err(|error: T::Err| anyhow!("{}: {}", self.at(), error.to_string()))
    }
}

/// The script that is submitted: by standard input, or as the file that the command runs.
fn script(submit: &Submit) -> Option<String> {
    let mut text = Vec::new();
    match &submit.input {
        Some(input) if submit.command.is_empty() => text.clone_from(input),
        _ => {
            let file = File::open(crate::script::script(&submit.command)?).ok()?;
            file.take(SCRIPT_MAX).read_to_end(&mut text).ok()?;
        }
    }
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Tells the user which directives `lote run` ignores; `srun` ignores them too.
pub fn pass_over(submit: &mut Submit) {
    let Some(script) = script(submit) else { return };
    submit.asked.is_batch = !directives(&script).is_empty();
    if submit.asked.is_batch {
        eprintln!(
            "lote: `lote run` does not follow the #SBATCH lines of the script; `lote job submit --wait` does"
        );
    }
    say_others(&script);
}

fn say_others(script: &str) {
    if let Some((line, text)) = of_others(script) {
        eprintln!(
            "lote: line {line} of the script, `{text}`, and others like it are not followed; `lote job submit --help` has the options"
        );
    }
}

/// Applies the script's directives to the options that the command line left unset.
pub fn follow(submit: &mut Submit) -> anyhow::Result<()> {
    let Some(script) = script(submit) else { return Ok(()) };
    say_others(&script);
    let mut lines = Lines(directives(&script));
    if lines.0.is_empty() {
        return Ok(());
    }
    let is_nodes = |line: &Directive| line.option == "nodes" && ["1", "1-1"].contains(&line.value.as_str());
    lines.0.retain(|line| !is_nodes(line));
    for line in &lines.0 {
        if let Some((_, remedy)) = REFUSED.iter().find(|(option, _)| *option == line.option) {
            bail!("{} has no equal here: {remedy}", line.at());
        }
    }
    let mut asked = lines.fill(submit, 1)?;
    submit.wants.exclusive |= lines.take("exclusive").is_some();
    asked.name = lines.take("job-name").map(|line| line.value).filter(|name| !name.is_empty());
    if let Some(line) = lines.take("dependency").filter(|_| submit.after.is_empty()) {
        submit.after = after(&line)?;
        submit.when.after_any = line.value.contains('?');
    }
    submit.when.hold |= lines.take("hold").is_some();
    let (stdout, stderr) = (lines.take("output"), lines.take("error"));
    let append = lines.take_appending();
    if let Some(line) = stdout.as_ref().or(stderr.as_ref()).filter(|_| !submit.streams.is_typed()) {
        let path = |line: &Option<Directive>| line.as_ref().map(|line| line.value.clone());
        submit.streams.follow(line.text(), path(&stdout), path(&stderr), append);
    }
    if (submit.time_limit.is_some() || submit.wants.preemptible)
        && let Some(line) = lines.take("signal")
    {
        let warning: Warning = line.parsed(&line.value)?;
        match warning.is_for_shell() {
            true => submit.streams.warn(warning),
            // Without `B:` the signal is meant for steps of `srun`, and would kill the script.
            false => lines.0.push(line),
        }
    }
    if let Some(line) = lines.take("chdir") {
        submit.place.enter(&line.value);
    }
    if let Some(line) = lines.take("export") {
        submit.place.export(line.value.split(','));
    }
    submit.asked = asked;
    if !lines.0.is_empty() {
        eprintln!("lote: these #SBATCH lines are not followed: {}", left(&lines.0));
    }
    Ok(())
}

/// Reads cores, memory, GPUs and licences. On each of its `nodes` machines, a job requests the sum for its tasks there.
fn of_machine(
    lines: &mut Lines,
    submit: &mut Submit,
    asked: &mut ScriptRequest,
    nodes: u32,
) -> anyhow::Result<()> {
    let per_node: Option<u32> = lines.parsed("ntasks-per-node")?;
    asked.tasks = lines.parsed("ntasks")?.or(per_node);
    asked.cores = lines.parsed("cpus-per-task")?;
    let on_each = per_node.filter(|_| nodes > 1).or(asked.tasks.map(|tasks| tasks.div_ceil(nodes)));
    let mut tasks = on_each.unwrap_or(1).max(1);
    let wants = &mut submit.wants;
    for option in ["gpus", "gpus-per-node", "gpus-per-task", "gres"] {
        let Some(line) = lines.take(option) else { continue };
        let value = match option {
            "gres" => line.value.strip_prefix("gpu").filter(|rest| rest.is_empty() || rest.starts_with(':')),
            _ => Some(line.value.as_str()),
        };
        let Some((kind, count)) = value.and_then(gpus) else {
            lines.0.push(line);
            continue;
        };
        let count = match option {
            "gpus" => count.div_ceil(nodes),
            "gpus-per-task" => count.saturating_mul(tasks),
            _ => count,
        };
        if wants.gpus.is_none() && count > 0 {
            wants.gpus = Some(Gpus { count, of_type: Some(kind.to_owned()).filter(|kind| !kind.is_empty()) });
        }
    }
    if let Some(line) = lines.take("ntasks-per-gpu") {
        let each = line.parsed::<NonZeroU32>(&line.value)?.get();
        match (wants.gpu_count(), asked.tasks) {
            (Some(gpus), None) => {
                tasks = gpus.saturating_mul(each);
                asked.tasks = Some(tasks.saturating_mul(nodes));
            }
            (None, Some(_)) => wants.gpus = Some(Gpus { count: tasks.div_ceil(each), of_type: None }),
            (Some(gpus), Some(_)) if gpus == tasks.div_ceil(each) => {}
            _ => bail!("{} needs either a number of GPUs or a number of tasks", line.at()),
        }
    }
    let with_cores = if lines.take("overcommit").is_some() { 1 } else { tasks };
    let of_tasks = asked.cores.or(asked.tasks.map(|_| 1)).map(|cores| cores.saturating_mul(with_cores));
    let of_gpus = lines.parsed::<u32>("cpus-per-gpu")?.zip(wants.gpu_count());
    let cores = of_tasks.max(of_gpus.map(|(each, gpus)| each.saturating_mul(gpus)));
    wants.cores = wants.cores.or(cores.filter(|cores| *cores > 0));
    // In Slurm, 0 means all of a machine's memory. Here that equals making no memory request.
    for option in ["mem", "mem-per-cpu", "mem-per-gpu"] {
        let line = lines.take(option);
        lines.0.extend(line.filter(|line| line.value.trim_end_matches(char::is_alphabetic) != "0"));
    }
    let for_each = lines.parsed::<Memory>("mem-per-cpu")?;
    let for_each = for_each.map(|memory| memory.times(wants.cores.unwrap_or(1)));
    wants.memory = wants.memory.or(lines.parsed("mem")?).or(for_each);
    if let Some(memory) = lines.parsed::<Memory>("mem-per-gpu")? {
        wants.memory = wants.memory.or(Some(memory.times(wants.gpu_count().unwrap_or(1))));
    }
    if let Some(line) = lines.take("licenses").filter(|_| wants.needs.is_empty()) {
        wants.needs = line.value.split(',').map(|name| name.trim_end_matches(":1").to_owned()).collect();
    }
    Ok(())
}

/// Parses the GPU type and count from `2`, `a100:2`, `:2` or `:a100:2(S:0)`. The count defaults to 1.
pub fn gpus(text: &str) -> Option<(&str, u32)> {
    let text = text.split('(').next()?.trim_start_matches(':');
    if text.contains(',') {
        return None;
    }
    let (kind, count) = text.rsplit_once(':').unwrap_or(("", text));
    match count.parse() {
        Ok(count) => Some((kind, count)),
        Err(_) => Some((text, 1)),
    }
}

/// Parses dependencies such as `afterok:a:b,afterany:c`.
fn after(line: &Directive) -> anyhow::Result<Vec<After>> {
    let mut all = Vec::new();
    let is_mixed = line.value.contains(',') && line.value.contains('?');
    for one in line.value.split([',', '?']) {
        let (kind, jobs) = one.split_once(':').unwrap_or((one, ""));
        let Some((_, until)) = SLURM_KINDS.iter().find(|(name, _)| *name == kind && !is_mixed) else {
            bail!("{} has no equal here: --after JOB, JOB:failed and JOB:any wait for jobs", line.at());
        };
        let ids = jobs.split(':').filter(|id| !id.is_empty());
        all.extend(ids.map(|id| After { id: id.to_owned(), task: None, until: *until }));
    }
    Ok(all)
}

fn left(lines: &[Directive]) -> String {
    let said = lines.iter().map(|line| {
        let equal = EQUALS.iter().find(|(option, _)| *option == line.option);
        let equal = equal.map_or_else(String::new, |(_, here)| format!(" (here: {here})"));
        format!("{}{equal}", line.text())
    });
    said.collect::<Vec<_>>().join(", ")
}

/// Maps Slurm's variables to those of Lote's nodes. Programs other than batch scripts get only the array variables, because they could
/// otherwise assume that they run under Slurm.
pub fn variables(submit: &Submit, place: &PlaceOptions, id: &str) -> BTreeMap<String, String> {
    let Some(script) = script(submit) else { return BTreeMap::new() };
    let ScriptRequest { is_batch, name, cores, tasks, .. } = &submit.asked;
    let is_many = submit.array.is_some() || submit.each.is_some();
    let number = |number: Option<u32>| number.map(|number| number.to_string());
    let known = |variable: &str| {
        Some(match variable {
            "SLURM_ARRAY_TASK_ID" if is_many => "$AZ_BATCH_TASK_ID".to_owned(),
            "SLURM_ARRAY_JOB_ID" if is_many => "$AZ_BATCH_JOB_ID".to_owned(),
            "SLURM_ARRAY_TASK_COUNT" => submit.array.as_ref()?.count().to_string(),
            "SLURM_ARRAY_TASK_MIN" => submit.array.as_ref()?.ranges().first()?.first.to_string(),
            "SLURM_ARRAY_TASK_MAX" => submit.array.as_ref()?.last().to_string(),
            _ if !is_batch => return None,
            // Scripts name files after the job id, so each task of an array needs its own.
            "SLURM_JOB_ID" | "SLURM_JOBID" if is_many => "${AZ_BATCH_JOB_ID}_${AZ_BATCH_TASK_ID}".to_owned(),
            "SLURM_JOB_ID" | "SLURM_JOBID" => "$AZ_BATCH_JOB_ID".to_owned(),
            "SLURM_JOB_NAME" => name.clone().unwrap_or_else(|| id.to_owned()),
            "SLURM_SUBMIT_DIR" => {
                place.folder().ok()?.unwrap_or_else(|| "$AZ_BATCH_TASK_WORKING_DIR".to_owned())
            }
            "SLURM_CPUS_PER_TASK" => number(*cores)?,
            "SLURM_NTASKS" | "SLURM_NPROCS" => number(*tasks)?,
            "SLURM_CPUS_ON_NODE" => number(submit.wants.cores)?,
            "SLURM_NNODES" | "SLURM_JOB_NUM_NODES" => "1".to_owned(),
            "SLURM_PROCID" | "SLURM_LOCALID" | "SLURM_NODEID" => "0".to_owned(),
            _ => return None,
        })
    };
    let mut found = BTreeMap::new();
    let mut missing = BTreeSet::new();
    for (at, _) in script.match_indices("SLURM_") {
        let is_whole = !script[..at].ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let rest = &script[at..];
        let end = rest.find(|c: char| !c.is_ascii_uppercase() && c != '_').unwrap_or(rest.len());
        let (variable, behind) = rest.split_at(end);
        match known(variable) {
            _ if !is_whole => {}
            Some(value) => {
                found.insert(variable.to_owned(), value);
            }
            // The script has a default for this variable, since `sbatch` sets some variables only on request.
            None if behind.starts_with([':', '-', '+']) => {}
            None => {
                missing.insert(variable);
            }
        }
    }
    missing.retain(|variable| {
        !["SLURM_ARRAY_TASK_ID", "SLURM_CPUS_PER_TASK", "SLURM_NTASKS"].contains(variable)
    });
    if *is_batch && !missing.is_empty() {
        let names: Vec<&str> = missing.into_iter().collect();
        eprintln!("lote: the script reads what is not set here: {}; --env sets it", names.join(", "));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Typed {
        #[command(flatten)]
        submit: Submit,
    }

    /// Applies a script with these lines to the options that are typed after `lote job submit`.
    fn followed(typed: &str, lines: &str) -> anyhow::Result<Submit> {
        let mut submit = Typed::parse_from(["lote"].into_iter().chain(typed.split_whitespace())).submit;
        let lines: String = lines.split('|').map(|line| format!("#SBATCH {line}\n")).collect();
        submit.input = Some(
            format!("#!/bin/bash\n{lines}cd $SLURM_SUBMIT_DIR; ./x $SLURM_JOB_ID $SLURM_ARRAY_TASK_ID\n")
                .into(),
        );
        follow(&mut submit).map(|()| submit)
    }

    #[test]
    fn lines_fill_in_what_was_not_typed() {
        let all = "--job-name=fit|--array=1-9:2%3|--time=1:30:00 --cpus-per-task=4|--mem-per-cpu=1G|--gres=gpu:a100:2|-d afterok:a:b,afterany:c";
        let submit = followed("", all).unwrap();
        assert_eq!(submit.array.as_ref().map(Numbers::count), Some(5));
        assert_eq!((submit.max_parallel, submit.time_limit), (Some(3), Some(Seconds(5_400))));
        assert_eq!((submit.wants.cores, submit.wants.gpu_count()), (Some(4), Some(2)));
        assert_eq!(submit.wants.memory, "4G".parse().ok());
        let after: Vec<String> =
            submit.after.iter().map(|after| format!("{}:{:?}", after.id, after.until)).collect();
        assert_eq!(after, ["a:Succeeded", "b:Succeeded", "c:Ended"]);
        assert_eq!(submit.asked.name.as_deref(), Some("fit"));
        let set = variables(&submit, &submit.place, "fit-1");
        let value = |name: &str| set.get(name).map(String::as_str);
        assert_eq!(value("SLURM_ARRAY_TASK_ID"), Some("$AZ_BATCH_TASK_ID"));
        assert_eq!(value("SLURM_JOB_ID"), Some("${AZ_BATCH_JOB_ID}_${AZ_BATCH_TASK_ID}"));
        assert_eq!(value("SLURM_SUBMIT_DIR"), Some("$AZ_BATCH_TASK_WORKING_DIR"));
        assert_eq!(set.len(), 3, "no others than it reads");

        let typed = followed("--array 7 --time-limit 5s --cores 2 --after x", all).unwrap();
        assert_eq!((typed.array.as_ref().map(Numbers::count), typed.max_parallel), (Some(1), None));
        assert_eq!((typed.time_limit, typed.wants.cores, typed.after.len()), (Some(Seconds(5)), Some(2), 1));
        assert_eq!(typed.wants.memory, "2G".parse().ok());
        assert!(followed("", "--hold").unwrap().when.hold);
        assert!(Lines(directives("#SBATCH --open-mode=Append")).take_appending());
        let parallel = followed("", "-N1 -n 4|--mem=0").unwrap();
        assert_eq!((parallel.wants.cores, parallel.wants.memory), (Some(4), None));
    }

    #[test]
    fn what_would_change_results_is_refused_by_its_line() {
        for (line, why) in [
            (
                "--nodes=2",
                "line 2 of the script, `#SBATCH --nodes=2` has no equal here: a task runs on one machine",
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
            left(&lines),
            "--partition=long (here: --pool), --signal=USR1 (here: --signal), --account=x"
        );
    }
}
