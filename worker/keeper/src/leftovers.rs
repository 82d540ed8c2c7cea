//! Lets the processes that outlive a successful command finish their work before they are
//! stopped, as the compressor in `cmd | tee >(gzip >a.gz)`.
//!
//! This thread looks at those processes ([`observe`]), and [`wait`] decides. It is not the warden,
//! because a look at an open file may hang with its server. The warden enforces the bound.

mod observe;
mod wait;

pub(crate) use self::observe::LeftoverView;
pub(crate) use self::wait::LeftoverWait;

use crate::monitoring::process_tree;
use crate::{Keeper, KeeperState, deadlines, sys};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The property of [`KeeperEvent::Result`](crate::protocol::wire::KeeperEvent::Result) that lists
/// each [`StoppedWork`], the unfinished first.
pub const STOPPED_WORK_PROPERTY: &str = "stoppedWriters";

const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// What a leftover process was doing when it was stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoppedWork {
    /// The name of its program.
    pub process: String,
    /// A file that it had open for writing without appending, as the process sees it. `None` if the
    /// process was busy.
    pub path: Option<String>,
    /// Whether the task fails. Otherwise it does only if the file turns out to be a result after
    /// all, for example through a link.
    pub is_cut: bool,
}

pub(crate) fn run(keeper: &Arc<Keeper>) {
    // One search can miss a process that forks and exits during it.
    let mut found_empty = BTreeSet::new();
    loop {
        let waiting = next_waiting(keeper);
        let processes = process_tree::list_processes();
        let owners = deadlines::process_owners(&keeper.lock().table);
        let members = keeper.attribute_processes(&processes, &owners);

        let found_empty_before = std::mem::take(&mut found_empty);
        let mut has_leftovers = false;
        for (key, view) in waiting {
            match members.by_key.get(&key) {
                Some(processes) => {
                    has_leftovers = true;
                    let leftovers = view.observe(processes);
                    keeper.judge_leftovers(&mut keeper.lock(), &key, &leftovers);
                }
                None if found_empty_before.contains(&key) => {
                    keeper.finish_without_leftovers(&mut keeper.lock(), &key);
                }
                None => _ = found_empty.insert(key),
            }
        }

        if has_leftovers && found_empty.is_empty() {
            let mut state = keeper.lock();
            keeper.wake_leftover_watch.wait_for(&mut state, LOOK_INTERVAL);
        }
    }
}

/// Blocks until an attempt waits for its leftovers.
fn next_waiting(keeper: &Keeper) -> Vec<(String, Arc<LeftoverView>)> {
    let mut state = keeper.lock();
    loop {
        let entries = state.table.entries.iter().filter(|(_, entry)| entry.leftover_wait.is_some());
        let waiting: Vec<_> = entries
            .filter_map(|(key, entry)| Some((key.clone(), entry.leftover_view.clone()?)))
            .collect();
        if !waiting.is_empty() {
            return waiting;
        }
        keeper.wake_leftover_watch.wait(&mut state);
    }
}

impl Keeper {
    fn judge_leftovers(&self, state: &mut KeeperState, key: &str, leftovers: &[wait::Leftover]) {
        let Some(entry) = state.table.entries.get_mut(key) else { return };
        let Some(wait) = &mut entry.leftover_wait else { return };

        let now_ms = sys::boottime_ms();
        if entry.logs.is_some_and(|logs| self.logs.has_full_pipe(logs)) {
            wait.note_work(now_ms);
        }
        if !wait.keeps_waiting(now_ms, leftovers) {
            state.table.end_leftovers(key, now_ms);
            self.wake_warden.notify_one();
        }
    }

    fn finish_without_leftovers(&self, state: &mut KeeperState, key: &str) {
        // The warden finishes an attempt that has been ended since the search.
        let entry = state.table.entries.get_mut(key);
        if entry.and_then(|entry| entry.leftover_wait.take()).is_some() {
            self.finish(state, key, 0, sys::boottime_ms());
        }
    }
}
