use super::*;
use crate::transfer::{ContainerListPage, Error as TransferError, FileToFetch};
use futures::future::BoxFuture;
use lote_types::model::{Attempt, AttemptRef, ResourceFile, ResourceSource, TaskKey};
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use zip::write::SimpleFileOptions;
use zip::{System, ZipWriter};

fn zipped(fill: impl FnOnce(&mut ZipWriter<io::Cursor<Vec<u8>>>)) -> Vec<u8> {
    let mut writer = ZipWriter::new(io::Cursor::new(Vec::new()));
    fill(&mut writer);
    writer.finish().unwrap().into_inner()
}

fn file(
    writer: &mut ZipWriter<io::Cursor<Vec<u8>>>,
    name: &str,
    mode: Option<u32>,
    content: &[u8],
) {
    let options = SimpleFileOptions::default();
    let options = mode.map_or(options, |mode| options.unix_permissions(mode));
    writer.start_file(name, options).unwrap();
    writer.write_all(content).unwrap();
}

/// Returns the same bytes for every URL, and counts the fetches.
struct Fixed(Vec<u8>, AtomicUsize);

impl DownloadSource for Fixed {
    fn fetch<'a>(
        &'a self,
        _: &'a FileToFetch,
        target: &'a Path,
        _: u32,
    ) -> BoxFuture<'a, Result<u64, TransferError>> {
        Box::pin(async move {
            self.1.fetch_add(1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(20)).await;
            std::fs::write(target, &self.0).unwrap();
            Ok(self.0.len() as u64)
        })
    }

    fn list<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: Option<&'a str>,
    ) -> BoxFuture<'a, Result<ContainerListPage, TransferError>> {
        Box::pin(async { Err(TransferError::NotFound) })
    }

    fn blob_url(&self, _: &str, _: &str) -> Result<String, TransferError> {
        Err(TransferError::NotFound)
    }
}

const RETRIES: Retries =
    Retries { count: 0, first_delay: Duration::from_millis(1), patience: Duration::ZERO };

async fn deployed(zip: Vec<u8>) -> (tempfile::TempDir, Result<(), FailureInfo>) {
    let root = tempfile::tempdir().unwrap();
    let source = Fixed(zip, AtomicUsize::new(0));
    let names = (ApplicationId::new("Blender").unwrap(), PackageVersion::new("2.7").unwrap());
    let result = install(&source, root.path(), (&names.0, &names.1), "u", RETRIES).await;
    (root, result)
}

#[tokio::test]
async fn a_package_is_laid_down_with_its_modes_and_links() {
    let zip = zipped(|writer| {
        file(writer, "bin/run", Some(0o750), b"#!/bin/sh");
        file(writer, "data/", None, b"");
        file(writer, "data/a.txt", Some(0o640), b"a");
        writer
            .start_file("made-on-windows", SimpleFileOptions::default().system(System::Dos))
            .unwrap();
        writer.add_symlink("bin/again", "../data/a.txt", SimpleFileOptions::default()).unwrap();
    });
    let (root, result) = deployed(zip).await;
    result.unwrap();
    let at = root.path().join("applications/blender/2.7");
    let mode = |path: &str| fs::metadata(at.join(path)).unwrap().permissions().mode() & 0o777;
    // Every user of the node gets the owner's read and execute permissions.
    assert_eq!((mode("bin/run"), mode("data/a.txt")), (0o755, 0o644));
    assert_eq!(mode("made-on-windows"), 0o755);
    assert_eq!(fs::read(at.join("bin/again")).unwrap(), b"a");
    let left: Vec<_> = fs::read_dir(root.path().join("applications/blender")).unwrap().collect();
    assert_eq!(left.len(), 1, "{left:?}");
}

