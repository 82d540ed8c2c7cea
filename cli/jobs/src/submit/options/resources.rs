//! The options with which tasks request cores, memory, GPUs, hosts and shared limits.

use lote_api::job_control::change_resources::GpuRequest;
use lote_types::model::{HostChoice, Ranks, Resources, TaskResources};
pub use lote_types::parse::MemorySize;
use std::str::FromStr;

/// The factor of `--retry-memory`: `x2` or `2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryGrowth(u8);

impl FromStr for MemoryGrowth {
    type Err = String;

    fn from_str(text: &str) -> Result<MemoryGrowth, String> {
        let factor =
            text.trim_start_matches('x').parse().ok().filter(|factor| (2..=16).contains(factor));
        factor
            .map(MemoryGrowth)
            .ok_or_else(|| format!("`{text}` is not a valid factor; it must be between x2 and x16"))
    }
}

/// A GPU request, written as `2` or `a100:2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GpuSpec {
    pub count: u32,
    pub of_type: Option<String>,
}

impl FromStr for GpuSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<GpuSpec, String> {
        let GpuRequest { count, of_type } = text.parse()?;
        if count == 0 {
            return Err(format!(
                "`{text}` is not a valid number of GPUs; omit the option if the job needs no GPUs"
            ));
        }
        Ok(GpuSpec { count, of_type })
    }
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct ResourceArguments {
    /// Cores reserved for each task [default: 1 in a pool of machines; in other pools, tasks share
    /// their node's cores]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub cores: Option<u32>,
    /// Memory reserved for each task, e.g. 4G or 500M. A task that uses more is killed [default:
    /// the pool's default, or no limit]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<MemorySize>,
    /// GPUs for each task, e.g. 2, or a100:2 for a specific type. The task finds its GPUs in
    /// CUDA_VISIBLE_DEVICES. A type must be a word of the worker's `gpu` label or, without that
    /// label, of the card's model name; `lote host list` shows the types
    #[arg(long, value_name = "[TYPE:]N")]
    pub gpus: Option<GpuSpec>,
    /// Give each task a whole machine, with all its cores and GPUs. If the pool divides machines
    /// into nodes with slots, each task gets a whole node instead
    #[arg(long)]
    pub exclusive: bool,
    /// Use only idle resources. Tasks are stopped and requeued when other jobs need the resources
    #[arg(long)]
    pub preemptible: bool,
    /// Run only on these hosts
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// Do not run on these hosts
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    not_host: Vec<String>,
    /// Run only on hosts that have all of these labels (`lote worker --label`); `a|b` matches
    /// either label
    #[arg(long, value_name = "LABEL", value_delimiter = ',')]
    label: Vec<String>,
    /// If a task runs out of memory, multiply its memory by this factor, e.g. x2, and restart it.
    /// The memory never exceeds that of the largest machine
    #[arg(long, value_name = "xN", requires = "memory")]
    retry_memory: Option<MemoryGrowth>,
    /// Count each running task against these limits, e.g. for a software licence
    /// (`lote limit set NAME N`)
    #[arg(long, value_name = "LIMIT", value_delimiter = ',')]
    pub needs: Vec<String>,
    /// Only Slurm's commands set this.
    #[arg(skip)]
    pub ranks: Option<Ranks>,
}

impl ResourceArguments {
    /// The constraints on hosts; `None` if any host is allowed.
    pub fn hosts(&self) -> Option<HostChoice> {
        let choice = HostChoice {
            names: self.host.clone(),
            except: self.not_host.clone(),
            labels: self.label.clone(),
        };
        (choice != HostChoice::default()).then_some(choice)
    }

    pub(crate) fn gpu_count(&self) -> Option<u32> {
        self.gpus.as_ref().map(|gpus| gpus.count)
    }

    /// The resource request; `None` if tasks need only slots.
    pub fn request(&self) -> Option<TaskResources> {
        let ResourceArguments { cores, memory, gpus, retry_memory, needs, .. } = self;
        let resources = Resources {
            cores: cores.unwrap_or(0),
            memory_mib: memory.map_or(0, MemorySize::mib),
            gpus: self.gpu_count().unwrap_or(0),
        };

        let memory_growth = retry_memory.map_or(0, |growth| growth.0);
        let request = TaskResources {
            resources,
            memory_growth,
            limits: needs.clone(),
            gpu_type: gpus.as_ref().and_then(|gpus| gpus.of_type.clone()),
            is_exclusive: self.exclusive,
            is_preemptible: self.preemptible,
            ranks: self.ranks,
        };
        (request != TaskResources::default()).then_some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_a_number_and_may_have_a_type() {
        assert_eq!("2".parse(), Ok(GpuSpec { count: 2, of_type: None }));
        assert_eq!("3090:1".parse(), Ok(GpuSpec { count: 1, of_type: Some("3090".to_owned()) }));
        for wrong in ["0", "a100", ":2", "a100:", "-1"] {
            assert!(wrong.parse::<GpuSpec>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn memory_grows_by_a_factor() {
        assert_eq!("x2".parse(), Ok(MemoryGrowth(2)));
        assert!("x1".parse::<MemoryGrowth>().is_err() && "much".parse::<MemoryGrowth>().is_err());
    }
}
