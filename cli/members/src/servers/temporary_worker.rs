//! `lote worker --temporary`: a worker that is meant to end, in a pod, a batch job or on a remote.
//!
//! It is a new member with a new data folder at each start, and no later worker adopts its tasks.
//! So whatever stops it, it ends its tasks, sends their results, leaves the cluster and deletes the
//! folder. Results that it cannot send are packed for a later delivery, or rescued, or else the
//! folder stays.
//!
//! * `lifetime`: decides when the worker stops, and when it stops waiting for its results.
//! * `data_folder`: finds a local disk.
//! * `joining`: reaches the cluster.
//! * `login_variables`: reads the environment of a remote's site.

mod arguments;
mod data_folder;
pub mod exit_code;
mod joining;
mod lifetime;
mod login_variables;

pub use arguments::TemporaryArguments;

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::membership::saved_membership::machine_name;
use crate::remote::folder::RemoteFolder;
use crate::servers::member_settings::WorkerArguments;
use crate::servers::stop_signals::{StopSignal, StopSignalsAndHangup};
use crate::servers::worker::{MachineSetup, started_line, worker_config};
use data_folder::DataFolder;
use joining::Route;
use lifetime::{Lifetime, StopReason};
use lote_coordinator::membership::join::message::NAME_MAX;
use lote_keeper::sys::boottime_ms;
use lote_terminal::{note, outln};
use lote_types::format::duration;
use lote_worker::Worker;
use lote_worker::parcels::{Departure, Packer};
use lote_worker::snapshots::rescue::{RescueTarget, UnsentResult};
use lote_worker::temporary::TemporaryHandle;
use lote_worker::transfer::chunk_folder::{self, ChunkFolderConfig};
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How a worker's life has ended.
#[derive(Default)]
struct Ending {
    /// The exit code and the reason, unless the end was planned.
    failure: Option<(ExitCode, String)>,
    unsent: Vec<UnsentResult>,
}

impl Ending {
    fn failed(exit_code: u8, reason: String) -> Ending {
        Ending { failure: Some((exit_code.into(), reason)), unsent: Vec::new() }
    }
}

pub(crate) async fn run(
    mut arguments: WorkerArguments,
    temporary: TemporaryArguments,
) -> anyhow::Result<ExitCode> {
    let lifetime = plan_lifetime(&temporary);
    // Listen for signals first, or an early one would leave the folder behind.
    let mut signals = StopSignalsAndHangup::listen()?;

    let folder = DataFolder::create(arguments.configured_data_dir()?.as_deref())?;
    arguments.data_dir = Some(folder.path.clone());
    let ending = match &folder.mount_obstacle {
        Some(obstacle) if temporary.remote_folder.is_some() => {
            let reason = format!("{} cannot run tasks, because {obstacle}", machine_name());
            Ok(Ending::failed(exit_code::CANNOT_MOUNT, reason))
        }
        obstacle => {
            if let Some(obstacle) = obstacle {
                note!("warning: this machine cannot run tasks in snapshots, because {obstacle}");
            }
            serve(arguments, temporary, lifetime, &mut signals).await
        }
    };

    let is_left = |result: &UnsentResult| matches!(result, UnsentResult::Left { .. });
    let has_only_copy = ending.as_ref().is_ok_and(|ending| ending.unsent.iter().any(is_left));
    // A large folder takes a while to delete, and the worker may be killed before it is done.
    let exit_code = ending.map(report_ending);
    if !has_only_copy {
        folder.remove();
    }
    exit_code
}

fn plan_lifetime(temporary: &TemporaryArguments) -> Lifetime {
    let milliseconds = |seconds: u32| u64::from(seconds) * 1_000;
    let connect_timeout_ms = temporary.connect_seconds.map(milliseconds);

    Lifetime {
        started_ms: boottime_ms(),
        limit_ms: temporary.temporary.flatten().map(|limit| limit.0.saturating_mul(1_000)),
        idle_ms: temporary.idle_seconds.map(milliseconds),
        connect_timeout_ms: connect_timeout_ms.unwrap_or(lifetime::CONNECT_TIMEOUT_MS),
        can_rescue: temporary.remote_folder.is_some(),
        can_pack: false,
    }
}

