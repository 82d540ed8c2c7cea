use super::*;
use std::fs;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

/// Creates empty files with these names, and an ignore file in each of the named folders.
fn project(names: &str, ignore_files: &[(&str, &str)]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for path in names.split(' ').map(|name| root.path().join(name)) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    for (folder, lines) in ignore_files {
        fs::write(root.path().join(folder).join(IGNORE_FILE), lines).unwrap();
    }
    root
}

fn sent(root: &TempDir, purpose: ScanPurpose) -> String {
    let scan = FolderScan::new(root.path(), purpose).unwrap();
    let files = scan.files.iter().filter(|(_, found)| !found.is_dir());
    let names = files.map(|(name, _)| String::from_utf8_lossy(name));
    names.filter(|name| !name.ends_with(IGNORE_FILE)).collect::<Vec<_>>().join(" ")
}

#[test]
fn only_a_line_that_names_a_key_sends_it() {
    for (lines, expected) in [
        ("", "src/a.py"),
        ("*.dat\n!src/**", "src/a.py"),
        ("/*\n!/src\n!.*", "src/a.py"),
        ("!*.*\n!*/", "src/a.py"),
        ("!.git", ".git/HEAD src/a.py"),
        ("!.git/ \n!.*", ".git/HEAD src/a.py"),
        ("!.git\n.*", "src/a.py"),
        ("!/.aws", "src/a.py"),
        ("!./src/.aws", "src/.aws/key src/a.py"),
    ] {
        let root = project(
            ".git/HEAD .netrc .ssh/id src/.aws/key src/a.py lote-conflicts/x src/lote-conflicts/x",
            &[("", lines)],
        );
        assert_eq!(sent(&root, ScanPurpose::Snapshot), expected, "{lines:?}");
    }
}

#[test]
fn an_ignore_file_in_a_subfolder_applies_below_it() {
    let names = "a/data/x a/deep/data a/kept.log a/other.log ab/data ab/kept.log data";
    let root = project(names, &[("", "*.log"), ("a", "/data\n!kept.log")]);
    assert_eq!(sent(&root, ScanPurpose::Snapshot), "a/deep/data a/kept.log ab/data data");
}

#[test]
fn ignored_files_are_sent_only_below_a_named_path_and_keys_never() {
    let root = project(".git/HEAD __pycache__/a a data/.ssh/id data/x.log", &[("", "*.log")]);
    symlink("data/.ssh", root.path().join("keys")).unwrap();

    assert_eq!(sent(&root, ScanPurpose::Copy), "__pycache__/a a");
    assert_eq!(sent(&root, ScanPurpose::NamedPath), "a data/x.log");
}

#[test]
fn a_broken_ignore_file_stops_the_scans_that_obey_it() {
    let root = project("a", &[("", "[z-a]")]);
    for purpose in [ScanPurpose::Snapshot, ScanPurpose::Copy] {
        let error = FolderScan::new(root.path(), purpose).unwrap_err();
        assert!(error.to_string().contains(IGNORE_FILE), "{error}");
    }
    assert_eq!(sent(&root, ScanPurpose::NamedPath), "a");
}

#[test]
fn a_link_is_missed_if_its_target_stays_here() {
    let root = project(".git/annex/x sent", &[]);
    for (link, target) in
        [("annexed", ".git/annex/x"), ("inner", "sent"), ("system", "/usr"), ("dead", "none")]
    {
        symlink(target, root.path().join(link)).unwrap();
    }

    let scans =
        [FolderScan::new(&root.path().canonicalize().unwrap(), ScanPurpose::Snapshot).unwrap()];
    let links: Vec<_> = scans[0].links_out_of(&scans).map(|(link, _)| link).collect();
    assert_eq!(links, [Path::new("annexed")]);
}
