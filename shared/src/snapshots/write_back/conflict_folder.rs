//! The places for one task's conflict copies: `lote-conflicts/JOB/TASK/`, which only
//! the job's owner can enter.

use super::draft::DraftFile;
use super::folder_descriptor::{RootFolder, is_obstruction, is_owned_by_user, open_in};
use super::permissions::{change_mode, follows_default_acl};
use crate::snapshots::CONFLICTS_FOLDER;
use crate::snapshots::conflict_rule::ModeChange;
use crate::snapshots::index::{join, split};
use lote_types::model::{JobId, TaskId};
use rustix::fs::{self, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

/// The maximum number of folders per task. Each run that wrote a different version needs its own
/// folder.
const FOLDERS_MAX: u32 = 10_000;
/// The end of the name of a folder with versions that the task displaced.
pub const OLDER_SUFFIX: &str = ".older";

pub struct ConflictFolder {
    job: String,
    task: String,
}

/// The usual folder, and one for a user who may not write there.
fn top_folders() -> [String; 2] {
    [
        CONFLICTS_FOLDER.to_owned(),
        format!("{CONFLICTS_FOLDER}-{}", rustix::process::geteuid().as_raw()),
    ]
}

/// Opens a folder, and returns whether it had to be created.
fn open_or_create(parent: &File, name: &[u8], mode: u32) -> io::Result<(File, bool)> {
    let is_new = match fs::mkdirat(parent, name, Mode::from_raw_mode(mode)) {
        Err(Errno::EXIST) => false,
        created => created.map(|()| true)?,
    };
    Ok((open_in(parent, name, OFlags::DIRECTORY)?, is_new))
}

/// Whether a folder has the same owner as the user's new files. Some mounts show another owner than
/// the user for those.
fn has_owner_of_new_files(folder: &File) -> io::Result<bool> {
    let draft = DraftFile::new(folder, b"");
    let new = draft.create_file(0o600)?.metadata();
    draft.discard();
    Ok(new?.uid() == folder.metadata()?.uid())
}

impl ConflictFolder {
    pub fn new(job: &JobId, task: &TaskId) -> ConflictFolder {
        ConflictFolder { job: job.to_string(), task: task.to_string() }
    }

    /// Offers `write` one path for `name` after another, until `write` meets no obstruction.
    /// Returns that path.
    pub fn save(
        &self,
        root: &RootFolder,
        suffix: &str,
        name: &[u8],
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Vec<u8>> {
        let [usual, own] = top_folders();
        let (top, job_folder) = match self.open_job_folder(root, &usual) {
            Err(error) if is_obstruction(&error) => (&own, self.open_job_folder(root, &own)),
            opened => (&usual, opened),
        };
        let job_folder = job_folder.map_err(|error| root.error_at(top.as_bytes(), &error))?;

        for number in 1..=FOLDERS_MAX {
            let counter = if number == 1 { String::new() } else { format!(".{number}") };
            let relative = join(format!("{}{suffix}{counter}", self.task).as_bytes(), name);
            let path = join(format!("{top}/{}", self.job).as_bytes(), &relative);

            let mut names = split(&relative).0.split(|byte| *byte == b'/');
            let created = names.try_fold(job_folder.try_clone()?, |folder, name| {
                Ok(open_or_create(&folder, name, 0o700)?.0)
            });
            match created.and_then(|_| write(&path)) {
                Ok(()) => return Ok(path),
                Err(error) if is_obstruction(&error) => {}
                Err(error) => return Err(root.error_at(&path, &error)),
            }
        }

        Err(io::Error::other(format!(
            "no unused name is left for a conflict copy in {top}/{}; move that folder elsewhere",
            self.job
        )))
    }

    fn open_job_folder(&self, root: &RootFolder, top: &str) -> io::Result<File> {
        // Any user who may write the project's folder may add a job's folder.
        let project = root.open_folder(b"")?;
        let mode = ModeChange::Usual(project.metadata()?.mode() & 0o777);
        let (top, is_new) = open_or_create(&project, top.as_bytes(), 0o777)?;
        if is_new && !follows_default_acl(&project, mode)? {
            change_mode(&top, mode)?;
        }

        let (folder, _) = open_or_create(&top, self.job.as_bytes(), 0o700)?;
        if !is_owned_by_user(&folder.metadata()?) && !has_owner_of_new_files(&folder)? {
            return Err(Errno::ACCESS.into());
        }
        change_mode(&folder, ModeChange::Set(0o700))?;
        Ok(folder)
    }

    /// A folder in which a delivery has already kept versions of this task.
    pub fn find_existing(&self, root: &RootFolder) -> Option<String> {
        let candidates = top_folders().map(|top| {
            ["", OLDER_SUFFIX].map(|suffix| format!("{top}/{}/{}{suffix}", self.job, self.task))
        });
        candidates.into_iter().flatten().find(|path| root.open_folder(path.as_bytes()).is_ok())
    }
}
