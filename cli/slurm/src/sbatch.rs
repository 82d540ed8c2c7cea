//! `sbatch`: submits a script, as who calls it and with their environment.

use crate::call::{self, Call, Command, End};
use crate::dependency;
use crate::machines::Partitions;
use crate::order::{Array, Order};
use crate::squeue::ask;
use crate::state::State;
use crate::{choice, times, user};
use lote_api::filter::JobQuery;
use lote_cli::client::{Client, code_of};
use lote_cli::clock;
use lote_cli::submit::batch::Batch;
use lote_cli::submit::output::Warning;
use lote_cli::submit::place::PlaceOptions;
use lote_cli::submit::sbatch::{Directive, OPTIONS, directives};
use lote_cli::submit::send::Unconfirmed;
use lote_cli::submit::slurm::Lines;
use lote_cli::submit::{self, Submit};
use lote_shared::model::{HostChoice, OutputTo, Timestamp};
use lote_shared::spec::process::Limit;
use lote_shared::spec::{Hold, IfNever, StartConditions};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

pub const COMMAND: Command = Command { name: "sbatch", options: OPTIONS, operands: "[SCRIPT [ARGUMENT…]]" };

/// Variables that have another name than their option.
const VARIABLES: [(&str, &str); 4] =
    [("ARRAY_INX", "array"), ("MEM_PER_NODE", "mem"), ("TIMELIMIT", "time"), ("DEBUG", "verbose")];
/// Options that take lists of names.
const LISTS: [&str; 7] =
    ["partition", "constraint", "nodelist", "exclude", "dependency", "licenses", "reservation"];
/// As Slurm has it.
const SCRIPT_MAX: u64 = 4 * 1024 * 1024;
/// Of one job.
const NODES_MAX: u32 = 200;
const LOOK_FIRST: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub fn main(words: &[String]) -> ExitCode {
    let call = match COMMAND.read(words, true) {
        Ok(call) => call,
        Err(end) => return call::end(Err(end)),
    };
    match call::talk(run(call)) {
        Ok(code) => ExitCode::from(code),
        Err(end) => call::end(Err(end)),
    }
}

fn failed(why: impl std::fmt::Display) -> End {
    let lines = why.to_string().lines().map(|line| format!("sbatch: error: {line}")).collect::<Vec<_>>();
    End::Failed(lines.join("\n"))
}

pub fn refused(error: &anyhow::Error) -> End {
    if let Some(Unconfirmed { why, .. }) = error.downcast_ref() {
        return failed(format!(
            "It is not known whether the job was submitted: {why}\nLook with `squeue --me` and `sacct` before you submit it again"
        ));
    }
    match code_of(error) {
        "JobNotFound" | "TaskNotFound" => dependency_problem(call::said(error)),
        "PoolNotFound" => failed(format!(
            "invalid partition specified: {}\nBatch job submission failed: Invalid partition name specified",
            lote_cli::client::refused::text(error)
        )),
        _ => failed(format!("Batch job submission failed: {}", call::said(error))),
    }
}

/// What runs, and what it is called if that is not said.
pub struct Script {
    pub text: String,
    pub name: String,
    /// For people.
    pub path: String,
    pub arguments: Vec<String>,
    /// The first word of the task's command line.
    pub program: String,
}

impl Script {
    /// One of our own, which runs these words.
    pub fn of_words(program: &str, text: &str, words: Vec<String>) -> Script {
        let name = words.first().map(Path::new).and_then(Path::file_name);
        Script {
            text: text.to_owned(),
            name: name.map_or_else(|| "interactive".to_owned(), |name| name.to_string_lossy().into_owned()),
            path: "(null)".to_owned(),
            arguments: words,
            program: program.to_owned(),
        }
    }

