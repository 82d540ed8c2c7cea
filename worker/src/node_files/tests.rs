//! Tests file operations on a tree with escaping symlinks: nothing outside the root may be listed,
//! read or deleted.

mod packed;

use super::*;
use lote_types::protocol::files::NodeFileEntry;
use rustix::fs::Mode;
use std::os::unix::fs::{FileExt, symlink};

struct Tree {
    base: tempfile::TempDir,
    listings: Listings,
    packs: Packs,
}

impl Tree {
    fn new() -> Tree {
        let base = tempfile::tempdir().unwrap();
        let root = base.path().join("root");
        for (path, content) in [
            ("a/b/c.txt", "0123456789"),
            ("a/b.txt", "x"),
            ("a.txt", "y"),
            ("z/empty", ""),
            ("../secret/file", "s3cret"),
        ] {
            std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            std::fs::write(root.join(path), content).unwrap();
        }
        let tree = Tree { base, listings: Listings::default(), packs: Packs::new(root.clone()) };
        symlink("../secret/file", root.join("z/out")).unwrap();
        symlink("../../secret", root.join("z/outdir")).unwrap();
        symlink(tree.secret().parent().unwrap(), root.join("z/absolute")).unwrap();
        symlink("../a/b.txt", root.join("z/in")).unwrap();
        symlink("loop", root.join("z/loop")).unwrap();
        symlink("..", root.join("a/b/up")).unwrap();
        tree
    }

    fn root(&self) -> PathBuf {
        self.base.path().join("root")
    }

    fn secret(&self) -> PathBuf {
        self.base.path().join("secret/file")
    }

    fn run(&self, operation: NodeFileOperation) -> Result<NodeFileResponse, Error> {
        execute(&self.packs, NodeKey(1), operation, &self.listings).map(|(response, _)| response)
    }

    fn read(&self, path: &str, start: u64, end: Option<u64>) -> Result<String, Error> {
        let (response, file) = execute(
            &self.packs,
            NodeKey(1),
            NodeFileOperation::Read { path: path.into(), start, end },
            &self.listings,
        )?;
        let NodeFileResponse::Content { start, length, .. } = response else {
            panic!("{response:?}")
        };
        let mut bytes = vec![0; length as usize];
        file.unwrap().read_exact_at(&mut bytes, start).unwrap();
        Ok(String::from_utf8(bytes).unwrap())
    }

    fn list(
        &self,
        path: &str,
        prefix: &str,
        recursive: bool,
        after: Option<&str>,
        max: u32,
    ) -> (Vec<String>, bool) {
        let operation = NodeFileOperation::List {
            path: path.into(),
            prefix: prefix.into(),
            recursive,
            after: after.map(str::to_owned),
            max,
        };
        match self.run(operation) {
            Ok(NodeFileResponse::Entries { entries, more }) => {
                let mark = |e: NodeFileEntry| {
                    if e.properties.directory { format!("{}/", e.name) } else { e.name }
                };
                (entries.into_iter().map(mark).collect(), more)
            }
            other => panic!("{other:?}"),
        }
    }

    fn delete(&self, path: &str, recursive: bool) -> Result<NodeFileResponse, Error> {
        self.run(NodeFileOperation::Delete { path: path.into(), recursive })
    }
}

#[test]
fn ranges_are_clamped_and_checked() {
    let tree = Tree::new();
    for (start, end, expected) in [
        (0, None, Ok("0123456789")),
        (3, None, Ok("3456789")),
        (3, Some(5), Ok("34")),
        (0, Some(999), Ok("0123456789")),
        (9, Some(10), Ok("9")),
        (10, None, Err(Error::InvalidRange { length: 10 })),
        (5, Some(4), Err(Error::InvalidRange { length: 10 })),
        (u64::MAX, None, Err(Error::InvalidRange { length: 10 })),
    ] {
        assert_eq!(
            tree.read("a/b/c.txt", start, end),
            expected.map(str::to_owned),
            "{start}-{end:?}"
        );
    }
    assert_eq!(tree.read("z/empty", 0, None), Ok(String::new()));
    assert_eq!(tree.read("z/empty", 1, None), Err(Error::InvalidRange { length: 0 }));
    assert_eq!(tree.read("a", 0, None), Err(Error::NotFound));
    assert_eq!(tree.read("z/in", 0, None), Ok("x".into()), "a link that stays inside");
}

