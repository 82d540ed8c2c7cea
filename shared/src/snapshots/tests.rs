mod folders;
mod histories;
mod rounds;
mod synced_histories;

use super::archive;
use super::index::{EntryContent, TreeEntry, TreeIndex, split};
use super::write_back::{LedgerCache, WriteBack};
use lote_types::model::{JobId, TaskId, Timestamp};
use lote_types::protocol::codec;
use lote_types::protocol::snapshot_results::DeliveryTarget;
use lote_types::stored_formats::delivery::unknown_origin;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Cursor;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    Folder,
    File(String),
    Link(String),
}

type Folder = BTreeMap<String, Node>;
/// A path, and a number that selects how to change it.
type Edit = (String, u8);

impl Node {
    fn content(&self) -> EntryContent {
        match self {
            Node::Folder => EntryContent::Folder,
            Node::File(text) => EntryContent::of_file(text.as_bytes()).unwrap(),
            Node::Link(target) => EntryContent::Link { target: target.clone().into() },
        }
    }
}

/// Applies the edits. Each edit writes unique content, and symlinks point outside the folder.
fn edited(mut folder: Folder, edits: &[Edit], author: &str, outside: &Path) -> Folder {
    for (number, (path, how)) in edits.iter().enumerate() {
        folder.retain(|known, _| !Path::new(known).starts_with(path));
        let node = match how {
            0 => continue,
            1 => Node::Folder,
            2 => Node::Link(outside.display().to_string()),
            3 => Node::Link(format!("{}/a", outside.display())),
            _ => Node::File(format!("{author} {number}.")),
        };
        folder.extend(path.match_indices('/').map(|(at, _)| (path[..at].to_owned(), Node::Folder)));
        folder.insert(path.clone(), node);
    }
    folder
}

fn write(root: &Path, folder: &Folder) {
    fs::create_dir(root).unwrap();
    for (path, node) in folder {
        match node {
            Node::Folder => fs::create_dir(root.join(path)),
            Node::File(text) => fs::write(root.join(path), text),
            Node::Link(target) => symlink(target, root.join(path)),
        }
        .unwrap();
    }
}

fn read(root: &Path) -> Folder {
    let mut folder = Folder::new();
    for entry in fs::read_dir(root).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let path = entry.path();
        let node = match fs::read_link(&path) {
            Ok(target) => Node::Link(target.display().to_string()),
            Err(_) if path.is_file() => Node::File(fs::read_to_string(path).unwrap()),
            Err(_) => {
                folder.extend(
                    read(&path).into_iter().map(|(below, node)| (format!("{name}/{below}"), node)),
                );
                Node::Folder
            }
        };
        folder.insert(name, node);
    }
    folder
}

fn deliver(root: &Path, (base, after): (&Folder, &Folder), log_from: Option<u64>) {
    let mut index = TreeIndex::default();
    let mut bytes = Vec::new();
    for path in base.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let old = base.get(path);
        let new = after.get(path);
        if old != new || new == Some(&Node::Folder) {
            let (content, base) = (new.map(Node::content), old.map(Node::content));
            let text = if let Some(Node::File(text)) = new { Some(text) } else { None };
            bytes.extend(text.into_iter().flat_map(|text| text.bytes()));
            index.entries.push(TreeEntry {
                path: path.clone().into(),
                content,
                base,
                mode: 0o755,
                modified_ns: 1,
                log_from: text.and(log_from),
            });
        }
    }
    bytes.extend(archive::encode_trailer(&index).unwrap().0);

    let target = DeliveryTarget {
        job: JobId::new("j").unwrap(),
        identity: None,
        home: None,
        now: Timestamp(0),
    };
    let mut ledger = LedgerCache::default();
    let mut folder = WriteBack::open(root, &target, None, &mut ledger).unwrap();
    folder.write(Cursor::new(bytes), &unknown_origin(TaskId::of_number(1))).unwrap();
}

fn edits(names: &'static [&'static str]) -> impl Strategy<Value = Vec<Edit>> {
    let path =
        prop::collection::vec(prop::sample::select(names), 1..4).prop_map(|names| names.join("/"));
    prop::collection::vec((path, 0..9_u8), 0..7)
}