#[tokio::test]
async fn whoever_needs_the_same_one_waits_and_finds_it() {
    let root = tempfile::tempdir().unwrap();
    let source = Fixed(zipped(|writer| file(writer, "a", None, b"a")), AtomicUsize::new(0));
    let names = (ApplicationId::new("a").unwrap(), PackageVersion::new("1").unwrap());
    let all = (0..8).map(|_| install(&source, root.path(), (&names.0, &names.1), "u", RETRIES));
    for result in futures::future::join_all(all).await {
        result.unwrap();
    }
    assert_eq!(source.1.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn what_would_leave_the_directory_is_refused() {
    let evil = [
        zipped(|writer| file(writer, "../evil", None, b"x")),
        zipped(|writer| file(writer, "/evil", None, b"x")),
        zipped(|writer| {
            writer.add_symlink("l", "../../evil", SimpleFileOptions::default()).unwrap()
        }),
        zipped(|writer| {
            writer.add_symlink("l", "/etc/passwd", SimpleFileOptions::default()).unwrap()
        }),
        b"no zip at all".to_vec(),
    ];
    for zip in evil {
        let (root, result) = deployed(zip).await;
        let failure = result.unwrap_err();
        assert_eq!(failure.code, "ApplicationPackageError");
        assert!(
            failure.details.contains(&("ApplicationPackageReference".into(), "Blender:2.7".into()))
        );
        assert!(!root.path().join("applications/blender/2.7").exists());
        assert!(
            !root.path().join("evil").exists() && !root.path().join("applications/evil").exists()
        );
    }
}

#[tokio::test]
async fn nothing_is_written_through_a_link_of_the_same_package() {
    let zip = zipped(|writer| {
        writer.add_symlink("d", "other", SimpleFileOptions::default()).unwrap();
        file(writer, "d/a", None, b"x");
    });
    assert!(deployed(zip).await.1.is_err());
}

#[test]
fn what_no_node_could_unpack_is_known_before() {
    let plain = SimpleFileOptions::default;
    let venv = |writer: &mut ZipWriter<_>| {
        file(writer, "bin/activate", None, b"");
        writer.add_symlink("bin/python3", "/usr/bin/python3", plain()).unwrap();
        writer.add_symlink("bin/python", "python3", plain()).unwrap();
        writer.add_symlink("lib64", "lib", plain()).unwrap();
        file(writer, "lib/", None, b"");
    };
    // The first flag bit marks encryption, both in the entry and in the central directory.
    let mut locked = zipped(|writer| file(writer, "a", None, b"x"));
    let list = locked.windows(4).position(|bytes| bytes == b"PK\x01\x02").unwrap();
    locked[6] |= 1;
    locked[list + 8] |= 1;
    for (zip, why) in [
        (zipped(venv), None),
        (
            zipped(|writer| writer.add_symlink("python", "/home/a/python", plain()).unwrap()),
            Some("`python` is a link to"),
        ),
        (
            zipped(|writer| writer.add_symlink("x", "/usr/bin/../../etc/x", plain()).unwrap()),
            Some("is a link to"),
        ),
        (locked, Some("needs a password")),
        (zipped(|writer| file(writer, &"a/".repeat(16_000), None, b"")), Some("is too long")),
        (
            zipped(|writer| {
                file(writer, "a", None, b"x");
                file(writer, "a/b", None, b"x");
            }),
            Some("same name as another"),
        ),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.zip");
        fs::write(&path, zip).unwrap();
        let said =
            [check(&path), unpack(&path, &folder.path().join("a"), PackageAccess::WorkerOnly)];
        for said in said.map(|outcome| outcome.map_err(|error| error.to_string())) {
            assert_eq!(
                said.as_ref().err().map(|said| said.contains(why.unwrap_or("?"))),
                why.map(|_| true),
                "{said:?}"
            );
        }
    }
}

fn mode_of(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[tokio::test]
async fn other_users_cannot_write_a_new_or_an_old_package() {
    let source = Fixed(zipped(|writer| file(writer, "run", Some(0o777), b"")), AtomicUsize::new(0));
    let names = (ApplicationId::new("a").unwrap(), PackageVersion::new("1").unwrap());

    for (users, installed_mode) in [(TaskUsers::People, 0o755), (TaskUsers::Worker, 0o777)] {
        let node = tempfile::tempdir().unwrap();
        let root = node.path().join("root");
        let program = root.join("applications/a/1/run");
        let access = PackageAccess::new(users, None);
        install_for(access, &source, &root, &names.0, &names.1, "u", RETRIES).await.unwrap();
        write_protection::repair_node(&root, TaskUsers::Worker).unwrap();
        assert_eq!(mode_of(&program), installed_mode);

        let outside = node.path().join("outside");
        File::create(&outside).unwrap().set_permissions(Permissions::from_mode(0o666)).unwrap();
        std::os::unix::fs::symlink(&outside, program.with_file_name("file")).unwrap();
        std::os::unix::fs::symlink(node.path(), program.with_file_name("folder")).unwrap();
        write_protection::repair_node(&root, TaskUsers::People).unwrap();
        assert_eq!((mode_of(&program), mode_of(&outside)), (0o755, 0o666));
    }
}

#[test]
fn only_a_time_with_a_zone_is_restored() {
    let folder = tempfile::tempdir().unwrap();
    let zip = folder.path().join("a.zip");
    let content = zipped(|writer| {
        let options =
            SimpleFileOptions::default().with_extended_timestamp(Some(1_000_000_001), None, None);
        writer.start_file("exact", options.unwrap()).unwrap();
        file(writer, "dos", None, b"");
    });
    fs::write(&zip, content).unwrap();
    unpack(&zip, &folder.path().join("a"), PackageAccess::WorkerOnly).unwrap();

    let time_of = |name| fs::metadata(folder.path().join(name)).unwrap().modified().unwrap();
    assert_eq!(time_of("a/exact"), std::time::UNIX_EPOCH + Duration::from_secs(1_000_000_001));
    assert!(time_of("a/dos") >= time_of("a.zip"));
}

#[test]
fn only_a_users_package_that_no_attempt_names_is_evicted() {
    let node = tempfile::tempdir().unwrap();
    let root = node.path();
    let packages = ["a/1", ".ann/applications/a/1", ".ann/applications/a/2"]
        .map(|path| root.join("applications").join(path));
    packages.iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let present = || packages.each_ref().map(|path| path.exists());

    let attempt = AttemptRef { task: TaskKey(1), attempt: Attempt(1) };
    let source = ResourceSource::Package {
        application: ApplicationId::new("A").unwrap(),
        version: PackageVersion::new("1").unwrap(),
        url: String::new(),
    };
    let file = ResourceFile { source, file_path: "applications/.ann".into(), file_mode: 0 };
    let mut in_use = eviction::PackagesInUse::default();
    in_use.add(attempt, &[file]);
    let aside = in_use.set_unused_aside(root);
    assert_eq!(present(), [true, true, false]);

    in_use.release(attempt);
    assert_eq!(in_use.set_unused_aside(root).len(), 1);
    clear_unfinished(root);
    assert_eq!(present(), [true, false, false]);
    assert!(!aside[0].exists());
}
