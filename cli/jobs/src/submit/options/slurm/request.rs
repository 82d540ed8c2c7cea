//! Reads a job's directives into typed values.

use super::dependency::{self, JobNaming};
use super::{Directive, Directives, JobSize, SizeRequest, export, hosts, rare_options, timestamps};
use crate::submit::options::output::WarningSignal;
use crate::submit::options::resources::ResourceArguments;
use anyhow::{Context, Error, anyhow, bail};
use lote_types::model::{HostChoice, Timestamp};
use lote_types::parse::array_ranges::TaskNumbers;
use lote_types::parse::duration::slurm_seconds;
use lote_types::spec::process::ProcessLimit;
use lote_types::spec::slurm::{RareOptions, SlurmArray, SlurmJobOptions};
use lote_types::spec::{IfNever, StartConditions, UserHold};

/// The defaults in which the submitting commands differ.
#[derive(Debug, Clone, Copy)]
pub struct RequestDefaults<'a> {
    /// The value of `--export`.
    pub export: &'a str,
    /// The value of `--mail-user`.
    pub mail_user: &'a str,
    /// The cores of a job that asks for none; `None` leaves them to the pool.
    pub cores: Option<u32>,
    pub job_naming: JobNaming,
}

/// Everything that a job's directives ask for.
#[derive(Debug)]
pub struct JobRequest {
    pub name: Option<String>,
    pub partitions: Vec<String>,
    pub hosts: Option<HostChoice>,
    pub size: SizeRequest,
    pub is_exclusive: bool,
    pub array: Option<ArrayRequest>,

    pub start: StartConditions,
    pub priority: i16,
    pub time_limit_s: Option<u64>,
    /// The seconds that are left until `--deadline`.
    pub deadline_s: Option<u64>,
    pub signal: Option<WarningSignal>,
    pub no_requeue: bool,

    /// The working directory, as it was written.
    pub folder: Option<String>,
    pub stdout: Option<String>,
    pub stderr: Option<String>,
    pub appends: bool,
    /// The items of `--export`.
    pub exports: Vec<String>,
    /// The resource limits that the job takes from the submitting process.
    pub limits: Vec<(ProcessLimit, Option<u64>)>,

    /// The faults that do not stop the job.
    pub warnings: Vec<String>,
    default_cores: Option<u32>,
    /// The options that are only passed on, to the job's processes and to Slurm's other commands.
    passed_on: SlurmJobOptions,
}

/// The value of `--array`.
#[derive(Debug, Clone)]
pub struct ArrayRequest {
    pub numbers: TaskNumbers,
    pub max_parallel: Option<u32>,
}

impl JobRequest {
    /// Reads the directives at the time `now`.
    pub fn read(
        directives: &Directives,
        defaults: RequestDefaults<'_>,
        now: Timestamp,
    ) -> anyhow::Result<JobRequest> {
        let exports = export::parse(directives.value("export").unwrap_or(defaults.export));
        let mut warnings = Vec::from_iter(export::cut_value_warning(&exports));
        let rare = rare_options::read(directives, defaults.mail_user, &mut warnings)
            .map_err(Error::msg)?;

        let [constraint, names, except] =
            ["constraint", "nodelist", "exclude"].map(|option| directives.value(option));
        let requeue = directives.last_of(&["requeue", "no-requeue"]);

        Ok(JobRequest {
            name: directives.text("job-name"),
            partitions: directives.list("partition").map(str::to_owned).collect(),
            hosts: hosts::parse(constraint, names, except).map_err(Error::msg)?,
            size: SizeRequest::read(directives)?,
            is_exclusive: directives.has("exclusive"),
            array: directives.last("array").map(ArrayRequest::read).transpose()?,

            start: start_conditions(directives, defaults.job_naming, now)?,
            priority: rare_options::parse_priority(directives, rare.nice).map_err(Error::msg)?,
            time_limit_s: directives.time_limit_s()?,
            deadline_s: rare_options::deadline_s(directives, now.0).map_err(Error::msg)?,
            signal: directives.parsed("signal")?,
            no_requeue: requeue.is_some_and(|directive| directive.option == "no-requeue"),

            folder: directives.text("chdir"),
            stdout: directives.text("output"),
            stderr: directives.text("error"),
            appends: directives.value("open-mode").is_some_and(|mode| mode.starts_with(['a', 'A'])),
            exports,
            limits: propagated_limits(directives.value("propagate").unwrap_or_default())?,

            warnings,
            default_cores: defaults.cores,
            passed_on: SlurmJobOptions {
                gpus_asked: directives.value("gpus").map(str::to_owned),
                account: directives.text("account"),
                qos: directives.text("qos"),
                comment: directives.text("comment"),
                wckey: directives.text("wckey"),
                rare: (rare != RareOptions::default()).then(|| Box::new(rare)),
                ..SlurmJobOptions::default()
            },
        })
    }