    fn of(call: &Call) -> Result<Script, End> {
        if let Some(command) = call.get("wrap") {
            if !call.operands.is_empty() {
                return Err(failed("Script arguments not permitted with --wrap option"));
            }
            let text = format!("#!/bin/sh\n# This script was made by sbatch --wrap.\n\n{command}\n");
            return Ok(Script {
                text,
                name: "wrap".to_owned(),
                path: "(null)".to_owned(),
                arguments: vec![],
                program: "wrap".to_owned(),
            });
        }
        let (file, arguments) = match call.operands.split_first() {
            Some((file, arguments)) => (Some(file), arguments.to_vec()),
            None => (None, vec![]),
        };
        let file = file.filter(|file| *file != "-" && *file != "/dev/stdin");
        let path = file.map(|file| find(file).ok_or_else(|| failed(format!("Unable to open file {file}"))));
        let path = path.transpose()?;
        let mut bytes = Vec::new();
        let read = match &path {
            Some(path) => {
                fs::File::open(path).and_then(|file| file.take(SCRIPT_MAX + 1).read_to_end(&mut bytes))
            }
            None => std::io::stdin().lock().take(SCRIPT_MAX + 1).read_to_end(&mut bytes),
        };
        read.map_err(|error| {
            let name =
                path.as_ref().map_or_else(|| "standard input".to_owned(), |path| path.display().to_string());
            failed(format!("Unable to open file {name}: {error}"))
        })?;
        if bytes.len() as u64 > SCRIPT_MAX {
            return Err(failed(
                "Batch job submission failed: Pathname of a file, directory or other parameter too long: the script has more than 4 MiB",
            ));
        }
        let text = String::from_utf8(bytes)
            .map_err(|_| failed("Batch script contains bytes that are no UTF-8 text"))?;
        if text.trim().is_empty() {
            return Err(failed("Batch script is empty!"));
        }
        if !text.starts_with("#!") {
            return Err(failed(
                "This does not look like a batch script.  The first\nline must start with #! followed by the path to an interpreter.\n\
                 For instance: #!/bin/sh",
            ));
        }
        let name = path.as_deref().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
        Ok(Script {
            text,
            name: name.unwrap_or_else(|| "sbatch".to_owned()),
            path: path.map_or_else(|| "(null)".to_owned(), |path| path.display().to_string()),
            arguments,
            program: file.map_or("sbatch", String::as_str).to_owned(),
        })
    }
}

/// In the folder, then on the PATH.
fn find(file: &str) -> Option<PathBuf> {
    let here = std::path::absolute(file).ok()?;
    if here.is_file() || file.contains('/') {
        return here.exists().then_some(here);
    }
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(file)).find(|path| path.is_file())
}

/// Options from all places. The command line counts before variables, these before the script.
pub fn lines(
    call: &Call,
    script: &str,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Lines, End> {
    let mut all = directives(script);
    if let Some(line) = all.iter().find(|line| !OPTIONS.iter().any(|known| known.name == line.option)) {
        let why = match line.option.as_str() {
            "hetjob" => "jobs of several parts have no equal here; submit a job for each".to_owned(),
            option => format!("unrecognized option '{option}'"),
        };
        return Err(failed(format!("line {} of the script: {why}", line.line)));
    }
    let mut variables: Vec<(String, String)> = variables.collect();
    variables.sort();
    for (name, value) in variables {
        let Some(name) = name.strip_prefix("SBATCH_") else { continue };
        let named = VARIABLES.iter().find(|(variable, _)| *variable == name);
        let option =
            named.map_or_else(|| name.to_lowercase().replace('_', "-"), |(_, option)| (*option).to_owned());
        // Others are notes for Slurm's own programs.
        if OPTIONS.iter().any(|known| known.name == option) {
            all.push(Directive { line: 0, option, value });
        }
    }
    all.extend(call.options().map(|(option, value)| Directive {
        line: 0,
        option: option.to_owned(),
        value: value.to_owned(),
    }));
    // Templates leave lists empty where their user named nothing. That also takes back what was said before.
    for list in LISTS {
        let last = all.iter().rfind(|line| line.option == list);
        let is_empty = last.is_some_and(|line| line.value.is_empty());
        all.retain(|line| line.option != list || !(is_empty || line.value.is_empty()));
    }
    COMMAND.judge(all.iter().map(|line| (line.option.as_str(), line.value.as_str())))?;
    // These are three ways to say one thing.
    let is_memory = |line: &Directive| ["mem", "mem-per-cpu", "mem-per-gpu"].contains(&line.option.as_str());
    if let Some(last) = all.iter().rev().find(|line| is_memory(line)).map(|line| line.option.clone()) {
        all.retain(|line| !is_memory(line) || line.option == last);
    }
    all.retain(|line| line.option != "gres" || !["", "none"].contains(&line.value.as_str()));
    Ok(Lines(all))
}

/// Where the output of a job goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Files,
    /// It is kept by the cluster, for the command that prints it.
    Command,
    Terminal,
    /// It is checked and not submitted.
    Test,
}

