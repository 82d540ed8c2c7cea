//! The report of a simulation run.

use crate::oracle::OracleViolation;
use crate::time_series::Series;
use crate::world::{TraceHash, TraceLine};
use serde::Serialize;
use std::fmt;

/// Expands to a counter's label, which defaults to its name.
macro_rules! label {
    ($name:literal) => {
        $name
    };
    ($name:literal, $label:literal) => {
        $label
    };
}

/// Defines `Counts` from a list of counters, each with a name and an optional label.
macro_rules! counts {
    ($($(#[$about:meta])* $field:ident: $name:literal $(=> $label:literal)?,)*) => {
        /// Event counts of a run. If all are zero, the scenario tests nothing.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
        pub struct Counts {
            $($(#[$about])* pub $field: u64,)*
        }

        impl Counts {
            /// The counts with their stable names, for JSON and pipes.
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$(($name, self.$field),)*]
            }

            /// The counts with their labels, for terminals and the HTML report.
            pub fn labelled(&self) -> Vec<(&'static str, u64)> {
                vec![$((label!($name $(, $label)?), self.$field),)*]
            }
        }
    };
}

counts! {
    faults: "faults",
    attempts: "processes started",
    entries: "log entries",
    commands: "commands",
    /// Coordinators that began to lead.
    leaderships: "leaderships" => "leaders elected",
    /// Leaders that were replaced while they ran.
    depositions: "leaders deposed" => "running leaders replaced",
    letters: "letters between coordinators" => "messages between coordinators",
    /// Commands that a coordinator sent to the leader.
    forwarded: "commands forwarded",
    /// Forwarded commands that were sent more than once.
    sent_again: "commands sent again" => "commands resent",
    reads: "reads answered",
    states_installed: "states installed" => "state snapshots installed",
    host_crashes: "host crashes",
    coordinator_crashes: "coordinator crashes",
    coordinator_pauses: "coordinator pauses",
    /// Partitions with the leader and hosts on one side and a majority on the other.
    islands: "leader cut off with hosts" => "network partitions that isolated the leader",
    disk_faults: "disk faults",
    clock_jumps: "clock jumps",
    /// Sessions on which a host sent `Hello`, including each host's first session.
    sessions: "sessions" => "worker sessions",
    hosts_lost: "hosts lost",
    deadline_kills: "killed at the deadline" => "processes killed at lease expiry",
    /// Attempts found again by a restarted worker.
    adopted: "attempts adopted" => "attempts recovered after a worker restart",
    /// Unsynced entries that survived a crash of their coordinator.
    unheard_entries: "entries unheard of" => "unsynced log entries that survived a crash",
    /// Entries that were applied again, by another coordinator or after a restart.
    entries_replayed: "entries replayed" => "log entries replayed",
    /// Reports that were refused because their attempt was outdated.
    fenced: "reports fenced" => "outdated reports rejected",
    retries: "retries",
    /// Ended tasks that take only a few dozen bytes of memory when the run is over.
    tasks_packed: "tasks packed" => "finished tasks compacted in memory",
    chunks_sent_again: "chunks sent again" => "task batches resent",
    /// Attempts that a node was asked to give back unstarted.
    asked_back: "attempts asked back" => "assigned tasks recalled",
    /// MiB of large files sent by coordinators.
    mib_from_coordinators: "MiB from coordinators" => "MiB downloaded from coordinators",
    /// MiB of large files sent by hosts.
    mib_from_hosts: "MiB from hosts" => "MiB downloaded from hosts",
    /// Download sources that hosts abandoned.
    sources_left: "sources left" => "download sources abandoned",
    /// Running tasks that were preempted for tasks of higher priority.
    put_back: "tasks put back" => "tasks preempted",
    nodes_rebooted: "nodes started anew" => "nodes rebooted",
}

impl Counts {
    /// Counts an applied entry and its commands. `is_new` is false if the entry was applied before.
    pub fn applied(&mut self, is_new: bool, commands: usize) {
        if is_new {
            self.entries += 1;
            self.commands += commands as u64;
        } else {
            self.entries_replayed += 1;
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulationReport {
    pub scenario: String,
    pub seed: u64,
    pub tasks: u64,
    /// The virtual time at the end of the run.
    pub virtual_ms: u64,
    /// When the last task was completed.
    pub finished_at_ms: Option<u64>,
    pub events: u64,
    pub counts: Counts,
    pub hash: TraceHash,
    /// Whether the run was stopped early at the requested time.
    pub cut_short: bool,
    pub series: Series,
    pub violations: Vec<OracleViolation>,
    /// The most recent events as text, if the run kept them.
    pub last_lines: Vec<TraceLine>,
}

impl SimulationReport {
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty() && (self.finished_at_ms.is_some() || self.cut_short)
    }

    /// Infers from slot utilisation why the work did not finish sooner.
    pub fn bottleneck(&self) -> Option<Bottleneck> {
        let end_ms = self.finished_at_ms?;
        let utilisation = self.series.utilisation(end_ms)?;

        let last_queued = self
            .series
            .samples
            .iter()
            .rev()
            .find(|sample| sample.at_ms <= end_ms && sample.queued > 0);
        let tail_ms = end_ms.saturating_sub(last_queued.map_or(0, |sample| sample.at_ms));

        Some(match utilisation {
            _ if tail_ms * 3 > end_ms => Bottleneck::LastTasks { tail_ms },
            800.. => Bottleneck::Slots { per_mille: utilisation },
            _ => Bottleneck::Supply { per_mille: utilisation },
        })
    }
}

/// The reason why a run's work did not finish sooner ([`SimulationReport::bottleneck`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Bottleneck {
    /// Slots were busy nearly all the time, so more slots would shorten the run.
    Slots { per_mille: u64 },
    /// The last tasks ran for `tail_ms` after the queue was empty, so only shorter tasks would
    /// shorten the run.
    LastTasks { tail_ms: u64 },
    /// Slots were idle while tasks waited. The cause is task submission, dispatching, the log, or
    /// faults.
    Supply { per_mille: u64 },
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let per_cent = |per_mille: &u64| format!("{}.{} %", per_mille / 10, per_mille % 10);
        match self {
            Bottleneck::Slots { per_mille } => {
                write!(
                    f,
                    "the number of slots; they were in use {} of the time, so more slots would \
                     help",
                    per_cent(per_mille)
                )
            }
            Bottleneck::LastTasks { tail_ms } => {
                write!(
                    f,
                    "the run time of the last tasks; no task was waiting during the final {} s, so \
                     more slots would not help",
                    tail_ms / 1_000
                )
            }
            Bottleneck::Supply { per_mille } => write!(
                f,
                "task submission, the replicated log, or faults; the slots were in use only {} of \
                 the time",
                per_cent(per_mille)
            ),
        }
    }
}

/// The alternate form (`{:#}`) shows the counts with their labels instead of their names.
impl fmt::Display for SimulationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |ms: u64| format!("{}.{:03} s", ms / 1_000, ms % 1_000);
        write!(f, "{} seed {}: {} tasks", self.scenario, self.seed, self.tasks)?;
        match self.finished_at_ms {
            Some(at_ms) => write!(f, " finished after {}", seconds(at_ms))?,
            None => write!(f, " not finished after {}", seconds(self.virtual_ms))?,
        }

        let counts = if f.alternate() { self.counts.labelled() } else { self.counts.named() };
        for (name, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            write!(f, ", {count} {name}")?;
        }
        write!(f, "; {} events, trace {}", self.events, self.hash)?;

        for violation in &self.violations {
            write!(f, "\nVIOLATION {violation}")?;
        }
        Ok(())
    }
}
