//! Reads the step that the options and variables of `srun` ask for. Pure.

use crate::invocation::SlurmInvocation;
use lote_jobs::submit::options::slurm::{export, parse_gpus, parse_node_range};
use lote_steps::placement::{GpuBinding, GpuDemand, StepDemand};
use lote_steps::request::{StepRequest, StreamTarget};
use lote_steps::state_machine::EndingRules;
use lote_types::parse::duration::slurm_seconds;
use lote_types::parse::hostlist;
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

fn parse_number<T: FromStr>(name: &str, text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("Invalid numeric value \"{text}\" for --{name}."))
}

fn number_option<T: FromStr>(
    invocation: &SlurmInvocation,
    name: &str,
) -> Result<Option<T>, String> {
    invocation.get(name).map(|text| parse_number(name, text)).transpose()
}

fn count_option(invocation: &SlurmInvocation, name: &str) -> Result<Option<u32>, String> {
    Ok(number_option(invocation, name)?.map(NonZeroU32::get))
}

/// How long `--immediate` allows the command to wait for resources.
pub fn parse_immediate(invocation: &SlurmInvocation) -> Result<Option<Duration>, String> {
    let seconds = invocation
        .get("immediate")
        .map(|text| if text.is_empty() { Ok(1) } else { parse_number::<u32>("immediate", text) });
    Ok(seconds.transpose()?.map(|seconds| Duration::from_secs(seconds.into())))
}