/// What becomes of a job beyond what it asks of machines.
struct Wishes {
    start: StartConditions,
    takes_node: bool,
    is_appending: bool,
    kind: Kind,
    warning: Option<Warning>,
    exports: Vec<String>,
    partitions: Vec<String>,
    hosts: Option<HostChoice>,
    limits: Vec<Limit>,
}

impl Wishes {
    fn take(lines: &mut Lines, kind: Kind) -> Result<Wishes, End> {
        let start = start(lines)?;
        let text = |line: Option<Directive>| line.map(|line| line.value);
        let [constraint, names, except] =
            ["constraint", "nodelist", "exclude"].map(|option| text(lines.take(option)));
        let hosts =
            choice::read(constraint.as_deref(), names.as_deref(), except.as_deref()).map_err(failed)?;
        let warning = lines.parsed::<Warning>("signal").map_err(failed)?;
        let list = |line: Option<Directive>| {
            let list = line.map(|line| line.value.split(',').map(str::to_owned).collect());
            list.unwrap_or_default()
        };
        Ok(Wishes {
            start,
            takes_node: lines.take("exclusive").is_some(),
            is_appending: lines.take("open-mode").is_some_and(|line| line.value.starts_with(['a', 'A'])),
            kind,
            warning,
            exports: exports(&lines.take("export").map_or_else(|| "ALL".to_owned(), |line| line.value)),
            partitions: list(lines.take("partition")),
            hosts,
            limits: limits(lines.take("propagate").map(|line| line.value).as_deref())?,
        })
    }
}

/// Takes the options that say when the job may start.
fn start(lines: &mut Lines) -> Result<StartConditions, End> {
    let mut text = |option: &str| lines.take(option).map(|line| line.value);
    let now = clock::wall().0;
    let begin = |text: String| {
        times::read(&text, now).ok_or_else(|| failed(format!("Invalid --begin specification: {text}")))
    };
    let not_before = text("begin").map(begin).transpose()?.filter(|at| *at > now).map(Timestamp);
    let (after, after_any) =
        dependency::parse(&text("dependency").unwrap_or_default()).map_err(dependency_problem)?;
    let if_never = match text("kill-on-invalid-dep").map(|value| value.to_lowercase()).as_deref() {
        None | Some("yes") => IfNever::Skip,
        Some("no") => IfNever::Wait,
        Some(other) => {
            return Err(failed(format!(
                "Invalid --kill-on-invalid-dep specification: {other}; write yes or no"
            )));
        }
    };
    Ok(StartConditions { hold: Hold::of_job(text("hold").is_some()), not_before, after, after_any, if_never })
}

fn dependency_problem(why: impl std::fmt::Display) -> End {
    failed(format!("Batch job submission failed: Job dependency problem: {why}"))
}

/// The limits that `--propagate` names. Slurm takes all of them along unless it is told otherwise.
fn limits(list: Option<&str>) -> Result<Vec<Limit>, End> {
    let list = list.unwrap_or_default().to_uppercase();
    let named = |name: &str| {
        let found = Limit::ALL.iter().find(|(_, known)| *known == name.trim_start_matches("RLIMIT_"));
        found.map(|(limit, _)| *limit).ok_or_else(|| {
            let known = Limit::ALL.map(|(_, name)| name).join(", ");
            failed(format!("--propagate: `{name}` is no limit; write ALL, NONE, or some of {known}"))
        })
    };
    match list.as_str() {
        "" | "ALL" => Ok(Limit::ALL.map(|(limit, _)| limit).into()),
        "NONE" => Ok(Vec::new()),
        list => list.split(',').map(named).collect(),
    }
}

