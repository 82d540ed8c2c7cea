//! A remote's jobs in Slurm's queue, and how they are read from the output of `squeue`.

use crate::servers::temporary_worker::exit_code;
use anyhow::{Context, ensure};
use lote_types::parse::duration::slurm_seconds;
use serde::{Deserialize, Serialize};

/// The columns that [`parse`] expects. Each is wider than its values, so blanks separate them. The
/// reason is last because it may contain blanks.
pub const FORMAT: &str = "JobID:24,State:24,TimeLimit:24,exit_code:24,BatchHost:256,Reason:256";

/// The states in which a job has no processes and will get none.
const FINAL_STATES: [&str; 9] = [
    "BOOT_FAIL",
    "CANCELLED",
    "COMPLETED",
    "DEADLINE",
    "FAILED",
    "NODE_FAIL",
    "OUT_OF_MEMORY",
    "PREEMPTED",
    "TIMEOUT",
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedJob {
    pub id: String,
    pub state: JobState,
    /// `None` if the job has no time limit.
    pub time_limit_seconds: Option<u64>,
    /// The end of the job's output, if the job has ended or is missing.
    pub last_lines: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    Pending {
        reason: Option<String>,
    },
    /// The job holds its node. This includes the time in which Slurm sets it up or cleans up.
    Running {
        node: Option<String>,
    },
    Ended(JobEnd),
    /// `squeue` does not list the job. Slurm forgets jobs some minutes after their end.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnd {
    /// Slurm's final state, such as `TIMEOUT`.
    pub state: String,
    /// The worker's exit code; 0 if it never started or a signal ended it.
    pub exit_code: u8,
}

impl ListedJob {
    pub fn missing(id: String) -> ListedJob {
        ListedJob { id, state: JobState::Missing, time_limit_seconds: None, last_lines: Vec::new() }
    }

    pub fn is_live(&self) -> bool {
        matches!(self.state, JobState::Pending { .. } | JobState::Running { .. })
    }

    /// The first of the last lines that Slurm itself has written. Later ones follow from it.
    pub fn message_from_slurm(&self) -> Option<&str> {
        self.last_lines.iter().find_map(|line| slurm_error(line))
    }
}

/// The text of an error of Slurm's step daemon. Since Slurm 25.05, only a time precedes it.
fn slurm_error(line: &str) -> Option<&str> {
    let (source, text) = line.split_once("error: ")?;
    let time = source.strip_prefix('[').and_then(|rest| rest.strip_suffix("] "));
    let is_time = |time: &str| time.starts_with(|first: char| first.is_ascii_digit());
    (source.contains("slurmstepd") || time.is_some_and(is_time)).then_some(text)
}

impl JobEnd {
    pub fn is_success(&self) -> bool {
        self.state == "COMPLETED"
    }

    /// Whether the job ended in a way that is part of a remote's normal life. `has_worker_left`
    /// says whether its worker took leave of the coordinator.
    pub fn is_orderly(&self, has_worker_left: bool) -> bool {
        match self.state.as_str() {
            "COMPLETED" | "TIMEOUT" | "PREEMPTED" => true,
            // With control groups, the kill of a single task gives the whole job this state.
            "OUT_OF_MEMORY" => has_worker_left,
            // An outage of the connection is not the site's fault.
            "FAILED" => {
                matches!(self.exit_code, exit_code::NO_CONNECTION | exit_code::UNSENT_RESULTS)
            }
            _ => false,
        }
    }

    pub fn cannot_mount(&self) -> bool {
        self.exit_code == exit_code::CANNOT_MOUNT
    }
}

/// Whether `text` is the id of a Slurm job that is no array.
pub fn is_job_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Reads the output of `squeue --noheader --Format=`[`FORMAT`]. Any other line is an error, since
/// an allocation that is overlooked would be requested again.
pub fn parse(output: &str) -> anyhow::Result<Vec<ListedJob>> {
    let lines = output.lines().map(str::trim).filter(|line| !line.is_empty());
    lines
        .map(|line| {
            parse_line(line).with_context(|| format!("squeue printed an unexpected line: {line}"))
        })
        .collect()
}

fn parse_line(line: &str) -> anyhow::Result<ListedJob> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [id, state, time_limit, exit_code, node, reason @ ..] = columns.as_slice() else {
        anyhow::bail!("the line has too few columns");
    };
    ensure!(is_job_id(id), "the line does not start with a job id");

    let state = if *state == "PENDING" {
        let reason = reason.join(" ");
        JobState::Pending { reason: (reason != "None" && !reason.is_empty()).then_some(reason) }
    } else if FINAL_STATES.contains(state) {
        let exit_code = parse_exit_code(exit_code).context("the line has no exit code")?;
        JobState::Ended(JobEnd { state: (*state).to_owned(), exit_code })
    } else {
        JobState::Running { node: (*node != "n/a").then(|| (*node).to_owned()) }
    };

    Ok(ListedJob {
        id: (*id).to_owned(),
        state,
        time_limit_seconds: slurm_seconds(time_limit).filter(|seconds| *seconds > 0),
        last_lines: Vec::new(),
    })
}

