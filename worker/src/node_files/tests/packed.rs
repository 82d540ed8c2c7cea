//! Tests that packed tasks are served exactly like their original directories.

use super::*;
use std::fs;

const JOB: &str = "workitems/j/job-1";
const TASKS: usize = 300;

/// Task 0 is too large to be packed, task 1 has a link, and task 2 too many files.
fn tree_with_a_job() -> Tree {
    let tree = Tree::new();
    let job = tree.root().join(JOB);
    for number in 0..TASKS {
        let task = job.join(number.to_string());
        fs::create_dir_all(task.join("wd/empty")).unwrap();
        fs::write(task.join("stdout.txt"), format!("output of {number}\n")).unwrap();
        fs::write(task.join("stderr.txt"), "").unwrap();
        fs::write(task.join("wd/größe"), number.to_string()).unwrap();
        fs::write(task.join("wd.txt"), "beside").unwrap();
    }
    fs::write(job.join("0/wd/large"), [7; 20_000]).unwrap();
    symlink("../stdout.txt", job.join("1/wd/link")).unwrap();
    (0..20).for_each(|number| fs::write(job.join(format!("2/wd/{number}")), "").unwrap());
    tree
}

impl Tree {
    fn pack(&self) {
        self.packs.begin(&["j".into()]);
        self.packs.pack("j", false).unwrap();
    }

    fn restart(&mut self) {
        self.packs = Packs::new(self.root());
    }