/// `ALL,A=1,B='x,y'`; names that are not set here are left out.
pub fn exports(text: &str) -> Vec<String> {
    let (mut all, mut one, mut quote) = (Vec::new(), String::new(), None);
    for letter in text.chars() {
        match (letter, quote) {
            ('\'' | '"', None) => quote = Some(letter),
            (letter, Some(open)) if letter == open => quote = None,
            (',', None) => all.push(std::mem::take(&mut one)),
            _ => one.push(letter),
        }
    }
    all.push(one);
    let is_known = |name: &String| {
        name.contains('=') || ["ALL", "NONE", "NIL"].contains(&name.as_str()) || std::env::var(name).is_ok()
    };
    all.retain(is_known);
    all
}

/// What the processes of the job and the other commands are to know of it.
fn order(lines: &mut Lines, script: &Script, folder: &Path) -> Order {
    // These are read again with what the job asks of machines.
    let last = |option: &str| lines.0.iter().rev().find(|line| line.option == option);
    let gpus_asked = last("gpus").map(|line| line.value.clone());
    let ntasks_per_node = last("ntasks-per-node").and_then(|line| line.value.parse().ok());
    let mut text = |option: &str| lines.take(option).map(|line| line.value).filter(|value| !value.is_empty());
    // Of `2-4` the smallest number will do.
    let nodes = text("nodes").and_then(|nodes| nodes.split('-').next()?.parse().ok()).unwrap_or(1).max(1);
    let (uid, user) = user::own();
    let name = text("job-name").unwrap_or_else(|| script.name.clone());
    let work_dir = text("chdir").map_or_else(|| folder.to_owned(), |chdir| folder.join(chdir));
    let command = [&script.path].into_iter().chain(&script.arguments).cloned().collect::<Vec<_>>().join(" ");
    Order {
        name,
        user,
        uid,
        gid: rustix::process::getgid().as_raw(),
        submit_host: fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned(),
        submit_dir: folder.display().to_string(),
        work_dir: work_dir.display().to_string(),
        command,
        stdout: text("output").unwrap_or_default(),
        stderr: text("error"),
        nodes,
        gpus_asked,
        ntasks_per_node,
        account: text("account"),
        qos: text("qos"),
        comment: text("comment"),
        wckey: text("wckey"),
        ..Order::default()
    }
}

/// The most machines over which the job's tasks may be spread: the end of a range like `-N2-4`, or without `-N` one for each task.
fn most_nodes(lines: &Lines) -> u32 {
    let last =
        |option: &str| lines.0.iter().rfind(|line| line.option == option).map(|line| line.value.as_str());
    let number = |text: &str| text.parse::<u32>().ok();
    let tasks = last("ntasks").and_then(number).filter(|_| last("ntasks-per-node").is_none());
    let allowed = last("nodes").map_or(Some(NODES_MAX), |nodes| nodes.rsplit('-').next().and_then(number));
    tasks.unwrap_or(1).min(allowed.unwrap_or(1)).min(NODES_MAX)
}

/// Adds what a job asks of machines.
fn complete(order: &mut Order, lines: &mut Lines, submit: &mut Submit) -> Result<(), End> {
    let for_each_core = lines.0.iter().any(|line| line.option == "mem-per-cpu");
    let least = lines.parsed::<u32>("mincpus").map_err(failed)?;
    let has_tasks = lines.0.iter().any(|line| line.option == "ntasks");
    let asked = lines.fill(submit, order.nodes).map_err(failed)?;
    if let Some(line) = lines.0.iter().find(|line| line.option == "gres" || line.option == "mem") {
        return Err(failed(format!("{} has no equal here: GPUs alone are counted", line.at())));
    }
    let cores = submit.wants.cores.unwrap_or(1).max(least.unwrap_or(1));
    submit.wants.cores = Some(cores);
    let memory = submit.wants.memory.map(|memory| memory.mib());
    order.cpus = cores.saturating_mul(order.nodes);
    order.cpus_per_task = asked.cores;
    order.ntasks = match (order.nodes, order.ntasks_per_node) {
        (2.., Some(each)) if !has_tasks => Some(each.saturating_mul(order.nodes)),
        _ => asked.tasks,
    };
    order.gpus = submit.wants.gpu_count();
    order.mem_per_cpu_mib = memory.filter(|_| for_each_core).map(|mib| mib / u64::from(cores));
    order.mem_per_node_mib = memory.filter(|_| !for_each_core);
    order.time_limit_s = submit.time_limit.map(|limit| limit.0);
    order.array = submit.array.as_ref().map(|numbers| Array {
        min: numbers.ranges().first().map_or(0, |range| range.first),
        max: numbers.last(),
        step: numbers.ranges().first().map_or(1, |range| range.step),
        count: numbers.count(),
        most: submit.max_parallel,
        first_number: 0,
    });
    if order.stdout.is_empty() {
        let usual = if order.array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
        order.stdout = usual.to_owned();
    }
    Ok(())
}