/// Parses the step's options. `variable` reads the environment of `srun`.
pub fn parse_step_request(
    mut invocation: SlurmInvocation,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<StepRequest, String> {
    if invocation.operands.iter().any(|word| word == ":") {
        return Err("heterogeneous jobs are not supported: start a step for each part, or use \
                    --multi-prog"
            .to_owned());
    }
    if invocation.operands.is_empty() {
        return Err("No command given to execute.".to_owned());
    }

    if !GPU_OPTIONS.iter().any(|name| invocation.has(name)) {
        invocation.add_defaults(&GPU_VARIABLES, &variable);
    }
    invocation.add_defaults(&VARIABLES, &variable);

    let stream = |name| invocation.get(name).map(StreamTarget::read);
    let output = stream("output").unwrap_or(StreamTarget::All);
    let error = stream("error").unwrap_or_else(|| {
        if let StreamTarget::One(_) = output { StreamTarget::All } else { output.clone() }
    });

    let limit = invocation.get("time").map(|text| {
        slurm_seconds(text).ok_or_else(|| format!("Invalid --time specification: {text}"))
    });
    let in_ms = |seconds: Option<u64>| {
        seconds.filter(|seconds| *seconds > 0).map(|seconds| seconds.saturating_mul(1_000))
    };

    Ok(StepRequest {
        is_multi_prog: invocation.has("multi-prog"),
        name: invocation.get("job-name").map(str::to_owned),
        demand: parse_demand(&invocation, &variable)?,
        is_exact: ["exact", "exclusive", "cpus-per-task", "cpus-per-gpu"]
            .iter()
            .any(|name| invocation.has(name)),
        patience: parse_immediate(&invocation)?,
        rules: EndingRules {
            ends_on_failure: invocation.get("kill-on-bad-exit").is_some_and(|value| value != "0"),
            ends_at_once: invocation.has("disable-status"),
            limit_ms: in_ms(limit.transpose()?),
            patience_ms: in_ms(number_option(&invocation, "wait")?),
            is_relay: false,
            needs_pmix: invocation.get("mpi").is_some_and(|kind| kind.starts_with("pmix")),
        },
        folder: invocation.get("chdir").map(str::to_owned),
        exports: export::parse(invocation.get("export").unwrap_or("ALL")),
        keeps_job_sizes: invocation.has("preserve-env"),
        offers_mpi: match invocation.get("mpi") {
            None => !invocation.has("external-launcher"),
            Some("none") => false,
            Some(kind) if kind == "pmi2" || kind.starts_with("pmix") => true,
            Some(kind) => {
                return Err(format!(
                    "--mpi={kind} is not supported; omit the option, or write pmi2, pmix or none"
                ));
            }
        },
        input: stream("input").unwrap_or(StreamTarget::All),
        outputs: [output, error],
        appends: invocation.get("open-mode").is_some_and(|mode| mode.starts_with(['a', 'A'])),
        is_labelled: invocation.has("label"),
        wants_terminal: invocation.has("pty"),
        command: invocation.operands,
    })
}

fn parse_demand(
    invocation: &SlurmInvocation,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<StepDemand, String> {
    let hosts = |name: &str| {
        let list = invocation.get(name).unwrap_or_default();
        hostlist::expand(list).ok_or_else(|| format!("Invalid node name specified: {list}"))
    };
    let job_variable = |name: &str| variable(name)?.parse().ok().map(NonZeroU32::get);

    let mut demand = StepDemand {
        tasks: count_option(invocation, "ntasks")?,
        tasks_per_node: count_option(invocation, "ntasks-per-node")?,
        tasks_per_gpu: count_option(invocation, "ntasks-per-gpu")?,
        nodes: invocation.get("nodes").map(parse_node_range).transpose()?,
        hosts: hosts("nodelist")?,
        except: hosts("exclude")?,
        relative: number_option(invocation, "relative")?.unwrap_or(0),
        cores_per_task: count_option(invocation, "cpus-per-task")?,
        cores_per_gpu: count_option(invocation, "cpus-per-gpu")?,
        job_tasks: job_variable("SLURM_NTASKS"),
        job_cores_per_task: job_variable("SLURM_CPUS_PER_TASK"),
        gpus: requested_gpus(invocation)?,
        binding: None,
        distribution: invocation.get("distribution").unwrap_or_default().parse()?,
        // A nested step runs on the cores of the step that started it.
        overlaps: invocation.has("overlap")
            || invocation.has("external-launcher")
            || variable("SLURM_STEP_ID").is_some(),
        overcommits: invocation.has("overcommit"),
    };

    let binding = invocation.get("gpu-bind").unwrap_or_default().trim_start_matches("verbose,");
    let parse_count = |text| parse_number("gpu-bind", text).map(NonZeroU32::get);
    demand.binding = match (binding.split_once(':'), demand.gpus) {
        _ if binding == "none" => None,
        (Some(("single", tasks)), _) => Some(GpuBinding { tasks: parse_count(tasks)?, gpus: 1 }),
        (Some(("per_task", gpus)), _) => Some(GpuBinding { tasks: 1, gpus: parse_count(gpus)? }),
        (_, GpuDemand::PerTask(gpus)) => Some(GpuBinding { tasks: 1, gpus }),
        _ => demand.tasks_per_gpu.map(|tasks| GpuBinding { tasks, gpus: 1 }),
    };
    Ok(demand)
}

/// Parses the step's GPU request. The GPU type always comes from the job.
fn requested_gpus(invocation: &SlurmInvocation) -> Result<GpuDemand, String> {
    let mut given = GPU_OPTIONS[..4].iter().filter_map(|name| Some((*name, invocation.get(name)?)));
    let Some((name, text)) = given.find(|(_, text)| !text.is_empty()) else {
        return Ok(GpuDemand::Shared);
    };

    let amount = match name {
        "gres" if text.eq_ignore_ascii_case("none") => Some("0"),
        "gres" => text.strip_prefix("gpu"),
        _ => Some(text),
    };
    let (_, count) = amount
        .and_then(parse_gpus)
        .ok_or_else(|| format!("Invalid generic resource (gres) specification: {text}"))?;

    Ok(match name {
        "gpus-per-task" => GpuDemand::PerTask(count),
        "gpus" => GpuDemand::Total(count),
        _ => GpuDemand::PerNode(count),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_steps::placement::{JobNode, StepShape};

    /// Parses these arguments as a step in a job of six tasks.
    fn read(words: &str) -> Result<StepRequest, String> {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        let invocation =
            crate::commands::srun::COMMAND.parse(&words, true).map_err(|end| format!("{end:?}"))?;
        super::parse_step_request(invocation, |name| {
            (name == "SLURM_NTASKS").then(|| "6".to_owned())
        })
    }

    #[test]
    fn errors_go_where_the_output_goes() {
        let file = StreamTarget::File("P/%t.out".to_owned());
        assert_eq!(read("--output P/%t.out x").unwrap().outputs, [file.clone(), file]);
        assert_eq!(
            read("--output 1 x").unwrap().outputs,
            [StreamTarget::One(1), StreamTarget::All]
        );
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

    fn nodes() -> Vec<JobNode> {
        (1..=3).map(|n| JobNode { host: format!("n{n}"), cores: 2, gpus: 2 }).collect()
    }

    fn shape(words: &str) -> Result<StepShape, String> {
        read(&format!("{words} program"))?.demand.shape(&nodes())
    }

    #[test]
    fn ranks_go_to_the_nodes_that_slurm_chooses() {
        for (words, expected) in [
            ("", "112233"),
            ("-n2", "12"),
            ("-N2 -n3", "112"),
            ("-n4 --ntasks-per-node=2", "1122"),
            ("--ntasks-per-node=1", "123"),
            ("-m cyclic:block", "123123"),
            ("-O -N2 -n6 -m plane=2", "112212"),
            ("-n2 -w n[2-3]", "23"),
            ("-n1 -x n1", "2"),
            ("-N1 -n1 -r2", "3"),
            ("-m arbitrary -w n3,n1,n3", "313"),
            ("-G2 --ntasks-per-gpu=2", "1122"),
        ] {
            let shape = shape(words).unwrap();
            let claims = shape.place(&nodes(), &[]).unwrap();
            let found: String = shape
                .parts
                .iter()
                .map(|part| (claims[*part as usize].node + 1).to_string())
                .collect();
            assert_eq!(found, expected, "{words}");
        }
        for (words, why) in [
            ("-N4", "but can use only"),
            ("-w n9", "n9 is not part of this job"),
            ("--gres=gpu:3", "3 GPUs"),
        ] {
            assert!(shape(words).unwrap_err().contains(why), "{words}");
        }
    }

    #[test]
    fn steps_spread_and_never_share_a_gpu() {
        let shape = shape("-n1 -O --gpus=1").unwrap();
        let mut taken = Vec::new();
        while let Some(claims) = shape.place(&nodes(), &taken) {
            taken.extend(claims);
        }
        let gpus: Vec<_> = taken.iter().map(|claim| (claim.node, claim.gpus[0])).collect();
        assert_eq!(gpus, [(0, 0), (1, 0), (2, 0), (0, 1), (1, 1), (2, 1)]);
    }
}
