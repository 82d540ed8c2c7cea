//! Gives jobs from Slurm's commands `srun` and the others. The submitter's own links may be on
//! another machine.

use lote_types::spec::slurm::COMMANDS;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

pub(super) const LINKS_FOLDER: &str = "slurm-commands";

/// Appends the worker's links to a job's `PATH`. They come last, so that the user's own wrappers
/// win.
pub fn add_to_path(path: &mut String, data_dir: &Path, program: &Path) {
    match ensure_links(data_dir, program) {
        // A job that resubmits itself passes its `PATH` on.
        Ok(links) if std::env::split_paths(path.as_str()).any(|folder| folder == links) => {}
        Ok(links) => *path = format!("{path}:{}", links.display()),
        Err(error) => {
            tracing::warn!(
                %error,
                "could not create the links for Slurm's commands; a job may not find `srun`"
            )
        }
    }
}

/// Makes the links that are missing or lead to the program of an earlier worker. Returns their
/// folder.
fn ensure_links(data_dir: &Path, program: &Path) -> io::Result<PathBuf> {
    let folder = data_dir.join(LINKS_FOLDER);
    let [.., last_command] = COMMANDS;
    if fs::read_link(folder.join(last_command)).is_ok_and(|target| target == program) {
        return Ok(folder);
    }

    for name in COMMANDS {
        let link = folder.join(name);
        match fs::read_link(&link) {
            Ok(target) if target == program => continue,
            Ok(_) => fs::remove_file(&link)?,
            Err(_) => {
                fs::create_dir_all(&folder)?;
                fs::set_permissions(&folder, Permissions::from_mode(0o755))?;
            }
        }

        match symlink(program, &link) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
    }
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_links_follow_an_upgrade_and_are_on_the_path_once() {
        let data_dir = tempfile::tempdir().unwrap();
        let links = data_dir.path().join(LINKS_FOLDER);
        let mut path = "/bin".to_owned();

        for program in ["/old/lote", "/new/lote"].map(Path::new) {
            add_to_path(&mut path, data_dir.path(), program);
            assert_eq!(fs::read_link(links.join("srun")).unwrap(), program);
            assert_eq!(path, format!("/bin:{}", links.display()));
        }
    }
}
