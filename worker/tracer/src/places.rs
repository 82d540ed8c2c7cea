//! Sorts paths by whose files they are.

use crate::TraceSettings;
use lote_keeper::observers::messages::TaskDescription;
use lote_reads::list::ending;
use lote_shared::snapshots::index::{as_path, split};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// Each path takes the area of the first of these folders that it is in.
const SYSTEM_AREAS: [(&str, Option<Area>); 21] = [
    ("/dev/shm", Some(Area::Machine)),
    ("/run/media", Some(Area::Machine)),
    ("/usr/local", Some(Area::Machine)),
    ("/dev", None),
    ("/proc", None),
    ("/sys", None),
    ("/bin", Some(Area::System)),
    ("/boot", Some(Area::System)),
    ("/etc", Some(Area::System)),
    ("/lib", Some(Area::System)),
    ("/lib32", Some(Area::System)),
    ("/lib64", Some(Area::System)),
    ("/libx32", Some(Area::System)),
    ("/run", Some(Area::System)),
    ("/sbin", Some(Area::System)),
    ("/usr", Some(Area::System)),
    ("/var/cache", Some(Area::System)),
    ("/var/db", Some(Area::System)),
    ("/var/lib", Some(Area::System)),
    ("/var/lock", Some(Area::System)),
    ("/var/run", Some(Area::System)),
];
const CODE_ENDINGS: [&[u8]; 7] = [b".so", b".py", b".R", b".pm", b".rb", b".js", b".jar"];
const TEMPORARY_FOLDERS: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
/// Every Java process looks at the files of all others there.
const JAVA_COUNTERS: &[u8] = b"/tmp/hsperfdata_";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Area {
    Task,
    Project,
    /// Only the programs that a task executes there are compared.
    System,
    Machine,
}

pub struct Places {
    pub task_folder: Option<Vec<u8>>,
    pub home: Option<Vec<u8>>,
    /// The first folder that has a path decides its area. `None` leaves the path out.
    areas: Vec<(Vec<u8>, Option<Area>)>,
    pub temporary_folders: Vec<Vec<u8>>,
    /// The folders of the task's `PATH`, apart from the worker's own.
    pub search_folders: Vec<PathBuf>,
}

impl Places {
    /// `find_folder` returns the path of an existing folder without links.
    pub fn new(
        settings: &TraceSettings,
        task: &TaskDescription,
        mut find_folder: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    ) -> Places {
        let own_temporary_folder =
            task.temporary_folders.iter().find_map(|folder| find_folder(folder.as_bytes()));
        let mut real = |path: &Path| {
            let path = path.as_os_str().as_bytes();
            find_folder(path).unwrap_or_else(|| path.to_vec())
        };
        let home = task.home.as_ref().map(|folder| real(Path::new(folder)));
        let mut task_folders =
            Vec::from_iter(settings.task_folders.iter().map(|it| real(it))).into_iter();
        let task_folder = task_folders.next();

        // The worker's folder has the task's, and may itself be in the project.
        let mut areas = Vec::from_iter(settings.worker_folder.iter().map(|it| (real(it), None)));
        areas.extend(task_folders.map(|folder| (folder, Some(Area::Task))));
        areas.extend(settings.project_folders.iter().map(|it| (real(it), Some(Area::Project))));
        // The home of a service's account may be below `/var/lib`.
        let is_own_folder = |home: &Vec<u8>| home.iter().filter(|byte| **byte == b'/').count() > 2;
        areas.extend(home.clone().filter(is_own_folder).map(|it| (it, Some(Area::Machine))));
        let named = settings
            .named_paths
            .iter()
            .filter_map(|it| Some(as_path(&real(it.parent()?)).join(it.file_name()?)));
        areas.extend(named.map(|path| (path.into_os_string().into_vec(), Some(Area::Machine))));
        areas.extend(SYSTEM_AREAS.map(|(folder, area)| (folder.into(), area)));

        // The default `PATH` ends with the task's folder. Its inputs are no commands, and their
        // paths would give each task a list of its own.
        let mut search_folders = lote_reads::disk::search_folders(&task.search_path);
        if let Some(worker_folder) = &settings.worker_folder {
            search_folders.retain(|folder| !folder.starts_with(worker_folder));
        }

        let temporary_folders = TEMPORARY_FOLDERS.map(Vec::from).into_iter();
        Places {
            task_folder,
            home,
            areas,
            temporary_folders: temporary_folders.chain(own_temporary_folder).collect(),
            search_folders,
        }
    }

    /// Returns the area of a path without links, and the path under which a list has it.
    pub fn classify<'p>(&self, path: &'p [u8]) -> Option<(Area, &'p [u8])> {
        let is_bytecode = path.split(|byte| *byte == b'/').any(|name| name == b"__pycache__");
        if is_bytecode || path.starts_with(JAVA_COUNTERS) {
            return None;
        }
        if let Some(relative) = self.task_folder.as_ref().and_then(|folder| below(path, folder)) {
            return Some((Area::Task, relative));
        }

        let mut areas = self.areas.iter();
        match areas.find_map(|(folder, area)| Some((*area, below(path, folder)?))) {
            Some((Some(Area::Task), relative)) => Some((Area::Task, relative)),
            Some((area, _)) => Some((area?, path)),
            None => Some((Area::Machine, path)),
        }
    }

    /// Returns a path next to the task's folder or its parent, as one that begins with `..`. The
    /// task may have meant what is next to the user's folder.
    pub fn near_task(&self, path: &[u8]) -> Option<Vec<u8>> {
        let task_folder = self.task_folder.as_ref()?;
        if below(path, task_folder).is_some() {
            return None;
        }

        let (parent, _) = split(task_folder);
        let (grandparent, _) = split(parent);
        let levels = [(parent, "../"), (grandparent, "../../")];
        levels.iter().find_map(|(top, start)| Some([start.as_bytes(), below(path, top)?].concat()))
    }

    /// Returns the name that a task looks up, if the path is in a folder of its `PATH`.
    pub fn command_name<'p>(&self, path: &'p [u8]) -> Option<&'p [u8]> {
        let (folder, name) = split(path);
        self.search_folders.iter().any(|it| it == as_path(folder)).then_some(name)
    }

    pub fn is_temporary(&self, path: &[u8]) -> bool {
        self.temporary_folders.iter().any(|folder| below(path, folder).is_some())
    }
}

/// Whether a path is in one of the folders in which only programs count.
pub fn is_in_system_folder(path: &Path) -> bool {
    let area = SYSTEM_AREAS.iter().find(|(top, _)| path.starts_with(top));
    area.is_some_and(|(_, area)| *area == Some(Area::System))
}

/// Whether a file of the system may name variables.
pub fn is_code(path: &[u8]) -> bool {
    let (folder, name) = split(path);
    ending(name).is_some_and(|ending| CODE_ENDINGS.contains(&ending))
        || name.windows(4).any(|part| part == b".so.")
        || folder.ends_with(b"/bin")
        || folder.ends_with(b"/etc/R")
}

pub fn below<'p>(path: &'p [u8], folder: &[u8]) -> Option<&'p [u8]> {
    let rest = path.strip_prefix(folder)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix(b"/") }
}
