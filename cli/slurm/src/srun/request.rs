//! Reads the step that the options and variables of `srun` ask for. Pure.

use crate::call::Call;
use crate::sbatch::exports;
use crate::step::course::Rules;
use crate::step::layout::{Binding, Demand, Gpus};
use lote_jobs::submit::sbatch::seconds;
use lote_jobs::submit::slurm::gpus;
use lote_shared::typed::hostlist;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

/// Variables that stand for options in a job. `sbatch` sets some of them.
const VARIABLES: [(&str, &str); 9] = [
    ("SRUN_CPUS_PER_TASK", "cpus-per-task"),
    ("SRUN_EXPORT_ENV", "export"),
    ("SLURM_DISTRIBUTION", "distribution"),
    ("SLURM_EXACT", "exact"),
    ("SLURM_KILL_BAD_EXIT", "kill-on-bad-exit"),
    ("SLURM_LABELIO", "label"),
    ("SLURM_MPI_TYPE", "mpi"),
    ("SLURM_OVERCOMMIT", "overcommit"),
    ("SLURM_OVERLAP", "overlap"),
];
/// These variables apply only to a step that has no GPU options.
const GPU_VARIABLES: [(&str, &str); 2] =
    [("SLURM_GPUS_PER_TASK", "gpus-per-task"), ("SLURM_NTASKS_PER_GPU", "ntasks-per-gpu")];
const GPU_OPTIONS: [&str; 6] =
    ["gpus-per-task", "gpus", "gpus-per-node", "gres", "ntasks-per-gpu", "external-launcher"];

/// Where a stream of the tasks goes, or comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stream {
    All,
    None,
    One(u32),
    /// A file name, which may contain patterns.
    File(String),
}

impl Stream {
    fn read(text: &str) -> Stream {
        match text.to_lowercase().as_str() {
            "all" => Stream::All,
            "none" => Stream::None,
            _ => text.parse().map_or_else(|_| Stream::File(text.to_owned()), Stream::One),
        }
    }

    /// Whether this rank is connected to the stream of `srun` itself.
    pub fn is_own_for(&self, rank: u32) -> bool {
        *self == Stream::All || *self == Stream::One(rank)
    }
}

#[derive(Debug)]
pub struct Request {
    /// The program and its arguments; never empty.
    pub command: Vec<String>,
    pub is_multi_prog: bool,
    pub name: Option<String>,
    pub demand: Demand,
    /// Whether the tasks are bound to the cores that the step has reserved.
    pub is_exact: bool,
    /// How long the step waits for free resources.
    pub patience: Option<Duration>,
    pub rules: Rules,
    pub folder: Option<String>,
    pub exports: Vec<String>,
    pub keeps_job_sizes: bool,
    pub offers_mpi: bool,
    pub input: Stream,
    pub outputs: [Stream; 2],
    pub appends: bool,
    pub is_labelled: bool,
    pub wants_terminal: bool,
}

fn parse<T: FromStr>(name: &str, text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("Invalid numeric value \"{text}\" for --{name}."))
}

fn number<T: FromStr>(call: &Call, name: &str) -> Result<Option<T>, String> {
    call.get(name).map(|text| parse(name, text)).transpose()
}

fn count(call: &Call, name: &str) -> Result<Option<u32>, String> {
    Ok(number(call, name)?.map(NonZeroU32::get))
}

/// Parses the minimum and maximum of `--nodes`: `2` or `2-4`.
pub fn node_range(text: &str) -> Result<(u32, u32), String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let (least, most): (NonZeroU32, NonZeroU32) = (parse("nodes", least)?, parse("nodes", most)?);
    Ok((least.get(), most.max(least).get()))
}

/// How long `--immediate` allows the command to wait for resources.
pub fn patience(call: &Call) -> Result<Option<Duration>, String> {
    let seconds = call
        .get("immediate")
        .map(|text| if text.is_empty() { Ok(1) } else { parse::<u32>("immediate", text) });
    Ok(seconds.transpose()?.map(|seconds| Duration::from_secs(seconds.into())))
}

impl Request {
    /// Parses the step's options. `variable` reads the environment of `srun`.
    pub fn read(mut call: Call, variable: impl Fn(&str) -> Option<String>) -> Result<Request, String> {
        if call.operands.iter().any(|word| word == ":") {
            return Err(
                "heterogeneous jobs are not supported: start a step for each part, or use --multi-prog"
                    .to_owned(),
            );
        }
        if call.operands.is_empty() {
            return Err("No command given to execute.".to_owned());
        }
        if !GPU_OPTIONS.iter().any(|name| call.has(name)) {
            call.add_defaults(&GPU_VARIABLES, &variable);
        }
        call.add_defaults(&VARIABLES, &variable);
        let stream = |name| call.get(name).map(Stream::read);
        let output = stream("output").unwrap_or(Stream::All);
        let error = stream("error")
            .unwrap_or_else(|| if let Stream::One(_) = output { Stream::All } else { output.clone() });
        let limit = call
            .get("time")
            .map(|text| seconds(text).ok_or_else(|| format!("Invalid --time specification: {text}")));
        let in_ms = |seconds: Option<u64>| {
            seconds.filter(|seconds| *seconds > 0).map(|seconds| seconds.saturating_mul(1_000))
        };
        Ok(Request {
            is_multi_prog: call.has("multi-prog"),
            name: call.get("job-name").map(str::to_owned),
            demand: demand(&call, &variable)?,
            is_exact: ["exact", "exclusive", "cpus-per-task", "cpus-per-gpu"]
                .iter()
                .any(|name| call.has(name)),
            patience: patience(&call)?,
            rules: Rules {
                ends_on_failure: call.get("kill-on-bad-exit").is_some_and(|value| value != "0"),
                ends_at_once: call.has("disable-status"),
                limit_ms: in_ms(limit.transpose()?),
                patience_ms: in_ms(number(&call, "wait")?),
                is_relay: false,
            },
            folder: call.get("chdir").map(str::to_owned),
            exports: exports(call.get("export").unwrap_or("ALL")),
            keeps_job_sizes: call.has("preserve-env"),
            offers_mpi: match call.get("mpi") {
                None => !call.has("external-launcher"),
                Some("none") => false,
                Some(kind) if kind == "pmi2" || kind.starts_with("pmix") => true,
                Some(kind) => {
                    return Err(format!(
                        "--mpi={kind} is not supported; leave it out, or write pmi2, pmix or none"
                    ));
                }
            },
            input: stream("input").unwrap_or(Stream::All),
            outputs: [output, error],
            appends: call.get("open-mode").is_some_and(|mode| mode.starts_with(['a', 'A'])),
            is_labelled: call.has("label"),
            wants_terminal: call.has("pty"),
            command: call.operands,
        })
    }
}

