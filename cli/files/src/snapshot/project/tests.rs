use super::*;
use crate::snapshot::scan::{FolderScan, ScanPurpose};
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path};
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

    let rules = ProjectRules {
        lists: vec![root.join("rows.csv")],
        current_folder: root.to_owned(),
        ..ProjectRules::default()
    };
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
fn only_real_settings_count_as_secrets() {
    for (files, count) in [(".env.example .env.sample", 0), (".env", 1), ("a/.env.local", 1)] {
        let project = folder_with(files);
        let listing = SnapshotListing::without_environments(project.path()).unwrap();
        assert_eq!(notes::warnings(&listing).len(), count, "{files}");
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
