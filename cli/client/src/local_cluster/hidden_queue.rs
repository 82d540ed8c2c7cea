//! Tells a user whose personal queue is running that commands go to another cluster.

use crate::identity::env_file::ENV_FILE;
use crate::local_cluster::{data_dir, personal_queue};
use lote_terminal::note;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Records that the command line names no cluster, so that Lote chooses one.
pub fn enable_note() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Prints the note once, if it is enabled and the queue is hidden.
pub fn point_out() {
    static NOTE: Once = Once::new();

    if IS_ENABLED.load(Ordering::Relaxed)
        && let Some(queue) = find()
    {
        NOTE.call_once(|| {
            note!(
                "your own queue is running, but commands here go to another cluster; to use your \
                 queue, run `export LOTE_DATA_DIR={}`",
                shell_words::quote(&queue.to_string_lossy())
            );
        });
    }
}

fn find() -> Option<PathBuf> {
    let queue = personal_queue::default_data_dir()?;
    let is_hidden = std::env::var_os("LOTE_DATA_DIR").is_none_or(|path| path.is_empty())
        && is_running(&queue)
        && data_dir::from_env_or_default().canonicalize().ok() != queue.canonicalize().ok();
    is_hidden.then_some(queue)
}

/// Looks for the process, because the other cluster may have taken the port of a dead queue.
fn is_running(queue: &Path) -> bool {
    let Ok(pid) = crate::text_encoding::read(&queue.join(data_dir::PID_FILE)) else { return false };
    let process = fs::metadata(Path::new("/proc").join(pid.trim()));
    queue.join(ENV_FILE).exists()
        && process.is_ok_and(|process| process.uid() == rustix::process::geteuid().as_raw())
}
