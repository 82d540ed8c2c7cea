//! `sbatch`: submits a script that runs as the caller, with the caller's environment.

pub mod rare;
mod script;

pub use script::Script;

use crate::call::{self, Call, Command, End};
use crate::order::mail::Event;
use crate::order::{Array, Order, RareOptions};
use crate::squeue::ask;
use crate::srun::request::node_range;
use crate::state::State;
use crate::{choice, dependency, machines, times, user};
use lote_api::filter::JobQuery;
use lote_client::{Client, code_of};
use lote_jobs::submit::batch::Batch;
use lote_jobs::submit::getopt::pasted_letter;
use lote_jobs::submit::output::Warning;
use lote_jobs::submit::place::PlaceOptions;
use lote_jobs::submit::sbatch::{Directive, OPTIONS, directives, of_others};
use lote_jobs::submit::send::Unconfirmed;
use lote_jobs::submit::slurm::Lines;
use lote_jobs::submit::{self, Submit};
use lote_shared::clock;
use lote_shared::model::{HostChoice, OutputTo, PoolState, Timestamp};
use lote_shared::spec::process::Limit;
use lote_shared::spec::{Hold, IfNever, StartConditions};
use std::fs;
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
/// One job may have at most so many nodes.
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

pub fn failed(why: impl std::fmt::Display) -> End {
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
            lote_client::refused::text(error)
        )),
        _ => failed(format!("Batch job submission failed: {}", call::said(error))),
    }
}

/// Merges the options from all sources. The command line overrides variables, which override the script.
pub fn lines(
    call: &Call,
    script: &str,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Lines, End> {
    let mut all = directives(script);
    if let Some(line) = all.iter().find(|line| !OPTIONS.iter().any(|known| known.name == line.option)) {
        let why = match line.option.as_str() {
            "hetjob" => "heterogeneous jobs are not supported; submit a job for each part".to_owned(),
            option => format!("unrecognized option '{option}'{}", pasted_letter(option)),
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
        // Variables that name no option are internal to Slurm.
        if OPTIONS.iter().any(|known| known.name == option) {
            all.push(Directive { line: 0, option, value });
        }
    }
    all.extend(call.options().map(|(option, value)| Directive {
        line: 0,
        option: option.to_owned(),
        value: value.to_owned(),
    }));
    // Job templates often leave a list empty. An empty list also cancels earlier values of the option.
    for list in LISTS {
        let last = all.iter().rfind(|line| line.option == list);
        let is_empty = last.is_some_and(|line| line.value.is_empty());
        all.retain(|line| line.option != list || !(is_empty || line.value.is_empty()));
    }
    let untyped = all.iter().filter(|line| !call.has(&line.option));
    COMMAND.judge(untyped.map(|line| (line.option.as_str(), line.value.as_str())))?;
    // The three memory options override each other.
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
    /// The output goes to the named command, which stays attached to the job.
    Attended(&'static str),
    /// The job is only checked, not submitted.
    Test,
}

/// The settings of a job other than its resource requests.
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
            is_appending: lines.take_appending(),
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
        times::read_coming(&text, now).ok_or_else(|| failed(format!("Invalid --begin specification: {text}")))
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
    Ok(StartConditions {
        hold: Hold::of_job(text("hold").is_some()),
        not_before,
        after,
        after_any,
        if_never,
        cluster_hold: None,
    })
}

fn dependency_problem(why: impl std::fmt::Display) -> End {
    failed(format!("Batch job submission failed: Job dependency problem: {why}"))
}

/// The resource limits that `--propagate` names. As in Slurm, the default is all of them.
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

/// Parses `ALL,A=1,B='x,y'`, and drops the names of unset variables.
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
    for keyword in
        all.iter_mut().filter(|name| ["ALL", "NONE", "NIL"].contains(&name.to_uppercase().as_str()))
    {
        keyword.make_ascii_uppercase();
    }
    let is_known = |name: &String| {
        name.contains('=') || ["ALL", "NONE", "NIL"].contains(&name.as_str()) || std::env::var(name).is_ok()
    };
    all.retain(is_known);
    all
}

/// Collects the options that the job's processes and Slurm's other commands need later.
fn order(lines: &mut Lines, script: &Script, folder: &Path) -> Order {
    // These options stay in `lines`, because the resource request needs them too.
    let gpus_asked = lines.value("gpus").map(str::to_owned);
    let ntasks_per_node = lines.value("ntasks-per-node").and_then(|text| text.parse().ok());
    let mut text = |option: &str| lines.take(option).map(|line| line.value).filter(|value| !value.is_empty());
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
        gpus_asked,
        ntasks_per_node,
        account: text("account"),
        qos: text("qos"),
        comment: text("comment"),
        wckey: text("wckey"),
        ..Order::default()
    }
}

