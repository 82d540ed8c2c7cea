//! Closes the mount namespaces of ended attempts in the background.
//!
//! Whoever releases an overlay last waits until its whole disk is synced. That must be neither the
//! task's process nor a thread that holds the keeper's lock. Namespaces are closed in groups, so
//! that one sync does the work for all.

use parking_lot::{Condvar, Mutex};
use std::fs::File;
use std::thread;
use std::time::Duration;

const BATCH_DELAY: Duration = Duration::from_secs(2);
/// Each waiting namespace takes one of the keeper's descriptors.
const BATCH_MAX: usize = 128;
/// With more unmounts than this waiting for the disk, new attempts wait too.
const CLOSING_MAX: usize = 2_048;
const STACK_BYTES: usize = 64 * 1024;

static COLLECTED: Mutex<Vec<File>> = Mutex::new(Vec::new());
static CLOSING: Mutex<usize> = Mutex::new(0);
static CLOSED: Condvar = Condvar::new();

/// A mount namespace with overlays, which stays alive for a moment after this value is dropped.
#[derive(Debug)]
pub struct DeferredUnmount(Option<File>);

impl DeferredUnmount {
    /// Blocks while too many unmounts wait for the disk.
    pub fn new(namespace: File) -> DeferredUnmount {
        CLOSED.wait_while(&mut CLOSING.lock(), |closing| *closing >= CLOSING_MAX);
        DeferredUnmount(Some(namespace))
    }
}

impl Drop for DeferredUnmount {
    fn drop(&mut self) {
        let mut collected = COLLECTED.lock();
        collected.extend(self.0.take());

        let pause = match collected.len() {
            1 => BATCH_DELAY,
            count if count.is_multiple_of(BATCH_MAX) => Duration::ZERO,
            _ => return,
        };
        spawn_background(move || {
            thread::sleep(pause);
            close_collected();
        });
    }
}

/// `close` frees its descriptor before it waits for the disk, so one thread for each namespace
/// keeps the descriptors few.
fn close_collected() {
    let batch = std::mem::take(&mut *COLLECTED.lock());
    for namespace in batch {
        spawn_background(move || {
            *CLOSING.lock() += 1;
            drop(namespace);
            *CLOSING.lock() -= 1;
            CLOSED.notify_all();
        });
    }
}

fn spawn_background(work: impl FnOnce() + Send + 'static) {
    if let Err(error) =
        thread::Builder::new().name("unmount".into()).stack_size(STACK_BYTES).spawn(work)
    {
        crate::log_line(&format!(
            "could not start a thread ({error}); the folders of a finished task will be unmounted \
             later"
        ));
    }
}
