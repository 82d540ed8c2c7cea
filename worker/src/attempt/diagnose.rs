//! Examines a failed attempt: finds the reason in its output, and checks whether it ran out of disk
//! space.
//!
//! Opening a file of the task may block, so this runs on a blocking thread.

use super::failure_line::{LENGTH_MAX, from_stderr, from_stdout};
use super::state_machine::ProcessEnd;
use crate::disk::layout::TaskLayout;
use crate::disk::space::{DiskFullCause, DiskSpace, DiskStatus, disk_usage};
use crate::node_files::open_below;
use crate::users::{TaskUser, output_files};
pub use lote_keeper::launch::user_setup::SetupStep;
use lote_keeper::protocol::wire::{ExitCause, SpawnError};
use lote_shared::disk_monitor::MeasuredSpace;
use lote_types::model::{NodeError, OutputTo};
use std::io::Read;
use std::path::PathBuf;

/// How much of the end of stderr is used to explain why a container was not created.
const STDERR_TAIL_BYTES: usize = 2_048;

/// The file in the working directory in which a process names the step of its setup that failed.
pub const SETUP_MARKER_FILE: &str = ".lote-setup";

pub const FULL_DURING_OVERLAP: &str =
    "the node's disk filled up while an earlier task was still storing its results";

/// The locations to examine after a failure.
#[derive(Debug, Clone)]
pub struct DiagnosisSources {
    pub node_root: PathBuf,
    pub directories: TaskLayout,
    /// The folder with the attempt's changes to its snapshot. It need not exist.
    pub stage: PathBuf,
    pub reserved_disk_bytes: u64,
    /// Output files outside the task's directory, and their user if that is not the worker's.
    pub output: Option<(OutputTo, Option<TaskUser>)>,
    pub is_excused_by_overlap: bool,
}

/// The findings about a failed attempt.
#[derive(Debug, Default)]
pub struct FailureFindings {
    /// The end of the attempt's stderr.
    stderr: String,
    /// The reason for the failure, taken from the output.
    reason: String,
    /// Set if the disk is nearly full: the disk, and the space that the task uses on it.
    low_disk: Option<(DiskStatus, DiskSpace)>,
    is_excused_by_overlap: bool,
    pub failed_step: Option<SetupStep>,
}

/// Examines a failed attempt's output and disk usage. Blocking.
pub fn examine(sources: &DiagnosisSources) -> FailureFindings {
    let (output_to, user) = sources
        .output
        .as_ref()
        .map_or((None, None), |(output_to, user)| (Some(output_to), user.as_ref()));
    let tail = |path: Option<&String>, stream: PathBuf| {
        let tail = match path {
            Some(path) => output_files::read_tail(path, user),
            None => open_below(&sources.node_root, &stream).and_then(output_files::read_file_tail),
        };
        tail.unwrap_or_default()
    };

    // Read the default stderr file first: a process that failed before it redirected its output
    // wrote the reason there.
    let mut stderr = tail(None, sources.directories.stderr());
    if let Some(path) =
        output_to.and_then(|output_to| output_to.stderr.as_ref()).filter(|_| stderr.is_empty())
    {
        stderr = tail(Some(path), sources.directories.stderr());
    }

    let disk = MeasuredSpace::measure_blocking(&sources.node_root)
        .ok()
        .map(|space| DiskStatus::new(space, sources.reserved_disk_bytes))
        .filter(DiskStatus::is_low);
    // A disk whose usage cannot be read is ignored.
    let low_disk = disk.map(|disk| {
        (disk, disk_usage(&sources.directories.directory) + disk_usage(&sources.stage))
    });

    let mut reason = from_stderr(&stderr, &sources.directories);
    if reason.is_empty() {
        let stdout = tail(
            output_to.and_then(|output_to| output_to.stdout.as_ref()),
            sources.directories.stdout(),
        );
        reason = from_stdout(&stdout, &sources.directories);
    }

    let mut letter = [0];
    let marker =
        open_below(&sources.node_root, &sources.directories.working().join(SETUP_MARKER_FILE));
    let failed_step = marker
        .and_then(|mut marker| marker.read_exact(&mut letter))
        .ok()
        .and_then(|()| SetupStep::from_letter(letter[0]));

    let is_excused_by_overlap = sources.is_excused_by_overlap;
    FailureFindings { stderr, reason, low_disk, is_excused_by_overlap, failed_step }
}

impl FailureFindings {
    /// The last part of the attempt's stderr.
    pub fn stderr_tail(&self) -> &str {
        &self.stderr
            [self.stderr.ceil_char_boundary(self.stderr.len().saturating_sub(STDERR_TAIL_BYTES))..]
    }

