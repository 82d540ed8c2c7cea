//! What each task of a submitted job asks for of its machine, and of what all jobs share.

use crate::client::{Client, part};
use crate::output::plain;
use lote_shared::model::{Demand, Resources};
pub use lote_shared::typed::Memory;
use std::str::FromStr;

/// `x2` or `2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Growth(u8);

impl FromStr for Growth {
    type Err = String;

    fn from_str(text: &str) -> Result<Growth, String> {
        let times = text.trim_start_matches('x').parse().ok().filter(|times| (2..=16).contains(times));
        times.map(Growth).ok_or_else(|| format!("`{text}` must be x2 to x16"))
    }
}

#[derive(Debug, Clone, Default, clap::Args)]
pub struct Wants {
    /// Cores reserved for each task [default: none, tasks share the cores]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub cores: Option<u32>,
    /// Memory reserved for each task, e.g. 4G or 500M. A task that uses more is ended [default: no limit]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<Memory>,
    /// GPUs for each task; their numbers are in CUDA_VISIBLE_DEVICES
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub gpus: Option<u32>,
    /// Restart tasks that ran out of memory with this many times as much, e.g. x2, up to the largest machine's
    #[arg(long, value_name = "xN", requires = "memory")]
    retry_memory: Option<Growth>,
    /// Limits that each task counts against while it runs (`lote limit set NAME N`)
    #[arg(long, value_name = "LIMIT", value_delimiter = ',')]
    pub needs: Vec<String>,
}

impl Wants {
    pub fn is_of_machines(&self) -> bool {
        self.cores.is_some() || self.memory.is_some() || self.gpus.is_some()
    }

    /// `None`: tasks ask for nothing but slots.
    pub fn request(&self) -> Option<Demand> {
        let Wants { cores, memory, gpus, retry_memory, needs } = self;
        let resources = Resources {
            cores: cores.unwrap_or(0),
            memory_mib: memory.map_or(0, Memory::mib),
            gpus: gpus.unwrap_or(0),
        };
        let memory_growth = retry_memory.map_or(0, |growth| growth.0);
        let request = Demand { resources, memory_growth, limits: needs.clone(), ..Demand::default() };
        (request != Demand::default()).then_some(request)
    }
}

/// Warns if no machine has what the tasks of a job ask for: they wait until one joins, and `lote` does not wait with them.
pub async fn warn(client: &Client, job: &str) {
    let found = client.get(&format!("/lote/inspect/jobs/{}", part(job))).await.unwrap_or_default();
    let waiting = found["waiting"].as_array().into_iter().flatten();
    let mut reasons = waiting.filter_map(|waiting| waiting["because"].as_str());
    if let Some(why) = reasons.find(|why| why.contains("the largest machine")) {
        eprintln!("lote: nothing runs: {}", plain(why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_grows_by_a_factor() {
        assert_eq!("x2".parse(), Ok(Growth(2)));
        assert!("x1".parse::<Growth>().is_err() && "much".parse::<Growth>().is_err());
    }
}
