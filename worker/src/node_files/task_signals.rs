//! Sends a user's signal to a task through the keeper, or to the task's Slurm steps through their
//! pipes.

use super::{NodeRoot, ServedNode};
use lote_keeper::protocol::wire::KeeperRequest;
use lote_types::model::SignalTarget;
use lote_types::protocol::files::Error;
use lote_types::spec::slurm::steps;
use rustix::fs::{Dir, FileType, OFlags, fstat};

/// The maximum number of entries to read from the steps' folder, which the task could fill.
const ENTRIES_MAX: usize = 100_000;

/// Sends a user's signal to a task or its Slurm steps. Returns whether the signal was sent.
/// Blocking.
pub fn send(
    node: &ServedNode,
    key: String,
    directory: &str,
    signal: u8,
    target: SignalTarget,
) -> Result<bool, Error> {
    let send_by_keeper =
        |signal| node.keeper.send(KeeperRequest::Signal { key, signal }).map(|()| true);
    let root = NodeRoot::at(&node.root).map_err(|_| Error::NodeUnavailable)?;
    let send_to_step = |step: u64| {
        write_to_pipe(&root, &format!("{directory}/{}", steps::signal_pipe(step)), signal).is_some()
    };

    let sent = match target {
        SignalTarget::All => send_by_keeper(signal.into()),
        SignalTarget::Main => send_by_keeper(-i32::from(signal)),
        SignalTarget::Step(step) => Ok(send_to_step(step)),
        SignalTarget::Steps => Ok(running_steps(&root, directory)
            .into_iter()
            .filter(|step| send_to_step(*step))
            .count()
            > 0),
    };
    sent.map_err(|error| Error::Refused(error.to_string()))
}

fn running_steps(root: &NodeRoot, directory: &str) -> Vec<u64> {
    let folder =
        root.open(&format!("{directory}/{}", steps::FOLDER), OFlags::RDONLY | OFlags::DIRECTORY);
    let entries = folder
        .ok()
        .and_then(|folder| Dir::new(folder).ok())
        .into_iter()
        .flatten()
        .take(ENTRIES_MAX);
    entries
        .filter_map(|entry| {
            entry.ok()?.file_name().to_str().ok()?.strip_suffix(steps::PIPE_SUFFIX)?.parse().ok()
        })
        .collect()
}

/// The task may have put anything at this path, so write only to a pipe that has no other hard
/// link.
fn write_to_pipe(root: &NodeRoot, path: &str, signal: u8) -> Option<usize> {
    let pipe = root
        .open(path, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::NOFOLLOW)
        .ok()?;
    fstat(&pipe).ok().filter(|stat| {
        FileType::from_raw_mode(stat.st_mode) == FileType::Fifo && stat.st_nlink == 1
    })?;
    rustix::io::write(pipe, &[signal]).ok()
}