    fn on_disk(&self) -> Vec<String> {
        let entries = fs::read_dir(self.root().join(JOB)).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    /// Everything in the job's directory, page by page, with the content of each file.
    fn served(&self) -> Vec<(NodeFileEntry, Result<String, Error>)> {
        self.served_below(JOB)
    }

    fn served_below(&self, path: &str) -> Vec<(NodeFileEntry, Result<String, Error>)> {
        let mut found: Vec<(NodeFileEntry, _)> = Vec::new();
        loop {
            let after = found.last().map(|(entry, _)| entry.name.clone());
            let list = NodeFileOperation::List {
                path: path.into(),
                prefix: String::new(),
                recursive: true,
                after,
                max: 500,
            };
            let Ok(NodeFileResponse::Entries { entries, more }) = self.run(list) else {
                panic!("no list")
            };
            for entry in entries {
                let content = self.read(&format!("{path}/{}", entry.name), 0, None);
                found.push((entry, content));
            }
            if !more {
                return found;
            }
        }
    }
}

#[test]
fn small_tasks_are_packed_and_served_as_before() {
    let mut tree = tree_with_a_job();
    let before = tree.served();
    tree.pack();
    assert_eq!(tree.on_disk(), [".packs", "0", "1", "2"]);
    assert!(tree.served() == before);
    tree.restart();
    assert!(tree.served() == before);
    assert_eq!(tree.read(&format!("{JOB}//7/./stdout.txt"), 7, Some(9)), Ok("of".into()));
    assert_eq!(tree.list(&format!("{JOB}/7/wd/"), "", false, None, 10).0, ["empty/", "größe"]);
    assert_eq!(tree.read(&format!("{JOB}/7/../8/stdout.txt"), 0, None), Err(Error::OutsideRoot));
    assert_eq!(tree.read(&format!("{JOB}/7/missing"), 0, None), Err(Error::NotFound));
    for packs in [".packs", "./.packs/1"].map(|name| format!("{JOB}/{name}")) {
        assert_eq!(tree.run(NodeFileOperation::Stat { path: packs.clone() }), Err(Error::NotFound));
        assert_eq!(tree.delete(&packs, true), Err(Error::NotFound));
    }
}

#[test]
fn deleting_has_the_same_effect_on_packed_tasks_and_outlasts_a_restart() {
    let loose = tree_with_a_job();
    let mut packed = tree_with_a_job();
    packed.pack();
    for (path, recursive) in [
        ("5/stdout.txt", false),
        ("5/stdout.txt", false),
        ("6/wd", false),
        ("6/wd", true),
        ("7/wd/empty/", false),
        ("8", false),
        ("8", true),
        ("8/wd", true),
    ] {
        let path = format!("{JOB}/{path}");
        assert_eq!(packed.delete(&path, recursive), loose.delete(&path, recursive), "{path}");
    }
    packed.restart();
    let contents = |tree: &Tree| {
        Vec::from_iter(tree.served().into_iter().map(|(entry, text)| (entry.name, text)))
    };
    assert!(contents(&packed) == contents(&loose));
    for pack in fs::read_dir(packed.root().join(JOB).join(".packs")).unwrap() {
        let bytes = String::from_utf8_lossy(&fs::read(pack.unwrap().path()).unwrap()).into_owned();
        assert!(
            !bytes.contains("output of 5\n") && !bytes.contains("output of 8\n"),
            "deleted bytes are gone"
        );
    }
    packed.delete("workitems/j", true).unwrap();
    assert_eq!(packed.read(&format!("{JOB}/9/stdout.txt"), 0, None), Err(Error::NotFound));
}

#[test]
fn the_directories_of_a_job_go_with_its_last_packed_task() {
    let tree = tree_with_a_job();
    (0..3).for_each(|large| drop(tree.delete(&format!("{JOB}/{large}"), true)));
    tree.pack();
    (0..TASKS).for_each(|task| tree.packs.erase(&format!("{JOB}/{task}")).unwrap());
    assert_eq!(fs::read_dir(tree.root().join("workitems")).unwrap().count(), 0);
}

#[test]
fn a_later_task_of_the_same_name_replaces_a_packed_one() {
    let mut tree = tree_with_a_job();
    tree.pack();
    for number in 3..50 {
        let task = tree.root().join(JOB).join(number.to_string());
        fs::create_dir(&task).unwrap();
        fs::write(task.join("stdout.txt"), "later").unwrap();
    }
    let is_replaced = |tree: &Tree| {
        assert_eq!(tree.read(&format!("{JOB}/3/stdout.txt"), 0, None), Ok("later".into()));
        assert_eq!(tree.read(&format!("{JOB}/3/wd.txt"), 0, None), Err(Error::NotFound));
    };
    is_replaced(&tree);
    tree.delete(&format!("{JOB}/4"), true).unwrap();
    assert_eq!(tree.read(&format!("{JOB}/4/stdout.txt"), 0, None), Err(Error::NotFound));
    tree.pack();
    tree.restart();
    assert_eq!(tree.on_disk(), [".packs", "0", "1", "2"]);
    is_replaced(&tree);
}

#[test]
fn a_job_that_is_in_use_again_keeps_its_directories() {
    let tree = tree_with_a_job();
    tree.packs.begin(&["j".into()]);
    tree.packs.stop("j");
    tree.packs.pack("j", false).unwrap();
    assert_eq!(tree.on_disk().len(), TASKS);
}

#[test]
fn a_damaged_pack_gives_errors_and_never_other_bytes() {
    let mut tree = tree_with_a_job();
    tree.pack();
    let before: BTreeMap<_, _> =
        tree.served().into_iter().map(|(entry, text)| (entry.name, text)).collect();
    let pack = tree.root().join(JOB).join(".packs/2");
    let whole = fs::read(&pack).unwrap();
    for at in (0..400).step_by(37) {
        let mut bytes = whole[..whole.len() - at].to_vec();
        bytes[at] ^= 0x40;
        fs::write(&pack, bytes).unwrap();
        tree.restart();
        let served = tree.served();
        assert!(served.len() < before.len(), "the damage at {at} has no effect");
        let is_right = |(entry, text): &(NodeFileEntry, _)| {
            before.get(&entry.name).is_none_or(|before| before == text)
        };
        assert!(served.iter().all(is_right), "damage at {at}");
    }
}

/// Jobs of one task each; the first is not from Slurm's commands.
fn tree_with_small_jobs(packed: usize) -> Tree {
    let tree = Tree::new();
    for number in 0..40 {
        let task = tree.root().join(format!("workitems/s{number}/job-1/1"));
        fs::create_dir_all(task.join("wd")).unwrap();
        fs::write(task.join("stdout.txt"), format!("output of {number}")).unwrap();
    }
    for number in 0..packed {
        let job = format!("s{number}");
        tree.packs.begin(&[job.as_str().into()]);
        tree.packs.pack(&job, number > 0).unwrap();
    }
    tree.packs.pack_small_jobs().unwrap();
    tree
}

#[test]
fn small_jobs_of_slurm_share_packs_and_are_served_and_deleted_as_before() {
    let on_disk = |tree: &Tree| fs::read_dir(tree.root().join("workitems")).unwrap().count();
    let contents = |tree: &Tree| {
        Vec::from_iter(
            tree.served_below("workitems").into_iter().map(|(entry, text)| (entry.name, text)),
        )
    };
    let loose = tree_with_small_jobs(32);
    let mut packed = tree_with_small_jobs(40);
    assert_eq!((on_disk(&loose), on_disk(&packed)), (40, 2));
    assert_eq!(contents(&packed), contents(&loose));
    for (path, recursive) in [
        ("s1", false),
        ("s1", true),
        ("s1", true),
        ("s2/job-1", true),
        ("s2", true),
        ("s3/job-1/1/stdout.txt", false),
        (".packs", true),
    ] {
        let path = format!("workitems/{path}");
        // The directories of a packed job are deleted with its last task.
        let expected = loose.delete(&path, recursive);
        let expected = if path.ends_with("s2") { Err(Error::NotFound) } else { expected };
        assert_eq!(packed.delete(&path, recursive), expected, "{path}");
    }
    packed.restart();
    assert_eq!(contents(&packed), contents(&loose));
    (0..40).for_each(|number| packed.packs.erase(&format!("workitems/s{number}/job-1/1")).unwrap());
    assert_eq!(on_disk(&packed), 1);
}
