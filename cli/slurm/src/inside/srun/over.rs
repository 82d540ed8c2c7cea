//! A step on several hosts of a job: each gets a part of the tasks, and what they write comes together here.

use super::course::{AGAIN_WITHIN, HELD, keeper};
use super::options::{COMMAND, Step, Stream, failed};
use super::room::StepReservation;
use super::streams::Streams;
use super::{Job, StepId};
use crate::call::{Call, End};
use crate::hostlist;
use crate::inside::hosts::wire::{self, Frame};
use crate::inside::hosts::{Member, Start};
use crate::inside::signals::{Came, Signals};
use crate::order::variables::{per_node, spread};
use lote_cli::submit::getopt::Takes;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Write, stderr, stdin, stdout};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Which tasks of a step run on a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portion {
    /// The number of the step.
    pub step: u64,
    /// The number of the host among those of the step.
    pub node: u32,
    /// The first of them.
    pub first: u32,
    /// How many each host has.
    pub counts: Vec<u32>,
    pub hosts: Vec<String>,
}

/// Options of `srun` that each host follows by itself.
const OF_HOSTS: [&str; 15] = [
    "chdir",
    "cpus-per-task",
    "error",
    "export",
    "gpus-per-task",
    "input",
    "kill-on-bad-exit",
    "label",
    "open-mode",
    "output",
    "overcommit",
    "overlap",
    "time",
    "unbuffered",
    "wait",
];
const LOOK_EVERY: Duration = Duration::from_millis(20);

impl Portion {
    /// Tells an `srun` that it runs a part of a step.
    pub const VARIABLE: &str = "LOTE_SLURM_STEP";

    pub fn of_environment() -> Option<Portion> {
        serde_json::from_str(&std::env::var(Portion::VARIABLE).ok()?).ok()
    }

    /// A step on one host.
    pub fn whole(step: u64, host: &str, tasks: u32) -> Portion {
        Portion { step, node: 0, first: 0, counts: vec![tasks], hosts: vec![host.to_owned()] }
    }

    pub fn tasks(&self) -> u32 {
        self.counts.iter().sum()
    }

    /// `2(x3),1`
    pub fn per_node(&self) -> String {
        per_node(&self.counts)
    }
}

/// The hosts that a step runs on with the number of their tasks; `None`: it runs where the script does. Pure.
pub fn share(
    call: &Call,
    members: &[Member],
    set: impl Fn(&str) -> Option<String>,
) -> Result<Option<Vec<(Member, u32)>>, End> {
    if members.len() < 2 {
        return Ok(None);
    }
    let number = |name: &str| {
        let text = call.get(name).map(|text| text.split('-').next_back().unwrap_or(text));
        text.map(|text| text.parse::<u32>().ok().filter(|number| *number > 0))
            .map(|number| number.ok_or_else(|| failed(format!("Invalid numeric value for --{name}."))))
            .transpose()
    };
    let mut chosen: Vec<Member> = members.to_vec();
    if let Some(list) = call.get("nodelist") {
        let names =
            hostlist::expand(list).ok_or_else(|| failed(format!("Invalid node name specified: {list}")))?;
        if let Some(other) = names.iter().find(|name| !members.iter().any(|member| member.host == **name)) {
            return Err(failed(format!(
                "Requested node configuration is not available: {other} is not of this job"
            )));
        }
        chosen.retain(|member| names.contains(&member.host));
    }
    let nodes = number("nodes")?;
    if let Some(nodes) = nodes.filter(|nodes| *nodes as usize > chosen.len()) {
        return Err(failed(format!(
            "Requested node configuration is not available: {nodes} hosts of the {} that the job has",
            chosen.len()
        )));
    }
    chosen.truncate(nodes.map_or(chosen.len(), |nodes| nodes as usize));
    let hosts = u32::try_from(chosen.len()).unwrap_or(u32::MAX);
    let inherited = || set("SLURM_NTASKS").and_then(|tasks| tasks.parse().ok());
    let tasks = match (number("ntasks")?, number("ntasks-per-node")?) {
        (Some(tasks), _) => tasks,
        (None, Some(each)) => each.saturating_mul(hosts),
        (None, None) => inherited().unwrap_or(hosts),
    };
    // A host without a task is left out.
    chosen.truncate(tasks as usize);
    let hosts = u32::try_from(chosen.len()).unwrap_or(u32::MAX);
    if chosen == members[..1] {
        return Ok(None);
    }
    Ok(Some(chosen.into_iter().zip(spread(tasks, hosts)).collect()))
}

/// The words for the `srun` of a host. `comes`: what is written comes here.
fn words(call: &Call, tasks: u32, comes: [bool; 2]) -> Vec<String> {
    let [output, error] = comes;
    let is_sent =
        |name: &str| OF_HOSTS.contains(&name) && !(name == "output" && output) && !(name == "error" && error);
    let options = call.options().filter(|(name, _)| is_sent(name)).map(|(name, value)| {
        let takes = COMMAND.options.iter().find(|known| known.name == name).map(|known| known.takes);
        match takes {
            Some(Takes::Nothing) => format!("--{name}"),
            Some(Takes::Maybe) if value.is_empty() => format!("--{name}"),
            _ => format!("--{name}={value}"),
        }
    });
    let own = [format!("--ntasks={tasks}"), "--disable-status".to_owned()];
    let error = Some("--error=all".to_owned()).filter(|_| error && !output);
    options.chain(own).chain(error).chain(["--".to_owned()]).chain(call.operands.iter().cloned()).collect()
}