/// The job of a script, as far as `lote job submit` has no options for it.
fn batch(mut order: Order, script: &Script, wishes: &Wishes) -> Batch {
    let for_steps = wishes.warning.as_ref().filter(|warning| !warning.is_for_shell());
    order.steps_signal = for_steps.map(|warning| warning.member().signal.clone());
    let stderr = order.stderr.as_ref().unwrap_or(&order.stdout);
    let output = OutputTo {
        stdout: Some(order.stdout.clone()),
        stderr: Some(stderr.clone()),
        append: wishes.is_appending,
    };
    Batch {
        command: [&script.program].into_iter().chain(&script.arguments).cloned().collect(),
        output: matches!(wishes.kind, Kind::Files | Kind::Test).then_some(output),
        limits: wishes.limits.clone(),
        warning: wishes.warning.as_ref().map(|warning| warning.member().clone()),
        hosts: wishes.hosts.clone(),
        takes_node: wishes.takes_node,
        is_test: wishes.kind == Kind::Test,
        order,
        ..Batch::default()
    }
}

async fn run(call: Call) -> Result<u8, End> {
    let script = Script::of(&call)?;
    let mut lines = lines(
        &call,
        &script.text,
        std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))),
    )?;
    let (is_parsable, is_quiet) = (call.has("parsable"), call.has("quiet"));
    let waits = lines.take("wait").is_some();
    let kind = if call.has("test-only") { Kind::Test } else { Kind::Files };
    let (client, submit) = prepare(script, lines, kind).await?;
    submit::make(&client, &submit).await.map_err(|error| refused(&error))?;
    if kind == Kind::Test {
        eprintln!("sbatch: the job would be accepted");
        return Ok(0);
    }
    let number = submit.batch.as_ref().and_then(|batch| batch.number.get().copied()).unwrap_or_default();
    match (is_quiet, is_parsable) {
        (_, true) => println!("{number}"),
        (true, _) => {}
        _ => println!("Submitted batch job {number}"),
    }
    if waits { wait(&client, number).await } else { Ok(0) }
}