    /// Returns the end, corrected by these findings, and the reason for the failure.
    pub fn apply_to(&self, end: ProcessEnd) -> (ProcessEnd, String) {
        let line = self.reason.clone();
        let has_hit_full_disk = |disk: &DiskStatus| match &end {
            ProcessEnd::NotPrepared(failure) => failure.code == NodeError::DISK_FULL,
            ProcessEnd::Exited { cause: ExitCause::Itself, .. }
            | ProcessEnd::NotSpawned { error: SpawnError::Launch, .. }
            | ProcessEnd::NoContainer(_) => disk.is_exhausted(),
            _ => false,
        };

        let cause = self.low_disk.as_ref().filter(|(disk, _)| has_hit_full_disk(disk)).map(
            |(disk, usage)| match disk.cause(*usage) {
                DiskFullCause::Own(_) if self.is_excused_by_overlap => {
                    DiskFullCause::Others(FULL_DURING_OVERLAP.to_owned())
                }
                cause => cause,
            },
        );

        match (cause, end) {
            (Some(DiskFullCause::Others(disk_reason)), ProcessEnd::Exited { survivors, .. }) => {
                (ProcessEnd::NoRoom { why: disk_reason, survivors }, line)
            }
            (Some(DiskFullCause::Others(disk_reason)), _) => {
                (ProcessEnd::NoRoom { why: disk_reason, survivors: 0 }, line)
            }
            (Some(DiskFullCause::Own(disk_reason)), end) if line.is_empty() => (end, disk_reason),
            (Some(DiskFullCause::Own(disk_reason)), end) => {
                (end, format!("{disk_reason}; {line}").chars().take(LENGTH_MAX).collect())
            }
            (None, end) => (end, line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::permissions::{TreeOwnership, chown_tree};
    use lote_keeper::protocol::wire::UnixCredentials;
    use lote_types::model::FailureInfo;
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn what_stands_in_the_place_of_a_stream_neither_keeps_us_waiting_nor_shows_anything() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("root");
        let directories = TaskLayout { directory: root.join("workitems/j/job-1/t") };
        let stream = directories.stderr();
        fs::create_dir_all(&directories.directory).unwrap();
        fs::write(folder.path().join("secret"), "the machine's").unwrap();
        fs::write(&stream, "own\n").unwrap();
        let place = DiagnosisSources {
            node_root: root,
            directories: directories.clone(),
            stage: PathBuf::new(),
            reserved_disk_bytes: 0,
            output: None,
            is_excused_by_overlap: false,
        };
        assert_eq!(examine(&place).stderr, "own\n");
        let put: [&dyn Fn(); 4] = [
            &|| mknodat(CWD, &stream, FileType::Fifo, Mode::RWXU, 0).unwrap(),
            &|| symlink(folder.path().join("secret"), &stream).unwrap(),
            &|| symlink("../../../../../secret", &stream).unwrap(),
            &|| fs::create_dir(&stream).unwrap(),
        ];
        for put in put {
            let _ = fs::remove_file(&stream);
            put();
            assert_eq!(examine(&place).stderr, "");
        }
        if rustix::process::geteuid().is_root() {
            // Some kernels let users hard-link files that they cannot read.
            fs::remove_dir(&stream).unwrap();
            let alice =
                UnixCredentials { user: 0x7000_0001, group: 0x7000_0009, also: 0x7000_0009 };
            fs::write(&stream, "own\n").unwrap();
            chown_tree(&directories.directory, TreeOwnership::of_process(alice, None)).unwrap();
            assert_eq!(examine(&place).stderr, "own\n");
            let secret = folder.path().join("secret");
            fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600))
                .unwrap();
            fs::remove_file(&stream).unwrap();
            fs::hard_link(&secret, &stream).unwrap();
            assert_eq!(examine(&place).stderr, "");
        }
    }

    #[test]
    fn who_fails_on_a_disk_that_others_have_filled_runs_again() {
        let room = |bytes| DiskSpace { bytes, files: 0 };
        let traces = |free, own| FailureFindings {
            failed_step: None,
            is_excused_by_overlap: false,
            stderr: String::new(),
            reason: "cannot write".to_owned(),
            low_disk: Some((DiskStatus { free: room(free), kept: room(1 << 30) }, room(own))),
        };
        let exited = |cause| ProcessEnd::Exited { exit_code: 1, cause, survivors: 2 };
        let is_again = |traces: &FailureFindings, end| {
            matches!(traces.apply_to(end).0, ProcessEnd::NoRoom { .. })
        };
        assert!(is_again(&traces(0, 0), exited(ExitCause::Itself)));
        assert!(!is_again(&traces(0, 0), exited(ExitCause::Asked)), "it was ended");
        assert!(
            !is_again(&traces(1 << 29, 0), exited(ExitCause::Itself)),
            "there is room enough for a small file"
        );
        let during_overlap = FailureFindings { is_excused_by_overlap: true, ..traces(0, 1 << 30) };
        assert!(is_again(&during_overlap, exited(ExitCause::Itself)));
        let (end, said) = traces(0, 1 << 30).apply_to(exited(ExitCause::Itself));
        assert_eq!(end, exited(ExitCause::Itself));
        assert!(
            said.starts_with("the task has filled the node's disk")
                && said.ends_with("; cannot write"),
            "{said}"
        );
        let failed = |code: &str| ProcessEnd::NotPrepared(FailureInfo::server(code, ""));
        assert!(
            is_again(&traces(1 << 29, 0), failed("DiskFull"))
                && !is_again(&traces(0, 0), failed("BlobNotFound"))
        );
        assert!(
            !is_again(&FailureFindings::default(), failed("DiskFull")),
            "the file is larger than the disk"
        );
    }
}