/// Joins, works and leaves. After an error no task has run, so the data folder holds no result.
async fn serve(
    arguments: WorkerArguments,
    temporary: TemporaryArguments,
    lifetime: Lifetime,
    signals: &mut StopSignalsAndHangup,
) -> anyhow::Result<Ending> {
    let remote = temporary.remote_folder.map(RemoteFolder::at);
    let mut settings = arguments.resolve()?;
    let route = Route::choose(&mut settings, remote.clone())?;
    let name_prefix = settings.name.take().unwrap_or_else(machine_name);
    settings.name = Some(unique_name(&name_prefix, rand::random()));
    // Several of these workers may share a machine, and each needs a node of its own.
    settings.machine_id = Some(format!("{:032x}", rand::random::<u128>()));

    let folder = LockedDataDir::open(&settings.data_dir)?;
    let machine = MachineSetup::prepare(&settings, &folder)?;

    let mut handle =
        TemporaryHandle::new(lifetime.started_ms, lifetime.limit_ms, temporary.allocation);
    if remote.is_some() {
        let variables = tokio::select! {
            variables = login_variables::read(folder.path()) => variables,
            _ = signals.next() => return Ok(Ending::default()),
        };
        handle.set_site_variables(variables.unwrap_or_default());
    }

    let join_ms = lifetime.connects_until_ms().saturating_sub(boottime_ms());
    let deadline = Instant::now() + Duration::from_millis(join_ms);
    let joined = tokio::select! {
        joined = route.join(&mut settings, &folder, &machine.identity, deadline) => joined?,
        _ = signals.next() => return Ok(Ending::default()),
    };
    let saved = match joined {
        Ok(saved) => saved,
        Err(cause) => {
            let reason = format!("{} could not reach the cluster: {cause}", machine_name());
            return Ok(Ending::failed(exit_code::NO_CONNECTION, reason));
        }
    };

    let mut config = worker_config(&settings, &folder, &saved, machine).await?;
    config.temporary = Some(handle.clone());
    if let Some(remote) = &remote {
        let bytes_max = temporary.chunk_folder_mib.map(|mib| mib.saturating_mul(1 << 20));
        let bytes_max = bytes_max.unwrap_or(chunk_folder::DEFAULT_BYTES_MAX);
        config.chunk_folder = Some(ChunkFolderConfig { path: remote.chunks(), bytes_max });
        config.gateway = Some(joining::gateway_lookup(remote.clone()));
    }

    let worker = Worker::start(config.clone()).await?;
    outln!("the worker's data folder is {}", folder.path().display());
    outln!("{}", started_line(&saved, &worker));

    let packer = remote.as_ref().and_then(|remote| Packer::new(&worker, &config, remote.outbox()));
    let reason = wait_for_stop(lifetime, &handle, packer.as_ref(), signals).await;

    let packer = packer.filter(|packer| reason.keeps_membership() && packer.is_allowed());
    let lifetime = Lifetime { can_pack: packer.is_some(), ..lifetime };
    stop_tasks(lifetime, reason, &handle, settings.tasks.grace_ms, signals).await;

    if let Some(packer) = packer {
        return Ok(pack_and_leave(worker, packer, reason).await);
    }
    let target =
        remote.map(|remote| RescueTarget { folder: remote.rescued(), worker_name: saved.name });
    Ok(Ending { failure: failure_of(reason), unsent: worker.leave(target).await })
}