/// Whether tasks of all hosts write to the same file.
fn is_common(stream: &Stream) -> bool {
    matches!(stream, Stream::File(pattern) if !["%t", "%n", "%N"].iter().any(|letter| pattern.contains(letter)))
}

/// One host while the step runs.
struct Part {
    host: String,
    asks: Mutex<TcpStream>,
    code: Mutex<Option<u8>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Part {
    fn send(&self, frame: &Frame) -> io::Result<()> {
        frame.write(&mut *lock(&self.asks))
    }

    /// Writes whole lines of what comes, so that those of several hosts do not mix.
    fn follow(&self, [output, error]: &[Mutex<File>; 2]) {
        let mut open = [Vec::new(), Vec::new()];
        let Ok(mut stream) = lock(&self.asks).try_clone() else { return };
        let code = loop {
            let (place, to, bytes) = match Frame::read(&mut stream) {
                Ok(Frame::Output(bytes)) => (0, output, bytes),
                Ok(Frame::Error(bytes)) => (1, error, bytes),
                Ok(Frame::End(code)) => break code,
                Ok(_) => continue,
                Err(_) => {
                    eprintln!("srun: error: {}: the host is gone", self.host);
                    break 1;
                }
            };
            open[place].extend(bytes);
            let end = open[place].iter().rposition(|letter| *letter == b'\n').map_or(0, |end| end + 1);
            let _ = lock(to).write_all(&open[place][..end]);
            open[place].drain(..end);
        };
        for (rest, to) in open.iter().zip([output, error]) {
            let _ = lock(to).write_all(rest);
        }
        *lock(&self.code) = Some(code);
    }
}

pub fn run(call: Call, shares: &[(Member, u32)], job: &Job) -> Result<u8, End> {
    if call.has("pty") {
        return Err(failed("--pty is for one host: add -N1"));
    }
    // Before there are threads, which would hear them too.
    let signals = Signals::hold(&HELD).map_err(failed)?;
    let call = call.only(|name| !["nodes", "nodelist", "ntasks", "ntasks-per-node"].contains(&name));
    let step = Step::read(call.clone(), &job.host, |_| None)?;
    let portion = Portion {
        step: StepReservation::take(&job.folder, None, job.cores).map_err(failed)?.number,
        counts: shares.iter().map(|(_, count)| *count).collect(),
        hosts: shares.iter().map(|(member, _)| member.host.clone()).collect(),
        ..Portion::default()
    };
    let folder = std::env::current_dir().map_err(failed)?;
    let chosen = step.folder.as_ref().map_or_else(|| folder.clone(), |chosen| folder.join(chosen));
    let id = StepId { job, portion };
    let mut streams = Streams::new(&step, &id, &chosen);
    let common = [is_common(&step.output), is_common(&step.error)];
    let output = if common[0] { streams.output(0) } else { own(stdout().as_fd()) };
    let error = if common[1] { streams.error(0) } else { own(stderr().as_fd()) };
    let written = [Mutex::new(output.map_err(failed)?), Mutex::new(error.map_err(failed)?)];
    let written = &written;
    let parts = Arc::new(start(&call, &folder, &id.portion, shares, common)?);
    if !matches!(step.input, Stream::None | Stream::File(_)) {
        let parts = parts.clone();
        // It may wait for input when the step has ended.
        std::thread::spawn(move || {
            Frame::carry(stdin().lock(), Frame::Input, |frame| {
                parts.iter().filter(|part| part.send(&frame).is_ok()).count() > 0
            });
            parts.iter().for_each(|part| drop(part.send(&Frame::Input(Vec::new()))));
        });
    }
    Ok(std::thread::scope(|scope| {
        let readers: Vec<_> = parts.iter().map(|part| scope.spawn(move || part.follow(written))).collect();
        let is_over = || readers.iter().all(std::thread::ScopedJoinHandle::is_finished);
        Course { step: &step, id: &id, parts: &parts, interrupted: None }.follow(&signals, is_over)
    }))
}

fn own(stream: BorrowedFd<'_>) -> io::Result<File> {
    Ok(stream.try_clone_to_owned()?.into())
}

/// Has each host start its part.
fn start(
    call: &Call,
    folder: &Path,
    whole: &Portion,
    shares: &[(Member, u32)],
    common: [bool; 2],
) -> Result<Vec<Part>, End> {
    let key = wire::key().map_err(failed)?;
    let variables = std::env::vars_os();
    let variables: Vec<(String, String)> = variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let (mut parts, mut first) = (Vec::new(), 0);
    for (node, (member, count)) in (0..).zip(shares) {
        let start = Start {
            words: words(call, *count, common),
            environment: variables.clone(),
            folder: folder.to_owned(),
            portion: Portion { node, first, ..whole.clone() },
        };
        first += count;
        let asked = TcpStream::connect(member.agent).map_err(anyhow::Error::from);
        let asked = asked.and_then(|stream| wire::ask(&stream, &key, &start).map(|()| stream));
        // Those that have begun end with their connection.
        let stream = asked.map_err(|error| failed(format!("{}: {error:#}", member.host)))?;
        parts.push(Part { host: member.host.clone(), asks: Mutex::new(stream), code: Mutex::new(None) });
    }
    Ok(parts)
}

struct Course<'a> {
    step: &'a Step,
    id: &'a StepId<'a>,
    parts: &'a [Part],
    interrupted: Option<Instant>,
}