/// The minimum and maximum number of machines. Without `--nodes`, a job gets the hosts that it names, and at most one per task.
fn node_counts(lines: &Lines, hosts: Option<&HostChoice>) -> Result<(u32, u32), String> {
    let number = |option: &str| lines.value(option)?.parse::<u32>().ok().filter(|number| *number > 0);
    let (tasks, per_node) = (number("ntasks"), number("ntasks-per-node"));
    let named = hosts.map_or(0, |hosts| hosts.names.len() as u32);
    let (least, most) = match (lines.value("nodes").filter(|text| !text.is_empty()), tasks.zip(per_node)) {
        (Some(text), _) => node_range(text)?,
        (None, Some((tasks, each))) => (tasks.div_ceil(each), 1),
        (None, None) => (named.max(1), NODES_MAX),
    };
    match least.min(tasks.unwrap_or(least)) {
        least if least > NODES_MAX => Err(format!("--nodes {least}: a job has at most {NODES_MAX} nodes")),
        least => Ok((least, tasks.filter(|_| per_node.is_none()).unwrap_or(1).min(most).min(NODES_MAX))),
    }
}

/// A job as its options describe it, before the cluster is asked.
pub struct Draft {
    script: Script,
    /// The options that depend on the number of machines.
    lines: Lines,
    wishes: Wishes,
    order: Order,
    most_nodes: u32,
    /// Whether the job may fall back to one machine in a pool without multi-node jobs, because `--nodes` was not given.
    may_have_one_node: bool,
    priority: i16,
    deadline_s: Option<u64>,
    warnings: Vec<String>,
}

impl Draft {
    pub fn read(script: Script, mut lines: Lines, kind: Kind, folder: &Path) -> Result<Draft, End> {
        let (mut order, mut warnings) = (order(&mut lines, &script, folder), Vec::new());
        let rare = rare::read(&lines, &order.user, &mut warnings).map_err(failed)?;
        let wishes = Wishes::take(&mut lines, kind)?;
        let (nodes, most_nodes) = node_counts(&lines, wishes.hosts.as_ref()).map_err(failed)?;
        let priority = rare::priority(&lines, rare.nice).map_err(failed)?;
        let deadline_s = rare::deadline_s(&lines, clock::wall().0).map_err(failed)?;
        (order.nodes, order.rare) = (nodes, (rare != RareOptions::default()).then(|| Box::new(rare)));
        let may_have_one_node = lines.value("nodes").is_none();
        Ok(Draft {
            script,
            lines,
            wishes,
            order,
            most_nodes,
            may_have_one_node,
            priority,
            deadline_s,
            warnings,
        })
    }

    /// Builds the job for `nodes` machines.
    pub fn on(&self, nodes: u32) -> Result<(Order, Submit), End> {
        let exports = self.wishes.exports.iter().map(String::as_str);
        let place = PlaceOptions::of_batch(PathBuf::from(&self.order.work_dir), exports);
        let (mut order, mut submit) =
            (Order { nodes, ..self.order.clone() }, Submit::of_batch(self.script.content.clone(), place));
        complete(&mut order, &mut self.lines.clone(), &mut submit).map(|()| (order, submit))
    }
}

/// Adds the job's resource requests.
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
    order.mem_per_node_mib = memory.filter(|_| !for_each_core && order.rare().mem_per_gpu_mib.is_none());
    order.time_limit_s = submit.time_limit.map(|limit| limit.0);
    order.array = submit.array.as_ref().map(|numbers| {
        Box::new(Array {
            min: numbers.ranges().first().map_or(0, |range| range.first),
            max: numbers.last(),
            step: numbers.ranges().first().map_or(1, |range| range.step),
            count: numbers.count(),
            most: submit.max_parallel,
            first_number: 0,
        })
    });
    if order.stdout.is_empty() {
        let usual = if order.array.is_some() { "slurm-%A_%a.out" } else { "slurm-%j.out" };
        order.stdout = usual.to_owned();
    }
    Ok(())
}

/// Collects the job's settings that `lote job submit` has no options for.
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
    let text = String::from_utf8_lossy(&script.content).into_owned();
    let mut lines = lines(
        &call,
        &text,
        std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))),
    )?;
    if let Some((line, text)) = of_others(&text).filter(|_| lines.value("ignore-pbs").is_none()) {
        eprintln!(
            "sbatch: warning: line {line} of the script, `{text}`, and others like it are not followed; write #SBATCH lines"
        );
    }
    let (is_parsable, is_quiet) = (lines.take("parsable").is_some(), lines.take("quiet").is_some());
    let waits = lines.take("wait").is_some();
    let kind = if lines.take("test-only").is_some() { Kind::Test } else { Kind::Files };
    let (client, submit) = prepare(script, lines, kind).await?;
    let (id, _) = submit::make(&client, &submit).await.map_err(|error| refused(&error))?;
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
    if !waits {
        return Ok(0);
    }
    let code = wait(&client, number).await?;
    lote_jobs::folder::pull::finish(&client, &id, true).await?;
    Ok(code)
}