/// Reads `CODE:SIGNAL`, or the raw wait status that older versions of Slurm print.
fn parse_exit_code(text: &str) -> Option<u8> {
    if let Some((code, _signal)) = text.split_once(':') {
        return code.parse().ok();
    }

    let [_signal, code, ..] = text.parse::<u32>().ok()?.to_le_bytes();
    Some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_old_and_new_step_daemons_are_recognised() {
        for (line, expected) in [
            ("slurmstepd-n1: error: *** JOB 1", Some("*** JOB 1")),
            ("[2027-01-04T10:00:00.123] error: *** JOB 1", Some("*** JOB 1")),
            ("[fit] error: no data", None),
            ("error: no such file", None),
        ] {
            assert_eq!(slurm_error(line), expected, "{line}");
        }
    }

    fn state_of(line: &str) -> JobState {
        parse(line).unwrap().remove(0).state
    }

    fn ended(state: &str, exit_code: u8) -> JobState {
        JobState::Ended(JobEnd { state: state.to_owned(), exit_code })
    }

    #[test]
    fn a_pending_job_has_its_reason() {
        let reason = "ReqNodeNotAvail, Reserved for maintenance";
        let line = format!("7  PENDING  4:00  0  n/a  {reason}  ");

        assert_eq!(state_of(&line), JobState::Pending { reason: Some(reason.to_owned()) });
        assert_eq!(state_of("7 PENDING 4:00 0 n/a None"), JobState::Pending { reason: None });
    }

    #[test]
    fn a_job_holds_its_node_in_every_state_that_is_not_final() {
        for state in ["RUNNING", "CONFIGURING", "COMPLETING", "SUSPENDED", "NEW_IN_A_LATER_SLURM"] {
            let running = JobState::Running { node: Some("n1".to_owned()) };
            assert_eq!(state_of(&format!("7 {state} 4:00 0 n1 None")), running);
        }
    }

    #[test]
    fn exit_codes_are_read_in_both_formats() {
        assert_eq!(state_of("7 FAILED 4:00 768 n1 NonZeroExitCode"), ended("FAILED", 3));
        assert_eq!(state_of("7 FAILED 4:00 3:0 n1 NonZeroExitCode"), ended("FAILED", 3));
        assert_eq!(state_of("7 TIMEOUT 4:00 15 n1 TimeLimit"), ended("TIMEOUT", 0));
        assert_eq!(state_of("7 TIMEOUT 4:00 0:15 n1 TimeLimit"), ended("TIMEOUT", 0));
    }

    #[test]
    fn time_limits_are_read() {
        let output = "1 RUNNING 1-02:00:00 0 n1 None\n2 RUNNING UNLIMITED 0 n1 None\n\n";
        let limits: Vec<_> =
            parse(output).unwrap().iter().map(|job| job.time_limit_seconds).collect();

        assert_eq!(limits, [Some(26 * 3_600), None]);
    }

    #[test]
    fn other_output_is_an_error() {
        assert!(parse("7 RUNNING").is_err());
        assert!(parse("JOBID STATE TIME_LIMIT EXIT_CODE EXEC_HOST REASON").is_err());
    }
}