/// The job of a script, as it is to be submitted.
pub async fn prepare(script: Script, mut lines: Lines, kind: Kind) -> Result<(Client, Submit), End> {
    let folder = std::env::current_dir().map_err(|error| failed(format!("getcwd failed: {error}")))?;
    let mut wishes = Wishes::take(&mut lines, kind)?;
    let most_nodes = most_nodes(&lines);
    let first = order(&mut lines, &script, &folder);
    if first.nodes > NODES_MAX {
        return Err(failed(format!("--nodes {}: a job has at most {NODES_MAX} nodes", first.nodes)));
    }
    let place =
        PlaceOptions::of_batch(PathBuf::from(&first.work_dir), wishes.exports.iter().map(String::as_str));
    let on = |nodes: u32| {
        let (mut order, mut submit) =
            (Order { nodes, ..first.clone() }, Submit::of_batch(script.text.clone(), place.clone()));
        complete(&mut order, &mut lines.clone(), &mut submit).map(|()| (order, submit))
    };
    let (mut order, mut submit) = on(first.nodes)?;
    let client = call::client().map_err(|error| refused(&error))?;
    let partitions = Partitions::ask(&client).await.map_err(|end| match end {
        End::Failed(why) => failed(format!("Batch job submission failed: {why}")),
        end => end,
    })?;
    crate::elements::resolve_dependencies(&client, &mut wishes.start.after).await?;
    let named = partitions.named(&wishes.partitions);
    let wanted = named.or_else(|| partitions.usual());
    let found =
        partitions.partitions.iter().find(|one| Some(one.pool.as_str()) == wanted && one.state == "active");
    let (pool, pool_slots) =
        (named.or(found.map(|found| found.pool.as_str())), found.map(|found| found.slots_per_node));
    let of_machines = found.is_some_and(|found| found.of_machines);
    let lack = |order: &Order, submit: &Submit| {
        partitions.lack(pool, wishes.hosts.as_ref(), &submit.wants.request().unwrap_or_default(), order.nodes)
    };
    if let Some(why) = lack(&order, &submit) {
        // Tasks that do not fit on the fewest machines are spread over more.
        let mut more =
            (first.nodes + 1..=most_nodes).filter(|_| of_machines).filter_map(|nodes| on(nodes).ok());
        let fitting = more.find(|(order, submit)| lack(order, submit).is_none());
        (order, submit) = fitting.ok_or_else(|| {
            failed(format!(
                "Batch job submission failed: Requested node configuration is not available: {why}"
            ))
        })?;
    }
    if let Some(why) =
        partitions.each.exceeded_by(&submit.wants.request().unwrap_or_default().resources, order.nodes)
    {
        return Err(failed(format!(
            "Batch job submission failed: Job violates accounting/QOS policy: {why}"
        )));
    }
    submit.pool = pool.map(str::to_owned);
    // In other pools a job takes all slots of a node instead.
    submit.wants.exclusive = of_machines && std::mem::take(&mut wishes.takes_node);
    order.is_exclusive = submit.wants.exclusive;
    if order.nodes > 1 && !of_machines {
        // The job has its nodes alone, with the cores of their size.
        submit.wants.cores = None;
    }
    order.partition = submit.pool.clone().unwrap_or_default();
    submit.batch = Some(Batch { start: wishes.start.clone(), pool_slots, ..batch(order, &script, &wishes) });
    Ok((client, submit))
}