/// The job of a script, as it is to be submitted.
pub async fn prepare(script: Script, lines: Lines, kind: Kind) -> Result<(Client, Submit), End> {
    let folder = std::env::current_dir().map_err(|error| failed(format!("getcwd failed: {error}")))?;
    let mut draft = Draft::read(script, lines, kind, &folder)?;
    let (mut order, mut submit) = draft.on(draft.order.nodes)?;
    let client = call::client().map_err(|error| refused(&error))?;
    let partitions = machines::ask(&client).await.map_err(|error| refused(&error))?;
    crate::elements::resolve_dependencies(&client, &mut draft.wishes.start.after).await?;
    let named = partitions.named(&draft.wishes.partitions);
    let wanted = named.or_else(|| partitions.usual());
    let found = partitions
        .partitions
        .iter()
        .find(|one| Some(one.pool.as_str()) == wanted && one.state == PoolState::Active);
    let (pool, pool_slots) =
        (named.or(found.map(|found| found.pool.as_str())), found.map(|found| found.slots_per_node));
    let of_machines = found.is_some_and(|found| found.of_machines);
    let lack = |order: &Order, submit: &Submit| {
        machines::lack(
            &partitions,
            pool,
            draft.wishes.hosts.as_ref(),
            &submit.wants.request().unwrap_or_default(),
            order.nodes,
        )
    };
    if order.nodes > 1 && draft.may_have_one_node && found.is_some_and(|found| !found.takes_wide) {
        draft.warnings.push(format!(
            "the job gets one node instead of {}, because its partition gives a job no more",
            order.nodes
        ));
        (order, submit) = draft.on(1)?;
    }
    if let Some(why) = lack(&order, &submit) {
        // Tasks that do not fit on the fewest machines are spread over more.
        let mut more = (order.nodes + 1..=draft.most_nodes)
            .filter(|_| of_machines)
            .filter_map(|nodes| draft.on(nodes).ok());
        let fitting = more.find(|(order, submit)| lack(order, submit).is_none());
        (order, submit) = fitting.ok_or_else(|| {
            failed(format!(
                "Batch job submission failed: Requested node configuration is not available: {why}"
            ))
        })?;
    }
    if let Some(why) = machines::exceeded_by(
        &partitions.each,
        &submit.wants.request().unwrap_or_default().resources,
        order.nodes,
    ) {
        return Err(failed(format!(
            "Batch job submission failed: Job violates accounting/QOS policy: {why}"
        )));
    }
    submit.pool = pool.map(str::to_owned);
    // In other pools a job takes all slots of a node instead.
    submit.wants.exclusive = of_machines && std::mem::take(&mut draft.wishes.takes_node);
    order.is_exclusive = submit.wants.exclusive;
    if order.nodes > 1 && !of_machines {
        // The job has exclusive nodes, so the node size decides its cores.
        submit.wants.cores = None;
    }
    order.partition = submit.pool.clone().unwrap_or_default();
    let Draft { script, wishes, mut priority, deadline_s, mut warnings, .. } = draft;
    let has_whole_nodes =
        !of_machines && pool_slots == Some(1) && found.is_some_and(|found| found.takes_wide);
    if has_whole_nodes && order.nodes == 1 && !wishes.takes_node {
        warnings.push(format!(
            "`{}` runs one job on each node; small jobs share the nodes of `lote pool create NAME --machines`",
            order.partition
        ));
    }
    let has_mailer = found.is_none_or(|found| found.hosts.iter().any(|host| host.sends_mail));
    let mail = order.rare().mail.as_ref();
    if mail.is_some() && !has_mailer {
        warnings.push(format!(
            "no mail is sent, because no worker of `{}` has found a sendmail",
            order.partition
        ));
    }
    let mails_summary = has_mailer
        && order.array.is_some()
        && mail.is_some_and(|mail| !mail.is_for_each_task && mail.is_for_any(&[Event::End, Event::Fail]));
    if priority > 0 && client.person().is_some() {
        warnings
            .push("the job gets the usual priority; operators raise it with `scontrol update`".to_owned());
        priority = 0;
    }
    let command = if let Kind::Attended(command) = kind { command } else { COMMAND.name };
    warnings.iter().for_each(|warning| eprintln!("{command}: warning: {warning}"));
    submit.batch = Some(Batch {
        start: wishes.start.clone(),
        pool_slots,
        priority,
        deadline_s,
        mails_summary,
        ..batch(order, &script, &wishes)
    });
    Ok((client, submit))
}

/// Waits for all tasks. Returns the highest exit code, or 1 for any other failure.
async fn wait(client: &Client, number: u64) -> Result<u8, End> {
    let mut pause = LOOK_FIRST;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause + pause / 8).min(LOOK_EVERY);
        // Keep polling after an error, because the cluster may be back soon.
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
mod tests;
