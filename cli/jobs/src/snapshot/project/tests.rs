use super::*;
use crate::snapshot::scan::{FolderScan, ScanPurpose};
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex, as_path};
use lote_types::model::EnvironmentSetting;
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
fn copies_of_stored_files_get_lines_that_spare_code_and_folders() {
    let stored = ["a.count", "b.count", "2025/a.jpg", "7.json"].map(str::to_owned).into();
    for (files, expected) in [
        ("fit.py src/data/load.py config.json a.jpg xa.count", ""),
        ("a.count", "/a.count"),
        ("out/a.count out/b.count out/.gitkeep", "/out/*"),
        ("out/a.count out/plot.py", "/out/a.count"),
        ("out/a.count out/logs/x", "/out/a.count"),
        ("runs/1/a.count runs/2/a.count", "/runs/*/*"),
        ("src/fit.py src/lib/x.py src/deep/photos/2025/a.jpg", "/src/deep/*/*/*"),
        ("out[1]/7.json", r"/out\[1\]/*"),
    ] {
        let project = folder_with(files);
        let scan = || FolderScan::new(project.path(), ScanPurpose::Snapshot).unwrap();
        let before = scan();
        let copies = stored_copies::find_copies(&before, &stored);
        let lines = Vec::from_iter(stored_copies::ignore_lines(&before, &copies));
        assert_eq!(lines.join(" "), expected, "{files}");

        fs::write(project.path().join(".loteignore"), lines.join("\n")).unwrap();
        let after = scan();
        for name in before.files.keys().map(|name| std::str::from_utf8(name).unwrap()) {
            let is_left_out = copies.contains(name) || name.ends_with(".gitkeep");
            assert_eq!(after.files.contains_key(name.as_bytes()), !is_left_out, "{files}: {name}");
        }
    }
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
fn search_paths_are_passed_and_sent_or_named() {
    let base = folder_with("project/src/a.py other/b.py");
    let at = |name: &str| format!("{}/{name}", base.path().display());
    let listing = SnapshotListing::without_environments(Path::new(&at("project"))).unwrap();
    let project = ProjectListing { listing, mount: ProjectMount::BeneathScratch };

    for (value, is_passed, advice) in [
        (at("project/src"), false, "`--env PYTHONPATH`".to_owned()),
        (format!("/usr/lib::{}", at("project/src")), true, String::new()),
        (at("other"), true, format!("`--with {}`", at("other"))),
        (at("other"), false, String::new()),
        (at("missing"), true, String::new()),
    ] {
        let setting = EnvironmentSetting { name: "PYTHONPATH".to_owned(), value: value.clone() };
        let passed = Vec::from_iter(is_passed.then_some(setting));
        let own_value = |name: &str| (name == "PYTHONPATH").then(|| value.clone());

        let said = search_paths::warnings(&project, &passed, own_value).concat();
        assert!(said.ends_with(&advice) && said.is_empty() == advice.is_empty(), "{value}: {said}");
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
