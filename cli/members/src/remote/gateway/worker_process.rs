//! Starts, finds and stops the worker of a plain host. The worker outlives the gateway, so a record
//! in the remote's folder identifies its process.

use crate::embedded::up_process::UpProcess;
use crate::membership::saved_membership;
use crate::remote::folder::{RemoteFolder, WORKER_RECORD_FILE};
use crate::remote::last_lines::last_lines_of_log;
use crate::remote::protocol::WorkerProcess;
use anyhow::Context;
use lote_client::identity::private_file::write_private;
use lote_types::model::AllocationId;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

const LOG_FILE: &str = "worker.log";
const EARLIER_LOG_FILE: &str = "worker.log.1";
/// Becomes the worker only after a line on standard input. If the gateway is killed before it has
/// recorded the process, no worker starts that the next gateway would not find.
const START_WHEN_RECORDED: &str = r#"read -r line && exec "$@" </dev/null"#;

#[derive(Debug, Serialize, Deserialize)]
struct WorkerRecord {
    process: UpProcess,
    allocation: AllocationId,
}

fn find_running(folder: &RemoteFolder) -> anyhow::Result<Option<WorkerRecord>> {
    let record: Option<WorkerRecord> = saved_membership::read(folder.path(), WORKER_RECORD_FILE)?;
    Ok(record.filter(|record| record.process.is_running()))
}

pub fn find(folder: &RemoteFolder) -> anyhow::Result<WorkerProcess> {
    if let Some(record) = find_running(folder)? {
        return Ok(WorkerProcess::Running(record.allocation));
    }

    Ok(WorkerProcess::Gone { last_lines: last_lines_of_log(&folder.logs().join(LOG_FILE)) })
}

pub fn start(
    folder: &RemoteFolder,
    program: &Path,
    options: &[String],
) -> anyhow::Result<AllocationId> {
    if let Some(record) = find_running(folder)? {
        return Ok(record.allocation);
    }

    folder
        .remove_other_programs(program)
        .context("could not delete older copies of the `lote` program")?;
    let log = open_log(folder).context("could not open the worker's log")?;
    let allocation: AllocationId = format!("{:08x}", rand::random::<u32>()).parse()?;

    let mut command = Command::new("sh");
    command.args(["-c", START_WHEN_RECORDED, "sh"]).arg(program).args(["worker", "--temporary"]);
    command.arg("--remote-folder").arg(folder.path());
    command.args(["--allocation", allocation.as_str()]).args(options);

    // The worker must hold none of the connection's pipes, or ssh would wait for it.
    command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
    let mut child =
        command.current_dir("/").process_group(0).spawn().context("could not start sh")?;
    let mut input =
        child.stdin.take().context("internal error: the worker process has no standard input")?;
    let process = UpProcess::from_pid(child.id().cast_signed());
    std::thread::spawn(move || child.wait());

    let process = process.context("could not find the worker's process in /proc")?;
    let record = WorkerRecord { process, allocation };
    write_private(&folder.path().join(WORKER_RECORD_FILE), &serde_json::to_vec(&record)?)?;
    input.write_all(b"\n").context("could not start the worker")?;
    Ok(record.allocation)
}

fn open_log(folder: &RemoteFolder) -> std::io::Result<File> {
    let log = folder.logs().join(LOG_FILE);
    if log.exists() {
        fs::rename(&log, folder.logs().join(EARLIER_LOG_FILE))?;
    }
    File::create(log)
}

pub fn stop(folder: &RemoteFolder) -> anyhow::Result<()> {
    find_running(folder)?.map_or(Ok(()), |record| record.process.terminate())
}