fn demand(call: &Call, variable: impl Fn(&str) -> Option<String>) -> Result<Demand, String> {
    let hosts = |name: &str| {
        let list = call.get(name).unwrap_or_default();
        hostlist::expand(list).ok_or_else(|| format!("Invalid node name specified: {list}"))
    };
    let of_job = |name: &str| variable(name)?.parse().ok().map(NonZeroU32::get);
    let mut demand = Demand {
        tasks: count(call, "ntasks")?,
        tasks_per_node: count(call, "ntasks-per-node")?,
        tasks_per_gpu: count(call, "ntasks-per-gpu")?,
        nodes: call.get("nodes").map(node_range).transpose()?,
        hosts: hosts("nodelist")?,
        except: hosts("exclude")?,
        relative: number(call, "relative")?.unwrap_or(0),
        cores_per_task: count(call, "cpus-per-task")?,
        cores_per_gpu: count(call, "cpus-per-gpu")?,
        job_tasks: of_job("SLURM_NTASKS"),
        job_cores_per_task: of_job("SLURM_CPUS_PER_TASK"),
        gpus: gpus_of(call)?,
        binding: None,
        distribution: call.get("distribution").unwrap_or_default().parse()?,
        // A nested step runs on the cores of the step that started it.
        overlaps: call.has("overlap") || call.has("external-launcher") || variable("SLURM_STEP_ID").is_some(),
        overcommits: call.has("overcommit"),
    };
    let binding = call.get("gpu-bind").unwrap_or_default().trim_start_matches("verbose,");
    let bound = |text| parse("gpu-bind", text).map(NonZeroU32::get);
    demand.binding = match (binding.split_once(':'), demand.gpus) {
        _ if binding == "none" => None,
        (Some(("single", tasks)), _) => Some(Binding { tasks: bound(tasks)?, gpus: 1 }),
        (Some(("per_task", gpus)), _) => Some(Binding { tasks: 1, gpus: bound(gpus)? }),
        (_, Gpus::PerTask(gpus)) => Some(Binding { tasks: 1, gpus }),
        _ => demand.tasks_per_gpu.map(|tasks| Binding { tasks, gpus: 1 }),
    };
    Ok(demand)
}

/// Parses the step's GPU request. The GPU type always comes from the job.
fn gpus_of(call: &Call) -> Result<Gpus, String> {
    let mut given = GPU_OPTIONS[..4].iter().filter_map(|name| Some((*name, call.get(name)?)));
    let Some((name, text)) = given.find(|(_, text)| !text.is_empty()) else { return Ok(Gpus::Shared) };
    let amount = match name {
        "gres" if text.eq_ignore_ascii_case("none") => Some("0"),
        "gres" => text.strip_prefix("gpu"),
        _ => Some(text),
    };
    let (_, count) = amount
        .and_then(gpus)
        .ok_or_else(|| format!("Invalid generic resource (gres) specification: {text}"))?;
    Ok(match name {
        "gpus-per-task" => Gpus::PerTask(count),
        "gpus" => Gpus::Total(count),
        _ => Gpus::PerNode(count),
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Parses these arguments as a step in a job of six tasks.
    pub fn read(words: &str) -> Result<Request, String> {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        let call = crate::srun::COMMAND.read(&words, true).map_err(|end| format!("{end:?}"))?;
        Request::read(call, |name| (name == "SLURM_NTASKS").then(|| "6".to_owned()))
    }

    #[test]
    fn errors_go_where_the_output_goes() {
        let file = Stream::File("P/%t.out".to_owned());
        assert_eq!(read("--output P/%t.out x").unwrap().outputs, [file.clone(), file]);
        assert_eq!(read("--output 1 x").unwrap().outputs, [Stream::One(1), Stream::All]);
    }

    #[test]
    fn a_wrong_step_is_refused() {
        for (words, why) in [
            ("--mpi=cray_shasta x", "write pmi2, pmix or none"),
            ("-n2 a : -n1 b", "heterogeneous jobs"),
            ("-n0 a", "Invalid numeric value \"0\""),
            ("--gres=fpga:1 a", "fpga:1"),
            ("-m round a", "Invalid --distribution"),
            ("-n1", "No command given"),
        ] {
            assert!(read(words).unwrap_err().contains(why), "{words}");
        }
    }
}
