//! Starts the parts of steps on one host of a job, each with an `srun` of its own, and connects it with the `srun` that asked.

use super::wire::{self, Frame};
use crate::inside::srun::over::Portion;
use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::io::{BufReader, Write, stdin};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// What belongs to a host, and does not come along with the environment of a step.
const OF_HOST: [&str; 6] =
    ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "LOTE_GPUS", "HOSTNAME", "LOTE_HOST", "LOTE_PROGRAM"];

/// After a connection that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// A part of a step.
#[derive(Debug, Serialize, Deserialize)]
pub struct Start {
    /// Behind `srun`.
    pub words: Vec<String>,
    pub environment: Vec<(String, String)>,
    pub folder: PathBuf,
    pub portion: Portion,
}

/// Listens at the socket that is our standard input.
pub fn serve() -> anyhow::Result<()> {
    let key = wire::key()?;
    let listener = TcpListener::from(stdin().as_fd().try_clone_to_owned()?);
    listener.local_addr().context("standard input is no socket")?;
    loop {
        let (stream, from) = match listener.accept() {
            Ok(asked) => asked,
            // Such as too many open files: later steps may find some closed.
            Err(error) => {
                eprintln!(
                    "lote: a request for a step could not be accepted; trying again in a second: {error}"
                );
                std::thread::sleep(PAUSE);
                continue;
            }
        };
        std::thread::spawn(move || {
            if let Err(error) = wire::hear(stream, &key).and_then(|(start, stream)| run(start, stream)) {
                eprintln!("lote: a step that {from} asked for: {error:#}");
            }
        });
    }
}

fn is_of_host(name: &str) -> bool {
    name.starts_with("AZ_BATCH_") || OF_HOST.contains(&name)
}

fn command(start: &Start) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["slurm", "srun"]).args(&start.words).current_dir(&start.folder).env_clear();
    command.envs(start.environment.iter().filter(|(name, _)| !is_of_host(name)).cloned());
    command.envs(std::env::vars_os().filter(|(name, _)| is_of_host(&name.to_string_lossy())));
    command.env(Portion::VARIABLE, serde_json::to_string(&start.portion)?);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command)
}

fn run(start: Start, mut asks: BufReader<TcpStream>) -> anyhow::Result<()> {
    let answers = Mutex::new(asks.get_ref().try_clone()?);
    let say =
        |frame: &Frame| frame.write(&mut *answers.lock().unwrap_or_else(PoisonError::into_inner)).is_ok();
    let mut child = match command(&start).and_then(|mut command| Ok(command.spawn()?)) {
        Ok(child) => child,
        Err(error) => {
            let why = format!("srun: error: {}: {error:#}\n", start.folder.display());
            say(&Frame::Error(why.into_bytes()));
            say(&Frame::End(1));
            return Ok(());
        }
    };
    let process = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let streams = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (Some(input), Some(output), Some(error)) = streams else { return Ok(()) };
    let has_ended = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let outputs = [
            scope.spawn(|| Frame::carry(output, Frame::Output, |frame| say(&frame))),
            scope.spawn(|| Frame::carry(error, Frame::Error, |frame| say(&frame))),
        ];
        scope.spawn(move || {
            let send = |signal: i32| {
                let signal = Signal::from_named_raw(signal);
                // The number of one that has ended may be another's.
                let process = process.filter(|_| !has_ended.load(Ordering::SeqCst));
                let _ = process.zip(signal).map(|(process, signal)| kill_process(process, signal));
            };
            let mut input = Some(input);
            loop {
                match Frame::read(&mut asks) {
                    Ok(Frame::Input(bytes)) if bytes.is_empty() => input = None,
                    // One that reads no more leaves the step as it is.
                    Ok(Frame::Input(bytes)) => drop(input.as_mut().map(|input| input.write_all(&bytes))),
                    Ok(Frame::Signal(signal)) => send(signal.into()),
                    Ok(_) => {}
                    // Who asked is gone, or has heard of the end.
                    Err(_) => return send(libc::SIGTERM),
                }
            }
        });
        let code = child.wait().ok().and_then(|status| u8::try_from(status.code()?).ok());
        has_ended.store(true, Ordering::SeqCst);
        outputs.into_iter().for_each(|output| drop(output.join()));
        say(&Frame::End(code.unwrap_or(1)));
    });
    Ok(())
}
