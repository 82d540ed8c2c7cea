//! Finds a file that several tasks of a sweep certainly replace with `>`.

use super::{find_duplicate, is_device};
use crate::submit::LocalJob;
use crate::submit::local_job::command_source::CommandSource;
use anyhow::bail;
use lote_sweeps::programs::find_shell_script;
use lote_sweeps::shell_line::ShellLine;
use lote_types::parse::parallel_placeholders::{SweepList, fill_text, has_placeholder};
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// What a pool with `--private-tmp` gives each task for itself.
const PRIVATE_FOLDERS: [&str; 2] = ["/tmp", "/dev/shm"];

pub fn find_in_array(job: &LocalJob, command: &[String]) -> Option<String> {
    if !may_collide(job) {
        return None;
    }

    let line = ShellLine::parse(find_shell_script(command)?);
    line.replaced_files().iter().find(|path| !has_placeholder(path) && !is_device(path)).cloned()
}

pub fn find_in_list(job: &LocalJob, list: &SweepList) -> Option<String> {
    if !may_collide(job) {
        return None;
    }

    if job.tasks.source == CommandSource::InputLines {
        let lines = list.entries.iter().map(|values| values.join(" "));
        let redirecting = lines.filter(|line| line.contains('>'));
        return find_shared(
            redirecting.map(|line| ShellLine::parse_filled(&line).replaced_files().to_vec()),
        );
    }

    let line = ShellLine::parse(find_shell_script(&list.command)?);
    find_shared((1..).zip(&list.entries).map(|(number, values)| {
        line.replaced_files().iter().map(|path| fill_text(path, values, number)).collect()
    }))
}

/// Tasks that run one at a time do what a plain loop does.
fn may_collide(job: &LocalJob) -> bool {
    let has_own_folders = job.wants_scratch_folder() && !job.place.is_shared();
    !has_own_folders && job.settings.max_parallel != Some(1)
}

/// Finds a path that appears among the files of two tasks.
fn find_shared(files_by_task: impl Iterator<Item = Vec<String>>) -> Option<String> {
    let normalize = |path: &String| -> PathBuf {
        Path::new(path).components().filter(|part| *part != Component::CurDir).collect()
    };
    let files = files_by_task.flat_map(|paths| {
        BTreeSet::from_iter(paths.iter().filter(|path| !is_device(path)).map(normalize))
    });
    find_duplicate(files).map(|file| file.display().to_string())
}

/// Refuses a file that several tasks replace, if they all run in the real `folder`.
pub fn refuse_overwriting(path: &str, folder: &Path, has_private_tmp: bool) -> anyhow::Result<()> {
    let file = folder.join(path);
    let is_per_task = has_private_tmp && PRIVATE_FOLDERS.iter().any(|top| file.starts_with(top));
    if is_per_task || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Ok(());
    }
    bail!(
        "several tasks would replace `{path}` with `>`, and overwrite each other's output; give \
         each task its own file. With --shell, you can put `{{#}}` into its name. To collect all \
         output in one file, append with `>>`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_shared_only_between_two_tasks() {
        let shared = |tasks: [&str; 2]| {
            find_shared(tasks.iter().map(|paths| paths.split(' ').map(str::to_owned).collect()))
        };
        assert_eq!(shared(["a out/b", "c ./out//b"]).as_deref(), Some("out/b"));
        assert_eq!(shared(["a a /dev/null", "b b /dev/null"]), None);
    }

    #[test]
    fn only_a_regular_file_that_the_tasks_share_is_refused() {
        let is_refused = |path, has_private_tmp| {
            refuse_overwriting(path, Path::new("/no/such/folder"), has_private_tmp).is_err()
        };
        assert!(is_refused("all", true) && is_refused("/tmp/no/such/file", false));
        assert!(!is_refused("/dev/null", false) && !is_refused("/tmp/no/such/file", true));
    }
}