    /// Sizes the job for `nodes` machines. The resources in `given` take precedence over the
    /// directives.
    pub fn size_on(&self, nodes: u32, given: ResourceArguments) -> anyhow::Result<JobSize> {
        let options = SlurmJobOptions {
            nodes,
            time_limit_s: self.time_limit_s,
            array: self.array.as_ref().map(ArrayRequest::summary),
            ..self.passed_on.clone()
        };

        let mut size = self.size.resolve(options, given)?;
        size.resources.cores = size.resources.cores.or(self.default_cores);
        Ok(size)
    }
}

impl ArrayRequest {
    fn read(directive: &Directive) -> anyhow::Result<ArrayRequest> {
        let value = directive.value.replace(['[', ']'], "");
        let (numbers, limit) = value.split_once('%').unwrap_or((&value, ""));

        Ok(ArrayRequest {
            numbers: TaskNumbers::of_overlapping(numbers)
                .map_err(|reason| anyhow!("{}: {reason}", directive.location()))?,
            max_parallel: if ["", "0"].contains(&limit) {
                None
            } else {
                Some(directive.parse(limit)?)
            },
        })
    }

    /// The array as Slurm's variables and commands describe it.
    pub fn summary(&self) -> Box<SlurmArray> {
        let first = self.numbers.ranges().first();
        Box::new(SlurmArray {
            min: first.map_or(0, |range| range.first),
            max: self.numbers.last(),
            step: first.map_or(1, |range| range.step),
            count: self.numbers.count(),
            most: self.max_parallel,
            first_number: 0,
        })
    }
}

impl Directives {
    /// The value of `--time`; `None` if the job has no limit.
    pub fn time_limit_s(&self) -> anyhow::Result<Option<u64>> {
        let Some(directive) = self.last("time") else { return Ok(None) };
        let seconds = slurm_seconds(&directive.value).with_context(|| {
            format!(
                "{} is not a valid time limit; write minutes, HH:MM:SS or D-HH:MM:SS",
                directive.location()
            )
        })?;
        Ok((seconds > 0).then_some(seconds))
    }
}

fn start_conditions(
    directives: &Directives,
    naming: JobNaming,
    now: Timestamp,
) -> anyhow::Result<StartConditions> {
    let begin = directives.value("begin").map(|text| {
        timestamps::parse_future(text, now.0)
            .with_context(|| format!("Invalid --begin specification: {text}"))
    });
    let not_before = begin.transpose()?.map(Timestamp).filter(|at| *at > now);

    let (after, after_any) = match directives.last("dependency") {
        Some(directive) => {
            dependency::parse(&directive.value, naming).with_context(|| directive.location())?
        }
        None => (Vec::new(), false),
    };

    let if_never = match directives.value("kill-on-invalid-dep").map(str::to_lowercase).as_deref() {
        None | Some("yes") => IfNever::Skip,
        Some("no") => IfNever::Wait,
        Some(other) => {
            bail!("Invalid --kill-on-invalid-dep specification: {other}; write yes or no")
        }
    };

    let hold = UserHold::of_job(directives.has("hold"));
    Ok(StartConditions { hold, not_before, after, after_any, if_never, cluster_hold: None })
}

/// The resource limits that `--propagate` names, with their values. As in Slurm, the default is all
/// of them.
fn propagated_limits(list: &str) -> anyhow::Result<Vec<(ProcessLimit, Option<u64>)>> {
    let current =
        |limit: ProcessLimit| (limit, rustix::process::getrlimit(limit.resource()).current);
    // A login shell may lock only a few MiB, which is too little for InfiniBand.
    let default_limit =
        |limit| if limit == ProcessLimit::Memlock { (limit, None) } else { current(limit) };
    let parse_limit = |name: &str| {
        let found = ProcessLimit::ALL
            .iter()
            .find(|(_, known)| *known == name.trim_start_matches("RLIMIT_"));
        found.map(|(limit, _)| current(*limit)).with_context(|| {
            let known = ProcessLimit::ALL.map(|(_, name)| name).join(", ");
            format!(
                "--propagate: `{name}` is not a known resource limit; write ALL, NONE, or a \
                 comma-separated list of these names: {known}"
            )
        })
    };

    match list.to_uppercase().as_str() {
        "" | "ALL" => Ok(ProcessLimit::ALL.map(|(limit, _)| default_limit(limit)).into()),
        "NONE" => Ok(Vec::new()),
        list => list.split(',').map(parse_limit).collect(),
    }
}
