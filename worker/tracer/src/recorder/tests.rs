use super::*;
use lote_shared::snapshots::index::as_path;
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
        let search_path = format!("{0}/v1:{0}/worker/wd", root.display());
        let description = TaskDescription { search_path, ..TaskDescription::default() };
        let recorder = Recorder::new(&settings, &description, TaskRoot::default());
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

    fn create(&mut self, name: &str) {
        self.write(name);
        fs::write(as_path(&self.path(name)), "the task's own").unwrap();
    }

    fn entries(&self) -> String {
        let Trace::Observed { entries, .. } = self.recorder.trace() else { panic!("no entries") };
        let describe = |Entry { path, fact, .. }: &Entry| {
            let path = String::from_utf8_lossy(path).replace(&self.root, "~/");
            format!("{path}:{}", format!("{fact:?}").split(['(', ' ']).next().unwrap())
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
fn an_input_is_no_command_although_its_folder_is_in_the_path() {
    let mut task = Task::new();
    task.read("worker/wd/input");
    task.read("v1/a");
    assert_eq!(Vec::from_iter(task.recorder.commands.keys()), [b"a"]);
}

#[test]
fn a_file_that_the_task_makes_is_none_that_it_reads() {
    let mut task = Task::new();
    for name in ["worker/wd/out", "v1/a"] {
        task.read(name);
        task.create(name);
    }
    assert_eq!(task.entries(), "out:Created ~/v1/a:Written");
}

#[test]
fn a_file_that_the_task_reads_and_writes_is_recorded_as_it_was_left() {
    let mut task = Task::new();
    task.read("settings");
    for name in ["settings", "scratch"] {
        task.create(name);
        task.recorder.read_content(1, &task.path(name), Access::Look);
    }
    assert_eq!(task.entries(), "~/scratch:Written ~/settings:Updated");
}

#[test]
fn a_write_that_fails_hides_nothing() {
    let mut task = Task::new();
    for name in ["latest", "v1/a"] {
        task.write(name);
    }
    task.recorder.read_content(1, &task.path("latest/a"), Access::Look);

    // The file is recorded by its content while it is young, and by its stamp afterwards.
    assert_eq!(task.entries().replace("Content", "File"), "~/latest:Link ~/v1/a:File");
}

#[test]
fn what_the_task_misses_in_its_own_folder_is_recorded_while_that_lasts() {
    let mut task = Task::new();
    task.write("new");
    fs::create_dir(as_path(&task.path("new"))).unwrap();
    task.read("new/rate");
    task.recorder.list(0, &task.path("new"), false);
    assert_eq!(task.entries(), "~/new/rate:Missing ~/new:Listing ~/new:Written");

    fs::remove_dir(as_path(&task.path("new"))).unwrap();
    assert!(!task.entries().contains("Missing") && !task.entries().contains("Listing"));
}

#[test]
fn a_vain_look_above_the_tasks_folder_is_recorded() {
    let mut task = Task::new();
    for name in ["worker/wd/../local.ini", "worker/wd/../own"] {
        task.read(name);
    }
    task.create("worker/own");
    assert_eq!(task.entries(), "../local.ini:Missing");
}

#[test]
fn a_file_that_changes_between_two_looks_matches_no_file() {
    let mut task = Task::new();
    task.read("v1/a");
    let file = fs::File::options().write(true).open(as_path(&task.path("v1/a"))).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    task.read("v1/a");

    let (_, fact) = &task.recorder.facts[&task.path("v1/a")];
    assert!(matches!(fact, Fact::File(stamp) if stamp.inode == 0));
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

#[test]
fn a_subfolder_is_listed_by_name_unless_the_task_has_made_all_its_files() {
    let mut task = Task::new();
    for folder in ["in", "own"] {
        fs::create_dir(as_path(&task.path(&format!("worker/wd/{folder}")))).unwrap();
        task.create(&format!("worker/wd/{folder}/out"));
    }
    fs::write(as_path(&task.path("worker/wd/in/a")), "").unwrap();

    task.recorder.list(0, &task.path("worker/wd/in"), false);
    task.recorder.list(0, &task.path("worker/wd/own"), false);
    assert_eq!(task.entries(), "in:InputListing in:Listing own:Listing");
}

#[test]
fn a_path_that_the_task_makes_after_a_vain_look_is_recorded_unless_it_is_temporary() {
    let mut task = Task::new();
    for name in ["conf", "db-wal", "part"] {
        task.read(&format!("worker/wd/{name}"));
        task.write(&format!("worker/wd/{name}"));
    }

    let exclusive = OpenFlags(libc::O_RDWR | libc::O_CREAT | libc::O_EXCL);
    task.recorder.open(1, &task.path("worker/wd/tmp.x7"), exclusive);
    for name in ["conf", "out", "tmp.x7"] {
        task.create(&format!("worker/wd/{name}"));
    }
    assert_eq!(task.entries(), "conf:Created db-wal:Created");
}

#[test]
fn a_file_is_marked_as_opened_only_if_a_search_may_have_found_it() {
    let mut task = Task::new();
    task.recorder.read_content(1, &task.path("worker/wd/input"), Access::Look);
    assert_eq!(task.entries(), "input:Present");

    task.recorder.list(0, &task.path("worker/wd"), false);
    assert_eq!(task.entries(), "input:Present input:Opened :Listing");
}