async fn wait_for_stop(
    lifetime: Lifetime,
    handle: &TemporaryHandle,
    packer: Option<&Packer>,
    signals: &mut StopSignalsAndHangup,
) -> StopReason {
    let is_stranded = || lifetime.is_stranded(boottime_ms(), &handle.activity());
    let mut has_tried_packing = false;

    loop {
        if let Some(reason) = lifetime.stop_reason(boottime_ms(), &handle.activity()) {
            return reason;
        }

        // Each outage gets one try, so that a home folder is not filled again and again.
        let is_stranded_now = is_stranded();
        if is_stranded_now
            && !has_tried_packing
            && let Some(packer) = packer
            && packer.is_allowed()
        {
            match packer.pack_ahead().await {
                Ok(()) if is_stranded() => return StopReason::NoConnection,
                Ok(()) => {}
                Err(error) => {
                    note!("warning: could not pack the results, so this worker stays: {error}");
                }
            }
            packer.discard();
        }
        has_tried_packing = is_stranded_now;

        tokio::select! {
            _ = signals.next() => return StopReason::Signal,
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Stops the tasks, and waits while their results are stored.
async fn stop_tasks(
    lifetime: Lifetime,
    reason: StopReason,
    handle: &TemporaryHandle,
    grace_ms: u64,
    signals: &mut StopSignalsAndHangup,
) {
    let mut stopping = lifetime.begin_stop(boottime_ms(), reason, grace_ms);
    handle.stop_tasks(stopping.grace());
    outln!("{}", describe_stop(reason, lifetime));

    while !lifetime.is_time_to_leave(boottime_ms(), stopping, &handle.activity()) {
        tokio::select! {
            signal = signals.next() => match (stopping.reason, signal) {
                // The user has pressed Ctrl-C again.
                (StopReason::Signal, StopSignal::Interrupt) => break,
                (StopReason::Signal, StopSignal::Terminate) => {}
                // SIGKILL may follow, which leaves less time than the first reason did.
                _ => stopping = lifetime.begin_stop(boottime_ms(), StopReason::Signal, 0),
            },
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

async fn pack_and_leave(worker: Worker, packer: Packer, reason: StopReason) -> Ending {
    // A user who stops a worker by hand may look for its files in the folder of rescued results.
    let rescues_all = reason == StopReason::Signal;
    let Departure { parcel, unsent } = packer.leave(worker, rescues_all).await;
    let Some(parcel) = parcel else { return Ending { failure: failure_of(reason), unsent } };

    outln!("the results wait in {} for the next connection", parcel.display());
    Ending { failure: None, unsent }
}

fn describe_stop(reason: StopReason, lifetime: Lifetime) -> String {
    match (reason, lifetime.idle_ms) {
        (StopReason::TimeLimit, _) => "the time limit is near; stopping tasks ...".to_owned(),
        (StopReason::Removed, _) => "removed from the cluster; stopping tasks ...".to_owned(),
        (StopReason::Idle, Some(idle_ms)) => format!("idle for {}; leaving ...", duration(idle_ms)),
        _ => "stopping tasks ...".to_owned(),
    }
}

fn failure_of(reason: StopReason) -> Option<(ExitCode, String)> {
    let (exit_code, reason) = match reason {
        StopReason::Signal | StopReason::TimeLimit | StopReason::Idle | StopReason::Removed => {
            return None;
        }
        StopReason::Refused => (ExitCode::FAILURE, "the cluster's leader has rejected this worker"),
        StopReason::NoConnection => {
            (exit_code::NO_CONNECTION.into(), "gave up waiting for a connection to the cluster")
        }
    };
    Some((exit_code, reason.to_owned()))
}

fn report_ending(Ending { failure, unsent }: Ending) -> ExitCode {
    match &failure {
        Some((_, reason)) => note!("{reason}"),
        None => outln!("stopped"),
    }

    let machine = machine_name();
    for result in &unsent {
        let place = match result {
            UnsentResult::Rescued(path) => format!("the files were copied to {}", path.display()),
            UnsentResult::Left { path, error: None } => {
                format!("the files remain on {machine} in {}", path.display())
            }
            UnsentResult::Left { path, error: Some(error) } => format!(
                "saving a copy also failed ({error}), so the files remain on {machine} in {}",
                path.display()
            ),
        };
        note!("a task's files could not be sent to the cluster; {place}");
    }

    if !unsent.is_empty() {
        return exit_code::UNSENT_RESULTS.into();
    }
    failure.map_or(ExitCode::SUCCESS, |(exit_code, _)| exit_code)
}

/// Appends six hexadecimal digits, and shortens a long prefix to make room for them.
fn unique_name(prefix: &str, random: u32) -> String {
    let suffix = format!("-{:06x}", random & 0xff_ffff);
    let prefix: String = prefix.chars().take(NAME_MAX - suffix.len()).collect();
    prefix + &suffix
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_coordinator::membership::join::message::check_name;

    #[test]
    fn the_longest_host_name_still_gives_a_valid_name() {
        assert_eq!(unique_name("node7", 0xab00_00cd), "node7-0000cd");
        assert_eq!(check_name(&unique_name(&"n".repeat(NAME_MAX), u32::MAX)), Ok(()));
    }
}
