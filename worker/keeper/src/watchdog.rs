//! Kills the tasks when their keeper dies.
//!
//! The leader starts a task elsewhere once its keeper must have ended it, so no task may outlive
//! its keeper. The watchdog is a child of the keeper that waits for the end of a socket. It is a
//! shell until then, so that `killall`, `pkill -f` and `pidof` do not take it for `lote`. It then
//! executes the keeper's program, which does what the next keeper would do at its start.
//!
//! The watchdog inherits the lock of the keeper's directory. So the next keeper, whose tasks have
//! the same marker, cannot start before it has finished.

use crate::isolation::cgroups;
use crate::launch::spawn::ProcessHandles;
use crate::process::ProcessSpec;
use crate::{Keeper, log_line, pid_records};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, Mode, OFlags, memfd_create};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The first argument of the keeper's program that selects [`end_tasks`].
pub const COMMAND: &str = "end-tasks";

/// The arguments are paths of inherited descriptors. A shutdown sends SIGTERM to all processes.
const SCRIPT: &str = r#"trap '' HUP INT TERM; read -r nothing; exec "$1" "$2" <"$3""#;
const RESTART_PAUSE: Duration = Duration::from_millis(100);
const FAILED_START_PAUSE: Duration = Duration::from_secs(60);

/// What the watchdog needs to know after the keeper's death.
#[derive(Serialize, Deserialize)]
struct Orders {
    keeper_id: String,
    directory: OsString,
    /// The clean-up commands of the running attempts, by their keys.
    clean_ups: BTreeMap<String, CleanUp>,
}

#[derive(Serialize, Deserialize)]
struct CleanUp {
    command: Vec<String>,
    environment: Vec<(String, String)>,
}

/// The keeper's side of its watchdog.
pub(crate) struct Watchdog {
    orders: Mutex<Orders>,
    /// Begins with the orders as JSON. It is in memory, so that writing it waits for no disk.
    orders_file: Arc<File>,
}

impl Watchdog {
    pub fn new(keeper_id: &str, directory: &Path) -> io::Result<Watchdog> {
        let orders = Orders {
            keeper_id: keeper_id.to_owned(),
            directory: directory.canonicalize()?.into(),
            clean_ups: BTreeMap::new(),
        };
        let orders_file = Arc::new(File::from(memfd_create("orders", MemfdFlags::CLOEXEC)?));
        write_orders(&orders_file, &orders)?;
        Ok(Watchdog { orders: Mutex::new(orders), orders_file })
    }

    /// Has the attempt's clean-up command, if any, run after the keeper's death too.
    pub fn add_clean_up(&self, spec: &ProcessSpec) -> io::Result<()> {
        if spec.clean_up_command.is_empty() {
            return Ok(());
        }

        let command = spec.clean_up_command.clone();
        let environment = spec.clean_up_environment.clone();
        let mut orders = self.orders.lock();
        orders.clean_ups.insert(spec.key.clone(), CleanUp { command, environment });
        write_orders(&self.orders_file, &orders)
    }

    pub fn remove_clean_up(&self, key: &str) {
        let mut orders = self.orders.lock();
        if orders.clean_ups.remove(key).is_some() {
            // The command of an attempt that has ended finds nothing to remove.
            let _ = write_orders(&self.orders_file, &orders);
        }
    }
}

fn write_orders(file: &File, orders: &Orders) -> io::Result<()> {
    file.write_all_at(&serde_json::to_vec(orders)?, 0)
}

/// The body of the thread that starts the watchdog, and replaces one that is killed.
pub(crate) fn keep_running(keeper: &Arc<Keeper>) {
    while keeper.lock().table.shutdown.is_none() {
        match start(keeper) {
            Ok(mut socket) => {
                // Nothing is ever written, so this returns when the watchdog ends.
                let _ = socket.read_exact(&mut [0]);
                std::thread::sleep(RESTART_PAUSE);
            }
            Err(error) => {
                log_line(&format!(
                    "could not start the watchdog ({error}); if the keeper is killed, its tasks \
                     keep running until the worker starts the next one"
                ));
                std::thread::sleep(FAILED_START_PAUSE);
            }
        }
    }
}

/// Returns the keeper's end of the socket.
fn start(keeper: &Keeper) -> io::Result<UnixStream> {
    // An upgrade may replace the program's file.
    let program =
        rustix::fs::open("/proc/self/exe", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let program = Arc::new(File::from(program));
    let orders = Arc::clone(&keeper.watchdog.orders_file);
    let lock = Arc::new(keeper.lock_file.try_clone()?);

    let path_of = |file: &File| format!("/proc/self/fd/{}", file.as_raw_fd());
    let words =
        ["/bin/sh", "-c", SCRIPT, "watchdog", &path_of(&program), COMMAND, &path_of(&orders)];
    let spec = ProcessSpec {
        arguments: words.map(str::to_owned).into(),
        directory: "/".to_owned(),
        ..ProcessSpec::default()
    };
    let handles = ProcessHandles { inherited: vec![program, orders, lock], ..Default::default() };

    let (keeper_end, watchdog_end) = UnixStream::pair()?;
    keeper.helpers.start(&spec, &handles, &File::from(OwnedFd::from(watchdog_end)))?;
    Ok(keeper_end)
}

/// Kills the tasks of the keeper whose orders are the standard input.
pub fn end_tasks() -> io::Result<()> {
    // The rest of longer, earlier orders may follow.
    let mut input = serde_json::Deserializer::from_reader(BufReader::new(io::stdin()));
    let Orders { keeper_id, directory, clean_ups } = Orders::deserialize(&mut input)?;
    let directory = Path::new(&directory);

    cgroups::kill_earlier(&keeper_id, directory);
    pid_records::kill_earlier(&keeper_id, directory);

    // The commands may wait for a daemon, and the next keeper must not wait for them.
    crate::sys::set_close_on_exec();
    for CleanUp { command, environment } in clean_ups.into_values() {
        let Some((program, arguments)) = command.split_first() else { continue };
        // If this fails, the worker removes the containers once it has a new keeper.
        let _ =
            Command::new(program).args(arguments).envs(environment).stdin(Stdio::null()).spawn();
    }
    Ok(())
}