const NAMES: &[&str] = &["a", "a.b", "c"];

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(58),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_version_is_lost_and_nothing_outside_changes(
        first in edits(NAMES),
        of_user in edits(&["a", "a.b", "c", ".git"]),
        tasks in prop::collection::vec(
            (edits(&["a", "a", "a.b", "c", ".git", "lote-conflicts"]), any::<bool>(), 1..3),
            1..4,
        ),
    ) {
        let place = tempfile::tempdir().unwrap();
        let (root, outside) = (place.path().join("folder"), place.path().join("outside"));
        // Use an empty file: it is a prefix of every log, so an append through a link would change
        // it.
        let others = Folder::from([("a".to_owned(), Node::File(String::new()))]);
        write(&outside, &others);
        let base = edited(Folder::new(), &first, "first", &outside);
        let user = edited(base.clone(), &of_user, "user", &outside);
        write(&root, &user);
        let mut results = Vec::new();
        for (number, (edits, is_log, times)) in tasks.iter().enumerate() {
            let after = edited(base.clone(), edits, &format!("task {number}"), &outside);
            (0..*times).for_each(|_| deliver(&root, (&base, &after), is_log.then_some(0)));
            results.push(after);
        }
        let now = read(&root);
        for (path, node) in user.iter().filter(|(_, node)| **node != Node::Folder) {
            let is_superseded = base.get(path) == Some(node)
                && results.iter().any(|after| after.get(path) != Some(node));
            prop_assert!(is_superseded || now.get(path) == Some(node), "the user's {path}");
        }
        for (path, node) in results
            .iter()
            .flatten()
            .filter(|(path, node)| **node != Node::Folder && base.get(*path) != Some(node))
        {
            prop_assert!(
                now.iter().any(|(at, found)| found == node && Path::new(at).ends_with(path)),
                "a task's {path}"
            );
        }
        prop_assert!(!now.keys().any(|path| split(path.as_bytes()).1.starts_with(b".lote-")));
        prop_assert_eq!(read(&outside), others);
        prop_assert_eq!(fs::read_dir(place.path()).unwrap().count(), 2);
    }

    #[test]
    fn an_untouched_folder_becomes_the_tasks(first in edits(NAMES), of_task in edits(NAMES)) {
        let place = tempfile::tempdir().unwrap();
        let root = place.path().join("folder");
        let base = edited(Folder::new(), &first, "first", place.path());
        let after = edited(base.clone(), &of_task, "task", place.path());
        write(&root, &base);
        deliver(&root, (&base, &after), None);
        prop_assert_eq!(read(&root), after);
    }
}

#[test]
fn a_log_grows_in_place_and_takes_no_line_twice() {
    let root = tempfile::tempdir().unwrap();
    let piece = |text: &str, from| {
        deliver(
            root.path(),
            (&Folder::new(), &[("log".to_owned(), Node::File(text.to_owned()))].into()),
            Some(from),
        );
        let log = root.path().join("log");
        (fs::read_to_string(&log).unwrap(), log.metadata().unwrap().ino())
    };
    let (_, inode) = piece("ab", 0);
    for (text, from, expected) in [
        ("bcd", 1, "abcd"),
        ("bcd", 1, "abcd"),
        ("xy", 3, "abcd"),
        ("z", 9, "abcd"),
        ("abcde", 0, "abcde"),
    ] {
        assert_eq!(piece(text, from), (expected.to_owned(), inode));
    }
}

#[test]
fn an_index_names_nothing_outside_its_folder() {
    let decode = |paths: &[&str]| {
        let content = Some(EntryContent::Link { target: b"/".to_vec() });
        let entries = paths.iter().map(|path| TreeEntry {
            path: (*path).into(),
            content: content.clone(),
            ..TreeEntry::default()
        });
        TreeIndex::decode(
            &codec::encode(1, &TreeIndex { entries: entries.collect(), ..TreeIndex::default() })
                .unwrap(),
        )
    };
    assert!(decode(&["..a", "a\n"]).is_ok());
    for wrong in [
        &[".."][..],
        &["."],
        &[""],
        &["/a"],
        &["a/"],
        &["a\0"],
        &["a", "a"],
        &["b", "a"],
        &["a", "a/b"],
    ] {
        assert!(decode(wrong).is_err(), "{wrong:?}");
    }
}
