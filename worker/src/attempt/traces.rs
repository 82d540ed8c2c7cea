//! Examines a failed attempt: finds the reason in its output, and checks whether it ran out of disk
//! space.
//!
//! Opening a file of the task may block, so this runs on a blocking thread.

use super::machine::{Input, ProcessEnd};
use super::reason::{LENGTH_MAX, error, reason};
use crate::disk::layout::TaskLayout;
use crate::disk::room::{Cause, Disk, Room, taken};
use crate::files::open_below;
use crate::users::{User, output_files};
pub use lote_keeper::setup::SetupStep;
use lote_keeper::wire::{Cause as EndCause, SpawnError};
use lote_types::model::{NodeError, OutputTo};
use std::io::Read;
use std::path::PathBuf;

/// How much of the end of stderr is used to explain why a container was not created.
const WORDS_BYTES: usize = 2_048;

/// The file in the working directory in which a process names the step of its setup that failed.
pub const SETUP_MARK: &str = ".lote-setup";

/// The locations to examine after a failure.
#[derive(Debug, Clone)]
pub struct TraceSources {
    pub node_root: PathBuf,
    pub directories: TaskLayout,
    /// The folder with the attempt's changes to its snapshot. It need not exist.
    pub stage: PathBuf,
    pub reserved_disk_bytes: u64,
    /// Output files outside the task's directory, and their user if that is not the worker's.
    pub output: Option<(OutputTo, Option<User>)>,
}

/// The findings about a failed attempt.
#[derive(Debug, Default)]
pub struct Traces {
    /// The end of the attempt's stderr.
    end: String,
    /// The reason for the failure, taken from the output.
    reason: String,
    /// Set if the disk is nearly full: the disk, and the space that the task uses on it.
    low: Option<(Disk, Room)>,
    pub failed_step: Option<SetupStep>,
}

/// Whether this input reports a failure that should be examined.
pub fn are_wanted(input: &Input) -> bool {
    match input {
        Input::Prepared(Err(_)) | Input::Fetched(Err(_)) => true,
        Input::Process(ProcessEnd::Exited { exit_code: 0, cause: EndCause::Itself, .. }) => false,
        Input::Process(end) => *end != ProcessEnd::KeeperLost,
        _ => false,
    }
}

/// Examines a failed attempt's output and disk usage. Blocking.
pub fn look(place: &TraceSources) -> Traces {
    let (to, user) =
        place.output.as_ref().map_or((None, None), |(to, user)| (Some(to), user.as_ref()));
    let end = |path: Option<&String>, stream: PathBuf| {
        let end = match path {
            Some(path) => output_files::read_end(path, user),
            None => open_below(&place.node_root, &stream).and_then(output_files::end_of),
        };
        end.unwrap_or_default()
    };

    // Read the default stderr file first: a process that failed before it redirected its output
    // wrote the reason there.
    let mut stderr = end(None, place.directories.stderr());
    if let Some(path) = to.and_then(|to| to.stderr.as_ref()).filter(|_| stderr.is_empty()) {
        stderr = end(Some(path), place.directories.stderr());
    }

    let disk = Disk::of(&place.node_root, place.reserved_disk_bytes).ok().filter(Disk::is_low);
    // A disk whose usage cannot be read is ignored.
    let low = disk.map(|disk| (disk, taken(&place.directories.directory) + taken(&place.stage)));

    let mut reason = reason(&stderr, &place.directories);
    if reason.is_empty() {
        let stdout = end(to.and_then(|to| to.stdout.as_ref()), place.directories.stdout());
        reason = error(&stdout, &place.directories);
    }

    let mut letter = [0];
    let mark = open_below(&place.node_root, &place.directories.working().join(SETUP_MARK));
    let failed_step = mark
        .and_then(|mut mark| mark.read_exact(&mut letter))
        .ok()
        .and_then(|()| SetupStep::of(letter[0]));

    Traces { end: stderr, reason, low, failed_step }
}

impl Traces {
    /// The last part of the attempt's stderr.
    pub fn words(&self) -> &str {
        &self.end[self.end.ceil_char_boundary(self.end.len().saturating_sub(WORDS_BYTES))..]
    }