/// Until no task is left; the highest exit code, or 1 for another failure.
async fn wait(client: &Client, number: u64) -> Result<u8, End> {
    let mut pause = LOOK_FIRST;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LOOK_EVERY);
        // A cluster that cannot be reached now may be back in a moment.
        let Ok(queue) = ask(client, JobQuery::numbers([number])).await else { continue };
        let rows = queue.rows(false);
        if rows.iter().any(|row| row.state.is_open()) {
            continue;
        }
        let codes = rows.iter().map(|row| match (row.state, row.task.exit_code) {
            (State::Completed, _) => 0,
            (State::Failed, Some(code)) => u8::try_from(code).unwrap_or(1).max(1),
            _ => 1,
        });
        return Ok(codes.max().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order that comes of these words, lines of a script and variables.
    fn ordered(words: &str, script: &str, variables: &[(&str, &str)]) -> Result<(Order, Submit), String> {
        let said = |end| match end {
            End::Printed(text) | End::Failed(text) => text,
        };
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        let call = COMMAND.read(&words, true).map_err(said)?;
        let text = format!("#!/bin/sh\n{script}\n");
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let mut lines = lines(&call, &text, variables).map_err(said)?;
        Wishes::take(&mut lines, Kind::Files).map_err(said)?;
        let script = Script {
            text: text.clone(),
            name: "run.sh".to_owned(),
            path: "/x/run.sh".to_owned(),
            arguments: vec![],
            program: "run.sh".to_owned(),
        };
        let mut order = order(&mut lines, &script, Path::new("/home/anna"));
        let mut submit = Submit::of_batch(text, PlaceOptions::default());
        complete(&mut order, &mut lines, &mut submit).map_err(said)?;
        Ok((order, submit))
    }

    #[test]
    fn the_command_line_counts_before_variables_and_those_before_the_script() {
        let script = "#SBATCH --job-name=a --comment=b --mem=1G -c2\n#SBATCH --account=c";
        let variables = [("SBATCH_COMMENT", "B"), ("SBATCH_ACCOUNT", "C"), ("SBATCH_TIMELIMIT", "10")];
        let (order, submit) = ordered("-A CC --mem-per-cpu 512M", script, &variables).unwrap();
        let labels =
            [order.name.as_str(), order.comment.as_deref().unwrap(), order.account.as_deref().unwrap()];
        assert_eq!(labels, ["a", "B", "CC"]);
        assert_eq!((order.cpus, order.mem_per_cpu_mib, order.mem_per_node_mib), (2, Some(512), None));
        assert_eq!(
            (order.time_limit_s, submit.wants.memory.map(|memory| memory.mib())),
            (Some(600), Some(1_024))
        );
        assert_eq!(order.stdout, "slurm-%j.out");
    }

    #[test]
    fn a_job_on_several_hosts_has_its_cores_on_each() {
        for (words, expected) in [
            ("-N2", (2, 1, 2, None)),
            ("-N2 -n4 -c3", (2, 6, 12, Some(4))),
            ("-N 3-5 --ntasks-per-node=2", (3, 2, 6, Some(6))),
            ("-n4", (1, 4, 4, Some(4))),
        ] {
            let (order, submit) = ordered(words, "", &[]).unwrap();
            let told = (order.nodes, submit.wants.cores.unwrap(), order.cpus, order.ntasks);
            assert_eq!(told, expected, "{words}");
        }
    }

    #[test]
    fn output_goes_where_the_user_wants_it() {
        let wishes = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let call = COMMAND.read(&words, true).unwrap();
            Wishes::take(&mut lines(&call, "", std::iter::empty()).unwrap(), Kind::Files).unwrap()
        };
        let (order, _) = ordered("-a 0-3%2 -D out --error /dev/null", "", &[]).unwrap();
        let line = "--signal=B:SIGUSR2@90 --open-mode=append --export=NONE,A='x,y'";
        let script = Script::of_words("x", "", vec![]);
        let made = batch(order.clone(), &script, &wishes(line));
        let (stdout, stderr) = (Some("slurm-%A_%a.out".to_owned()), Some("/dev/null".to_owned()));
        assert_eq!(made.output, Some(OutputTo { stdout, stderr, append: true }));
        assert_eq!(made.order.work_dir, "/home/anna/out");
        assert_eq!(made.warning.map(|warning| (warning.seconds, warning.shell_only)), Some((90, true)));
        assert_eq!(wishes(line).exports, ["NONE", "A=x,y"]);
        let limits =
            ["", "--propagate=NONE", "--propagate=stack,NOFILE"].map(|line| wishes(line).limits.len());
        assert_eq!(limits, [10, 0, 2]);
        assert_eq!(
            order.array,
            Some(Array { first_number: 0, min: 0, max: 3, step: 1, count: 4, most: Some(2) })
        );
    }

    #[test]
    fn what_would_change_results_is_refused() {
        for (words, script, why) in [
            ("", "#SBATCH --constraint=a*2", "`*` has no equal here"),
            ("--what", "", "unrecognized option '--what'"),
            ("", "#SBATCH -N1\n#SBATCH --what=1", "line 3 of the script: unrecognized option 'what'"),
            ("", "#SBATCH hetjob", "submit a job for each"),
            ("--gres=fpga:1", "", "GPUs alone are counted"),
            ("--propagate=HEAP", "", "`HEAP` is no limit"),
            ("--begin=soon", "", "Invalid --begin"),
            ("--signal=@3", "", "write it like USR1@120"),
            ("--time=soon", "", "no time that sbatch knows"),
        ] {
            let said = ordered(words, script, &[]).map(|(order, _)| order).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
        assert!(ordered("-N1 --nodes=1-4 --gres=none --begin now --mail-type=END", "", &[]).is_ok());
        assert!(ordered("--begin=tomorrow --hold", "", &[]).is_ok());
    }
}
