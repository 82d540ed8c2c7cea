//! Copies of task logs, for a cluster that ends before its user has read them.
//!
//! ```text
//! <folder>/tasks/<job>/<task>/stdout.txt    of a job of a schedule: tasks/<schedule>/job-2/<task>
//!          nodes/<node>/stdout.txt          of the node's start task
//! ```
//!
//! Empty files are skipped. A name that is already taken gets a numeric suffix, because tests reuse
//! names.

use crate::node_files::log_uploads::LOG_FILES;
use crate::node_files::{log_uploads, open_below};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Copies the logs in a directory. `relative_path` is the directory's original path below its
/// node's root.
pub fn keep(directory: &Path, relative_path: &Path, node: &str, folder: &Path) {
    if let Err(error) = copy(directory, &folder.join(destination(relative_path, node))) {
        tracing::warn!(
            task = %relative_path.display(),
            %error,
            "could not copy the logs of a task"
        );
    }
}

/// Copies all logs of the node at `root`.
pub(crate) fn keep_node(root: &Path, node: &str, folder: &Path) {
    for relative_path in log_uploads::directories(root) {
        keep(&root.join(&relative_path), &relative_path, node, folder);
    }
}

/// Copies all logs that a worker has, once it has ended; `data_dir` is its folder.
pub fn keep_all(data_dir: &Path, folder: &Path) {
    for node in fs::read_dir(data_dir.join("nodes")).into_iter().flatten().flatten() {
        keep_node(&node.path().join("root"), &node.file_name().to_string_lossy(), folder);
    }
}

/// Returns the path for a directory's copied logs. Omits `job-1`, because only the jobs of
/// schedules have several runs.
fn destination(relative_path: &Path, node: &str) -> PathBuf {
    match relative_path.strip_prefix("workitems") {
        Ok(task) => Path::new("tasks")
            .join(task.iter().filter(|part| *part != "job-1").collect::<PathBuf>()),
        Err(_) => Path::new("nodes").join(node),
    }
}

fn copy(directory: &Path, destination: &Path) -> io::Result<()> {
    let mut created = None;
    for name in LOG_FILES {
        let Ok(mut log) = open_below(directory, &directory.join(name)) else { continue };
        if log.metadata()?.len() == 0 {
            continue;
        }

        let folder = match &created {
            Some(folder) => folder,
            None => created.insert(create_unique_folder(destination)?),
        };
        io::copy(&mut log, &mut File::create_new(folder.join(name))?)?;
    }
    Ok(())
}

/// Creates a folder with this name, appending the first free number if the name is taken.
fn create_unique_folder(path: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let mut number = 1;
    let mut candidate = path.to_owned();
    loop {
        match fs::create_dir(&candidate) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created.map(|()| candidate),
        }
        number += 1;
        candidate = PathBuf::from(format!("{}.{number}", path.display()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_kept_by_job_and_task_and_none_takes_the_place_of_another() {
        let base = tempfile::tempdir().unwrap();
        let data_dir = base.path().join("worker");
        let folder = base.path().join("kept");
        let root = data_dir.join("nodes/n1/root");
        let write = |name: &str, text: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        };
        write("startup/stderr.txt", "no such disk");
        write("workitems/frames/job-1/42/stdout.txt", "first");
        write("workitems/frames/job-1/42/stderr.txt", "");
        write("workitems/nightly/job-2/t/stdout.txt", "night");
        let relative_path = Path::new("workitems/frames/job-1/42");
        keep(&root.join(relative_path), relative_path, "n1", &folder);
        write("workitems/frames/job-1/42/stdout.txt", "second");
        keep_all(&data_dir, &folder);
        for (name, text) in [
            ("nodes/n1/stderr.txt", "no such disk"),
            ("tasks/frames/42/stdout.txt", "first"),
            ("tasks/frames/42.2/stdout.txt", "second"),
            ("tasks/nightly/job-2/t/stdout.txt", "night"),
        ] {
            assert_eq!(fs::read_to_string(folder.join(name)).unwrap(), text, "{name}");
        }
        assert!(!folder.join("tasks/frames/42/stderr.txt").exists(), "it is empty");
    }

    #[test]
    fn a_link_in_the_place_of_a_log_is_not_followed_out_of_its_directory() {
        let base = tempfile::tempdir().unwrap();
        let task = base.path().join("task");
        fs::create_dir(&task).unwrap();
        std::os::unix::fs::symlink("/etc/hostname", task.join("stdout.txt")).unwrap();
        copy(&task, &base.path().join("kept")).unwrap();
        assert!(!base.path().join("kept").exists());
    }
}