impl Course<'_> {
    /// Until all hosts have ended their parts; gives the highest code.
    fn follow(mut self, signals: &Signals, is_over: impl Fn() -> bool) -> u8 {
        let keeper = keeper();
        let (mut ends, mut is_ending) = (None, false);
        while !is_over() {
            let codes: Vec<u8> = self.parts.iter().filter_map(|part| *lock(&part.code)).collect();
            if let Some(patience) = self.step.patience.filter(|_| !codes.is_empty()) {
                ends.get_or_insert_with(|| Instant::now() + patience);
            }
            let has_failed = self.step.ends_on_failure && codes.iter().any(|code| *code > 0);
            if !is_ending && (has_failed || ends.is_some_and(|at| at <= Instant::now())) {
                is_ending = true;
                self.send(libc::SIGTERM, self.parts);
            }
            match signals.next(LOOK_EVERY) {
                None | Some(Came { signal: libc::SIGCHLD, .. }) => {}
                // All processes of the job have got it on this host.
                Some(came) if keeper == Some(came.sender) => {
                    self.send(came.signal, self.parts.get(1..).unwrap_or_default());
                }
                Some(Came { signal: libc::SIGINT, .. }) => self.interrupt(),
                Some(came) => self.send(came.signal, self.parts),
            }
        }
        self.parts.iter().filter_map(|part| *lock(&part.code)).max().unwrap_or(1)
    }

    fn send(&self, signal: i32, parts: &[Part]) {
        let Ok(signal) = u8::try_from(signal) else { return };
        parts.iter().for_each(|part| drop(part.send(&Frame::Signal(signal))));
    }

    /// The first Ctrl-C asks, the next one ends.
    fn interrupt(&mut self) {
        let is_again =
            self.interrupted.is_some_and(|at| at.elapsed() < AGAIN_WITHIN) || self.step.ends_at_once;
        self.interrupted = Some(Instant::now());
        if is_again {
            eprintln!("srun: sending Ctrl-C to StepId={}.{}", self.id.job.id, self.id.portion.step);
            self.send(libc::SIGINT, self.parts);
        } else {
            eprintln!("srun: interrupt (one more within 1 sec to abort)");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(words: &str) -> Call {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        COMMAND.read(&words, true).unwrap_or_else(|_| panic!("{words:?} are options"))
    }

    #[test]
    fn tasks_are_shared_among_the_hosts_of_a_job() {
        let members: Vec<Member> = (1..=3_u16)
            .map(|n| Member { host: format!("n{n}"), agent: ([127, 0, 0, 1], n).into() })
            .collect();
        let shared = |words: &str| {
            let set = |name: &str| (name == "SLURM_NTASKS").then(|| "6".to_owned());
            let shares = share(&call(words), &members, set).map_err(|end| format!("{end:?}"))?;
            let told = shares
                .unwrap_or_default()
                .into_iter()
                .map(|(member, count)| format!("{}:{count}", member.host));
            Ok::<_, String>(told.collect::<Vec<_>>().join(" "))
        };
        for (words, expected) in [
            ("hostname", "n1:2 n2:2 n3:2"),
            ("-N2 hostname", "n1:3 n2:3"),
            ("-N2 -n5 hostname", "n1:3 n2:2"),
            ("-n2 hostname", "n1:1 n2:1"),
            ("--ntasks-per-node=4 -N3 x", "n1:4 n2:4 n3:4"),
            ("-w n[2-3] -n2 x", "n2:1 n3:1"),
            // They run as in any job.
            ("-N1 -n4 x", ""),
            ("-n1 x", ""),
        ] {
            assert_eq!(shared(words).as_deref(), Ok(expected), "{words}");
        }
        assert!(shared("-N4 x").unwrap_err().contains("4 hosts of the 3"));
        assert!(shared("-w n9 x").unwrap_err().contains("n9 is not of this job"));
        assert_eq!(per_node(&[2, 2, 1]), "2(x2),1");
    }

    #[test]
    fn each_host_has_the_options_of_the_step() {
        let call = call("-N2 -l -o all.txt --error=%t.err --time 5 sh -c a");
        let expected = "--label --error=%t.err --time=5 --ntasks=2 --disable-status -- sh -c a";
        assert_eq!(words(&call, 2, [true, false]).join(" "), expected);
        assert!(is_common(&Stream::File("%j.out".to_owned())) && !is_common(&Stream::File("%t".to_owned())));
    }
}