#[test]
fn nothing_outside_is_reached() {
    let tree = Tree::new();
    for path in [
        "../secret/file",
        "/etc/passwd",
        "a/../../secret/file",
        "z/out",
        "z/outdir/file",
        "z/absolute/file",
        "z/loop",
    ] {
        // `z/out` points to `root/secret/file`, which is inside the root but does not exist.
        // `z/outdir` points outside the root.
        let expected = if path == "z/out" { Error::NotFound } else { Error::OutsideRoot };
        assert_eq!(tree.read(path, 0, None), Err(expected.clone()), "{path}");
        assert_eq!(
            tree.run(NodeFileOperation::Stat { path: path.into() }),
            Err(expected),
            "{path}"
        );
    }
    for path in ["z/outdir/file", "../secret/file", "z/absolute/file", "", ".", "a/.."] {
        assert_eq!(tree.delete(path, true), Err(Error::OutsideRoot), "{path}");
    }
    // Deleting a symlink leaves its target alone.
    assert_eq!(tree.delete("z/outdir", true), Ok(NodeFileResponse::Deleted));
    assert!(tree.secret().exists());
    let listing = |path: &str| {
        tree.run(NodeFileOperation::List {
            path: path.into(),
            prefix: String::new(),
            recursive: true,
            after: None,
            max: 9,
        })
    };
    assert_eq!(listing("z/absolute"), Err(Error::OutsideRoot));
    assert_eq!(listing("none"), Err(Error::NotFound));
    assert_eq!(listing("a.txt"), Err(Error::NotFound));
    assert_eq!(tree.read("a\0b", 0, None), Err(Error::NotFound));
    assert_eq!(tree.read(&"x/".repeat(5000), 0, None), Err(Error::NotFound));
}

#[test]
fn lists_are_sorted_paged_and_bounded() {
    let tree = Tree::new();
    let all = ["a/", "a.txt", "a/b/", "a/b.txt", "a/b/c.txt", "a/b/up/", "z/", "z/empty", "z/in"];
    assert_eq!(tree.list("", "", true, None, 1000), (all.map(str::to_owned).to_vec(), false));
    assert_eq!(
        tree.list("", "", false, None, 1000),
        (vec!["a/".into(), "a.txt".into(), "z/".into()], false)
    );
    // Paging gives the same result for every page size.
    for page in 1..=all.len() as u32 {
        let mut found = Vec::new();
        let mut after = None::<String>;
        loop {
            let (names, more) = tree.list("", "", true, after.as_deref(), page);
            assert!(names.len() as u32 <= page);
            after = names.last().map(|name| name.trim_end_matches('/').to_owned());
            found.extend(names);
            if !more {
                break;
            }
        }
        assert_eq!(found, all, "pages of {page}");
    }
    assert_eq!(tree.list("a", "b", true, None, 9).0, ["b/", "b.txt", "b/c.txt", "b/up/"]);
    assert_eq!(tree.list("", "a/b/c", true, None, 9).0, ["a/b/c.txt"]);
    assert_eq!(tree.list("a/b/", "", false, None, 9).0, ["c.txt", "up/"]);
}

#[test]
fn directories_are_deleted_as_asked() {
    let tree = Tree::new();
    assert_eq!(tree.delete("a", false), Err(Error::NotEmpty));
    assert_eq!(tree.delete("a/b.txt", false), Ok(NodeFileResponse::Deleted));
    assert_eq!(tree.delete("a/", true), Ok(NodeFileResponse::Deleted));
    assert_eq!(tree.delete("a", true), Err(Error::NotFound));
    assert!(tree.root().join("a.txt").exists());

    let shared = tree.root().join("shared");
    std::fs::create_dir_all(shared.join("deep/er")).unwrap();
    symlink(tree.secret(), shared.join("link")).unwrap();
    assert_eq!(tree.delete("shared", false), Err(Error::NotEmpty));
    assert_eq!(tree.delete("shared", true), Ok(NodeFileResponse::Deleted));
    assert_eq!(
        std::fs::read_dir(&shared).unwrap().count(),
        0,
        "the node needs the directory itself"
    );
    assert!(tree.secret().exists());
}

