use super::*;
use crate::TraceSettings;
use std::fs;
use std::os::unix::fs::symlink;

struct Task {
    root: String,
    recorder: Recorder,
    _folder: tempfile::TempDir,
}

impl Task {
    fn new() -> Task {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        for name in ["worker/wd/input", "worker/app", "v1/a", "v1/b"] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), name).unwrap();
        }
        symlink("v1", root.join("latest")).unwrap();

        let settings = TraceSettings {
            task_folders: vec![root.join("worker/wd")],
            worker_folder: Some(root.join("worker")),
            ..TraceSettings::default()
        };
        let recorder = Recorder::new(Places::new(&settings));
        Task { root: format!("{}/", root.display()), recorder, _folder: folder }
    }

    fn path(&self, name: &str) -> Vec<u8> {
        format!("{}{name}", self.root).into_bytes()
    }

    fn read(&mut self, name: &str) {
        self.recorder.read(1, &self.path(name), Access::Look);
    }

    fn write(&mut self, name: &str) {
        self.recorder.write(1, &self.path(name), Access::Link);
    }

    fn entries(&self) -> String {
        let Trace::Observed { entries, .. } = self.recorder.trace() else { panic!("no entries") };
        let describe = |Entry { path, fact, .. }: &Entry| {
            let path = String::from_utf8_lossy(path).replace(&self.root, "~/");
            format!("{path}:{}", format!("{fact:?}").split('(').next().unwrap())
        };
        Vec::from_iter(entries.iter().map(describe)).join(" ")
    }
}

#[test]
fn paths_are_recorded_without_links_and_with_the_links_on_their_way() {
    let mut task = Task::new();
    for name in ["latest/./a", "v1/../v1/a", "new/deep/x", "worker/app", "worker/wd/input"] {
        task.read(name);
    }
    assert_eq!(task.entries(), "~/latest:Link ~/new/deep/x:Missing ~/v1/a:File input:Present");
}

#[test]
fn a_file_that_the_task_makes_is_none_that_it_reads() {
    let mut task = Task::new();
    for name in ["worker/wd/out", "v1/a"] {
        task.read(name);
        task.write(name);
    }
    assert_eq!(task.entries(), "~/v1/a:Written");
}

#[test]
fn a_folder_that_cannot_be_removed_or_moved_hides_nothing() {
    let mut task = Task::new();
    task.write("v1");
    task.recorder.move_away(1, &task.path("v1"));
    task.read("v1/a");
    assert_eq!(task.entries(), "~/v1/a:File");
}

#[test]
fn too_many_files_are_recorded_by_their_folders() {
    let mut task = Task::new();
    task.recorder.paths_max = 1;
    task.read("v1/a");
    task.read("v1/b");
    assert_eq!(task.entries(), "~/v1/a:File ~/v1:Summary");
}
