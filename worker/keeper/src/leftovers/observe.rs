//! Reads from `/proc` what an attempt's leftover processes do, with the rights of the task's user.

use super::wait::{Leftover, OpenFile};
use crate::launch::users::UnixCredentials;
use crate::monitoring::process_tree;
use crate::monitoring::process_tree::ProcessInfo;
use crate::process::ProcessSpec;
use crate::sys;
use lote_types::parse::glob::matches_path;
use procfs::FromRead;
use procfs::process::Stat;
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How many descriptors, and how many threads, of one process are read.
const ENTRIES_MAX: usize = 1_024;

/// A device and an inode.
type FileIdentity = (u64, u64);

/// What the keeper needs to know of an attempt to look at its leftovers.
#[derive(Debug)]
pub struct LeftoverView {
    credentials: Option<UnixCredentials>,
    /// The files to which the task's output is redirected. All its processes inherit them.
    streams: Vec<PathBuf>,
    /// Where relative patterns begin.
    folder: PathBuf,
    result_patterns: Vec<String>,
}

impl LeftoverView {
    pub fn of(spec: &ProcessSpec) -> LeftoverView {
        let setup = spec.setup.as_deref();
        let folder =
            PathBuf::from(setup.and_then(|it| it.folder.as_ref()).unwrap_or(&spec.directory));

        let outputs = setup.into_iter().flat_map(|setup| &setup.output);
        let streams = outputs.flat_map(|it| it.paths()).map(|path| folder.join(path)).collect();

        let result_patterns = spec.result_patterns.clone();
        LeftoverView { credentials: spec.credentials, streams, folder, result_patterns }
    }

    pub(super) fn observe(&self, processes: &[(u32, ProcessInfo)]) -> Vec<Leftover> {
        let observe_all = || {
            let streams = self.identify_streams(processes);
            let mut leftovers: Vec<Leftover> =
                processes.iter().map(|(pid, process)| observe(*pid, process, &streams)).collect();

            // The kernel names open files by their real paths.
            let folder = fs::canonicalize(&self.folder).unwrap_or_else(|_| self.folder.clone());
            for file in leftovers.iter_mut().flat_map(|leftover| &mut leftover.open_files) {
                let names_file = |pattern: &String| names(pattern, &folder, Path::new(&file.path));
                file.is_result = self.result_patterns.iter().any(names_file);
            }
            leftovers
        };
        match self.credentials {
            Some(UnixCredentials { user, group, .. }) => sys::as_reader(user, group, observe_all),
            None => observe_all(),
        }
    }

    /// A task in a snapshot has its own mounts, so the paths are also looked up from a process.
    fn identify_streams(&self, processes: &[(u32, ProcessInfo)]) -> BTreeSet<FileIdentity> {
        let roots = processes.iter().map(|(pid, _)| PathBuf::from(format!("/proc/{pid}/root")));
        let task_root = roots.into_iter().find(|root| root.exists());

        let mut identities = BTreeSet::new();
        for root in task_root.iter().map(PathBuf::as_path).chain([Path::new("/")]) {
            let paths = self.streams.iter().flat_map(|path| path.strip_prefix("/"));
            let files = paths.flat_map(|path| fs::metadata(root.join(path)));
            identities.extend(files.map(|file| identity(&file)));
        }
        identities
    }
}

fn identity(file: &Metadata) -> FileIdentity {
    (file.dev(), file.ino())
}

/// Whether a pattern names this file, or a folder that contains it.
fn names(pattern: &str, folder: &Path, file: &Path) -> bool {
    let base = if pattern.starts_with('/') { Path::new("/") } else { folder };
    let Ok(relative) = file.strip_prefix(base) else { return false };

    let may_name_folder = !pattern.contains(['*', '?']) || pattern.ends_with('/');
    let mut candidates = relative.ancestors().take(if may_name_folder { usize::MAX } else { 1 });
    matches!(pattern, "." | "./")
        || candidates.any(|path| matches_path(pattern, &path.to_string_lossy()))
}

/// A process that has exited since the search shows nothing.
fn observe(pid: u32, process: &ProcessInfo, streams: &BTreeSet<FileIdentity>) -> Leftover {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let mut threads = names_in(pid, "task").into_iter().flatten();
    let mut leftover = Leftover {
        pid,
        parent: process.parent,
        name: read("comm").trim_end().to_owned(),
        cpu_ms: process_tree::cpu_ms(pid).unwrap_or(0),
        is_busy: threads.any(|thread| is_thread_busy(pid, &thread)),
        written_bytes: field(&read("io"), "wchar:").parse().unwrap_or(0),
        ..Leftover::default()
    };

    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let descriptors = names_in(pid, "fd");
    leftover.hides_files = descriptors.as_ref().is_err_and(is_denied);
    for descriptor in descriptors.into_iter().flatten() {
        // Any other error means that the process has closed the descriptor since.
        let added = add_descriptor(&mut leftover, &descriptor, streams);
        leftover.hides_files |= added.as_ref().is_err_and(is_denied);
    }
    leftover
}

fn names_in(pid: u32, folder: &str) -> io::Result<impl Iterator<Item = String> + use<>> {
    let entries = fs::read_dir(format!("/proc/{pid}/{folder}"))?.flatten();
    Ok(entries.take(ENTRIES_MAX).flat_map(|entry| entry.file_name().into_string()))
}

fn is_thread_busy(pid: u32, thread: &str) -> bool {
    let stat = Stat::from_file(format!("/proc/{pid}/task/{thread}/stat"));
    stat.is_ok_and(|stat| matches!(stat.state, 'R' | 'D'))
}

fn add_descriptor(
    leftover: &mut Leftover,
    descriptor: &str,
    streams: &BTreeSet<FileIdentity>,
) -> io::Result<()> {
    let info = fs::read_to_string(format!("/proc/{}/fdinfo/{descriptor}", leftover.pid))?;
    let flags = i32::from_str_radix(field(&info, "flags:"), 8).map_err(io::Error::other)?;
    if flags & libc::O_ACCMODE == libc::O_RDONLY {
        return Ok(());
    }

    let link = format!("/proc/{}/fd/{descriptor}", leftover.pid);
    let file = fs::metadata(&link)?;
    if !file.is_file() || streams.contains(&identity(&file)) {
        return Ok(());
    }

    let position = field(&info, "pos:").parse().unwrap_or(0);
    leftover.file_positions = leftover.file_positions.wrapping_add(position);
    if flags & libc::O_APPEND == 0 && file.nlink() > 0 {
        let path = fs::read_link(&link)?.display().to_string();
        leftover.open_files.push(OpenFile { path, is_result: false });
    }
    Ok(())
}

fn field<'a>(lines: &'a str, name: &str) -> &'a str {
    lines.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_names_its_matches_and_the_files_in_its_folders() {
        for (pattern, file, expected) in [
            ("out", "/wd/out", true),
            ("./*.csv", "/wd/a.csv", true),
            ("*.csv", "/wd/vm.log", false),
            ("*", "/wd/logs/vm.log", false),
            ("res", "/wd/res/deep/a", true),
            ("r*/", "/wd/res/a", true),
            (".", "/wd/res/a", true),
            (".", "/tmp/a", false),
            ("/tmp/*", "/tmp/a", true),
        ] {
            assert_eq!(names(pattern, Path::new("/wd"), Path::new(file)), expected, "{pattern}");
        }
    }
}
