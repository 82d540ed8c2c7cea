//! Loads `libpmix` as a step would, and reads the limit on locked memory.

use lote_steps::mpi::load_pmix::{self, PmixUnavailable};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

#[derive(Debug, Serialize, Deserialize)]
pub struct MpiProbeResult {
    /// The path of the library; `None` if there is none. The error is that of a library that does
    /// not load.
    pub pmix: Result<Option<String>, String>,
    pub has_open_mpi: bool,
    pub has_infiniband: bool,
    /// `None` is unlimited.
    pub locked_bytes_max: Option<u64>,
}

/// The file behind the library's name, which also shows its version.
fn mapped_library() -> Option<String> {
    let maps = std::fs::read_to_string("/proc/self/maps").ok()?;
    let line = maps.lines().find(|line| line.contains("/libpmix.so"))?;
    Some(line[line.find('/')?..].to_owned())
}

pub fn probe() -> MpiProbeResult {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let pmix = match load_pmix::find(variable, &[]) {
        Ok(found) => Ok(Some(mapped_library().unwrap_or_else(|| found.path.display().to_string()))),
        Err(PmixUnavailable::Missing) => Ok(None),
        Err(PmixUnavailable::Broken(reason)) => Err(reason),
    };

    MpiProbeResult {
        pmix,
        has_open_mpi: load_pmix::has_open_mpi(variable, &[]),
        has_infiniband: Path::new("/dev/infiniband").exists(),
        locked_bytes_max: getrlimit(Resource::Memlock).current,
    }
}
