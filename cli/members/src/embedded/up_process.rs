//! Records which process runs a `lote up`, so that other commands can find and stop it.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership;
use anyhow::Context;
use lote_client::identity::private_file::write_private;
use lote_keeper::monitoring::process_stat::ProcessStat;
use rustix::process::{Pid, Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use std::path::Path;

pub use lote_client::local_cluster::data_dir::PID_FILE;

const PROCESS_FILE: &str = "process.json";

/// A process id alone could mean another process: after a crash, after a reboot, or on another
/// machine that shares the folder.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpProcess {
    id: i32,
    boot: String,
    start_ticks: u64,
}

impl UpProcess {
    pub fn record(folder: &LockedDataDir) -> anyhow::Result<()> {
        let process = UpProcess::from_pid(getpid().as_raw_nonzero().get())
            .context("could not find this process in /proc")?;
        saved_membership::write(folder, PROCESS_FILE, &process)?;
        write_private(&folder.path().join(PID_FILE), format!("{}\n", process.id).as_bytes())
    }

    /// The `lote up` that runs on this folder and on this machine.
    pub fn find(data_dir: &Path) -> Option<UpProcess> {
        saved_membership::read(data_dir, PROCESS_FILE).ok()?.filter(UpProcess::is_running)
    }

    pub fn is_running(&self) -> bool {
        UpProcess::from_pid(self.id).as_ref() == Some(self)
    }

    pub fn terminate(&self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let id = Pid::from_raw(self.id).context("0 is not a valid process id")?;
        kill_process(id, signal).with_context(|| format!("could not stop process {}", self.id))
    }

    pub fn from_pid(id: i32) -> Option<UpProcess> {
        let stat = ProcessStat::read(u32::try_from(id).ok()?)?;
        let start_ticks = stat.start_ticks;

        // The folder stays locked until the last thread has ended.
        let has_ended = stat.has_exited && stat.threads == 1;
        (!has_ended).then(|| UpProcess { id, boot: lote_shared::machine_id::kernel(), start_ticks })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_with_the_same_id_is_not_found() {
        let dir = tempfile::tempdir().unwrap();
        let folder = LockedDataDir::open(dir.path()).unwrap();
        UpProcess::record(&folder).unwrap();
        let own = || UpProcess::find(dir.path()).unwrap();

        let earlier = UpProcess { start_ticks: own().start_ticks - 1, ..own() };
        let elsewhere = UpProcess { boot: "another".to_owned(), ..own() };
        for other in [earlier, elsewhere] {
            saved_membership::write(&folder, PROCESS_FILE, &other).unwrap();
            assert_eq!(UpProcess::find(dir.path()), None);
        }
    }
}
