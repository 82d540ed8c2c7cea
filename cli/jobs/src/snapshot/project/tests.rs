use super::*;
use crate::snapshot::scan::{FolderScan, ScanPurpose};
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path};
use serde_json::json;
use std::fs;

fn folder_with(names: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for path in names.split_whitespace().map(|name| folder.path().join(name)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    folder
}

#[test]
fn by_products_are_left_out_except_in_environments() {
    let project = folder_with(
        "a.py .env .a.py.swp a.py~ run.log kept.log nohup.out rows.csv lib/__pycache__/a.pyc \
         .cache/x .config/x .venv/pyvenv.cfg .venv/.libs/x .venv/__pycache__/a.pyc \
         .pixi/envs/default/conda-meta/history .pixi/envs/test/conda-meta/history",
    );
    let root = project.path();
    fs::write(root.join(".loteignore"), "!kept.log\n!.config\ntest/").unwrap();

    let rules =
        ProjectRules { lists: vec![root.join("rows.csv")], current_folder: root.to_owned() };
    let scan = |folder: &Path| {
        FolderScan::with_rules(folder, ScanPurpose::Snapshot, Vec::new(), Some(&rules)).unwrap()
    };
    let sent = |folder: &Path| {
        let files = scan(folder).files.into_iter().filter(|(_, metadata)| metadata.is_file());
        Vec::from_iter(files.map(|(name, _)| display_path(as_path(&name)))).join(" ")
    };

    assert_eq!(sent(root), ".config/x .env a.py kept.log");
    assert_eq!(sent(&root.join(".venv")), ".libs/x __pycache__/a.pyc pyvenv.cfg");
    let environments = [".pixi/envs/default", ".venv"].map(|name| root.join(name));
    assert_eq!(BTreeSet::from_iter(scan(root).environments), environments.into());
}

#[test]
fn copies_of_stored_files_get_a_line_for_the_ignore_file() {
    let project = folder_with("fit.py config.json photos/2025/a.jpg out[1]/7.json genome/ref.fa");
    let listing = SnapshotListing::without_environments(project.path()).unwrap();
    let submission = json!({
        "stored": { "inputs": ["photos/2025/a.jpg", "genome/"], "patterns": ["{}.json", "*"] },
        "tasks": { "numbers": { "ranges": [], "width": 0 } },
    });

    let warnings = notes::warnings(&listing, &serde_json::from_value(submission).unwrap()).concat();
    assert!(warnings.ends_with(r": `/genome`, `/out\[1\]`, `/photos`"), "{warnings}");
}

#[test]
fn results_are_recognised_behind_folders_and_wildcards() {
    for pattern in ["out/{}/", "./out/{}/*.txt", "*/", "out"] {
        let submission = json!({
            "stored": { "patterns": [pattern] },
            "tasks": { "numbers": { "ranges": [], "width": 0 } },
        });
        let names = stored_names::StoredNames::of(&serde_json::from_value(submission).unwrap());
        assert_eq!(names.find_copies("out/1/a.txt"), Some("out"), "{pattern}");
        assert_eq!(names.find_copies("Makefile"), None, "{pattern}");
    }
}

#[test]
fn only_paths_contents_and_executable_bits_are_compared() {
    let file = |path: &str, text: &str| TreeEntry {
        path: path.into(),
        content: Some(EntryContent::of_file(text.as_bytes()).unwrap()),
        mode: 0o644,
        ..TreeEntry::default()
    };
    let files = |entries| ComparedFiles {
        trees: vec![("/p".into(), TreeIndex { entries, ..TreeIndex::default() })],
    };
    let code = || file("a", "one");
    let link = Some(EntryContent::Link { target: "one".into() });
    let folder = TreeEntry { content: Some(EntryContent::Folder), ..file("empty", "") };
    let earlier = files(vec![code()]);

    for (entries, expected) in [
        (vec![TreeEntry { mode: 0o600, modified_ns: 5, ..code() }, folder], ""),
        (vec![code(), file("lib/__pycache__/a.pyc", "")], ""),
        (vec![file("a", "two")], ": /p/a"),
        (vec![TreeEntry { mode: 0o744, ..code() }], ": /p/a"),
        (vec![TreeEntry { content: link, ..code() }], ": /p/a"),
        (vec![file("b", "one")], ": /p/a (removed), /p/b (new)"),
        (vec![code(), file("out/1/x", "")], "in /p/.loteignore, as in `/out`"),
    ] {
        let today = files(entries);
        let note = today.describe_changes(&earlier).unwrap_or_default();
        assert!(note.ends_with(expected) && note.is_empty() == expected.is_empty(), "{note}");
        assert_eq!(today.digest() == earlier.digest(), expected.is_empty(), "{note}");
    }
}