#[test]
fn links_of_a_task_lead_to_no_other_task() {
    let tree = Tree::new();
    for task in ["j/job-1/mine/wd", "j/job-1/other"] {
        std::fs::create_dir_all(tree.root().join("workitems").join(task)).unwrap();
        std::fs::write(tree.root().join("workitems").join(task).join("file"), "x").unwrap();
    }
    let own = tree.root().join("workitems/j/job-1/mine");
    symlink("../other", own.join("out")).unwrap();
    symlink("wd/file", own.join("in")).unwrap();
    assert_eq!(tree.read("workitems/j/job-1/mine/in", 0, None), Ok("x".into()));
    assert_eq!(tree.read("workitems/j/job-1/mine/out/file", 0, None), Err(Error::OutsideRoot));
    assert_eq!(tree.delete("workitems/j/job-1/mine/out/file", true), Err(Error::OutsideRoot));
    assert_eq!(tree.list("workitems/j/job-1/mine", "", false, None, 9).0, ["in", "wd/"]);
}

#[test]
fn a_pipe_blocks_no_one() {
    let tree = Tree::new();
    rustix::fs::mknodat(rustix::fs::CWD, tree.root().join("pipe"), FileType::Fifo, Mode::RWXU, 0)
        .unwrap();
    assert_eq!(tree.read("pipe", 0, None), Err(Error::NotFound));
}

#[test]
fn names_that_are_no_text_are_listed_and_read() {
    let tree = Tree::new();
    let bytes = <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes;
    let directory = tree.root().join(bytes(b"gr\xf6\xdfe"));
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join(bytes(b"\xe9.csv")), "42").unwrap();
    let (names, _) = tree.list("", "gr", true, None, 9);
    assert_eq!(names, ["gr%F6%DFe/", "gr%F6%DFe/%E9.csv"]);
    assert_eq!(tree.read(&names[1], 0, None), Ok("42".into()));
    assert_eq!(tree.delete(&names[1], false), Ok(NodeFileResponse::Deleted));
    assert_eq!(tree.delete("gr%F6%DFe", false), Ok(NodeFileResponse::Deleted));
}

#[test]
fn a_large_directory_is_read_once() {
    let tree = Tree::new();
    let directory = tree.root().join("many");
    std::fs::create_dir(&directory).unwrap();
    for number in 0..2_500 {
        std::fs::write(directory.join(format!("{number:04}")), "").unwrap();
    }
    let (first, more) = tree.list("many", "", false, None, 1_000);
    assert!(more && first.len() == 1_000);
    // A file created between two pages is not listed, because the second page uses the cached
    // names.
    std::fs::write(directory.join("2499a"), "").unwrap();
    std::fs::remove_file(directory.join("1500")).unwrap();
    let (second, more) = tree.list("many", "", false, first.last().map(String::as_str), 1_000);
    assert!(more && second.len() == 1_000 && !second.contains(&"1500".to_owned()));
    let (third, more) = tree.list("many", "", false, second.last().map(String::as_str), 1_000);
    assert_eq!((third.len(), more, third.last().unwrap().as_str()), (499, false, "2499"));
    assert_eq!(
        tree.list("many", "24", false, Some("2499"), 9).0,
        ["2499a"],
        "who begins again sees all"
    );
}

#[test]
fn the_trace_of_a_task_is_not_served() {
    let tree = Tree::new();
    let task = "workitems/j/job-1/t";
    let directory = tree.root().join(task);
    std::fs::create_dir_all(&directory).unwrap();
    for name in [TRACE_FILE, "stdout.txt"] {
        std::fs::write(directory.join(name), "text").unwrap();
    }

    let read = |name: &str| tree.read(&format!("{task}/{name}"), 0, None);
    assert_eq!(read("stdout.txt").unwrap(), "text");
    for name in [TRACE_FILE, &format!("./{TRACE_FILE}")] {
        assert!(matches!(read(name), Err(Error::NotFound)), "{name}");
    }
    assert!(open_below(&directory, &directory.join(TRACE_FILE)).is_ok());
}