    /// Returns the input, corrected by these findings, and the reason for the failure.
    pub fn judge(&self, input: Input) -> (Input, String) {
        let line = self.reason.clone();
        let has_met = |disk: &Disk| match &input {
            Input::Prepared(Err(failure)) | Input::Fetched(Err(failure)) => {
                failure.code == NodeError::DISK_FULL
            }
            Input::Process(
                ProcessEnd::Exited { cause: EndCause::Itself, .. }
                | ProcessEnd::NotSpawned { error: SpawnError::Launch, .. }
                | ProcessEnd::NoContainer(_),
            ) => disk.is_spent(),
            _ => false,
        };

        let cause =
            self.low.as_ref().filter(|(disk, _)| has_met(disk)).map(|(disk, own)| disk.cause(*own));

        match (cause, input) {
            (Some(Cause::Others(why)), Input::Process(ProcessEnd::Exited { survivors, .. })) => {
                (Input::NoRoom { why, survivors }, line)
            }
            (Some(Cause::Others(why)), _) => (Input::NoRoom { why, survivors: 0 }, line),
            (Some(Cause::Own(why)), input) if line.is_empty() => (input, why),
            (Some(Cause::Own(why)), input) => {
                (input, format!("{why}; {line}").chars().take(LENGTH_MAX).collect())
            }
            (None, input) => (input, line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::rights::{Owner, give};
    use lote_keeper::wire::Credentials;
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
        let place = TraceSources {
            node_root: root,
            directories: directories.clone(),
            stage: PathBuf::new(),
            reserved_disk_bytes: 0,
            output: None,
        };
        assert_eq!(look(&place).end, "own\n");
        let put: [&dyn Fn(); 4] = [
            &|| mknodat(CWD, &stream, FileType::Fifo, Mode::RWXU, 0).unwrap(),
            &|| symlink(folder.path().join("secret"), &stream).unwrap(),
            &|| symlink("../../../../../secret", &stream).unwrap(),
            &|| fs::create_dir(&stream).unwrap(),
        ];
        for put in put {
            let _ = fs::remove_file(&stream);
            put();
            assert_eq!(look(&place).end, "");
        }
        if rustix::process::geteuid().is_root() {
            // Some kernels let users hard-link files that they cannot read.
            fs::remove_dir(&stream).unwrap();
            let alice = Credentials { user: 0x7000_0001, group: 0x7000_0009, also: 0x7000_0009 };
            fs::write(&stream, "own\n").unwrap();
            give(&directories.directory, Owner::of_process(alice, None)).unwrap();
            assert_eq!(look(&place).end, "own\n");
            let secret = folder.path().join("secret");
            fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600))
                .unwrap();
            fs::remove_file(&stream).unwrap();
            fs::hard_link(&secret, &stream).unwrap();
            assert_eq!(look(&place).end, "");
        }
    }

    #[test]
    fn who_fails_on_a_disk_that_others_have_filled_runs_again() {
        let room = |bytes| Room { bytes, files: 0 };
        let traces = |free, own| Traces {
            failed_step: None,
            end: String::new(),
            reason: "cannot write".to_owned(),
            low: Some((Disk { free: room(free), kept: room(1 << 30) }, room(own))),
        };
        let exited =
            |cause| Input::Process(ProcessEnd::Exited { exit_code: 1, cause, survivors: 2 });
        let is_again =
            |traces: &Traces, input| matches!(traces.judge(input).0, Input::NoRoom { .. });
        assert!(is_again(&traces(0, 0), exited(EndCause::Itself)));
        assert!(!is_again(&traces(0, 0), exited(EndCause::Asked)), "it was ended");
        assert!(
            !is_again(&traces(1 << 29, 0), exited(EndCause::Itself)),
            "there is room enough for a small file"
        );
        let (input, said) = traces(0, 1 << 30).judge(exited(EndCause::Itself));
        assert_eq!(input, exited(EndCause::Itself));
        assert!(
            said.starts_with("the task has filled the node's disk")
                && said.ends_with("; cannot write"),
            "{said}"
        );
        let failed = |code: &str| Input::Fetched(Err(FailureInfo::server(code, "")));
        assert!(
            is_again(&traces(1 << 29, 0), failed("DiskFull"))
                && !is_again(&traces(0, 0), failed("BlobNotFound"))
        );
        assert!(
            !is_again(&Traces::default(), failed("DiskFull")),
            "the file is larger than the disk"
        );
    }
}
