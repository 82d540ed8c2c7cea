//! Redirects a task's output to files that belong to the task's user.
//!
//! A task with `ProcessSettings` opens its files itself (the keeper's `setup`). The files of
//! `outputTo`, from the Azure Batch API, are opened twice. The worker opens them first with the
//! user's rights, so that it can report why they cannot be opened. Then a wrapper shell opens them,
//! because the keeper creates files only in the task's directory.

use crate::users::TaskUser;
use crate::users::output_files::{as_user, open_user_path};
use lote_types::model::{FailureInfo, OutputTo};
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::time::Duration;

/// The timeout for opening output files. Without it, an unreachable file server would make the task
/// impossible to end.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Refuses output redirection if the task's user exists only for a pool, because such a user has no
/// files outside the node.
pub fn check_user(user: Option<&TaskUser>) -> Result<(), FailureInfo> {
    if user.is_some_and(TaskUser::is_of_pool) {
        return Err(FailureInfo::user(
            "CommandLaunchFailed",
            "a task can write its output to a user's files only if it runs as that user; submit it \
             with --here, or to workers that run tasks as that user",
        ));
    }
    Ok(())
}

/// Makes the files, and empties them unless the output is to be appended.
pub async fn prepare(output_to: OutputTo, user: Option<TaskUser>) -> Result<(), FailureInfo> {
    check_user(user.as_ref())?;

    let paths: Vec<String> = output_to.paths().map(str::to_owned).collect();
    let opened = tokio::task::spawn_blocking(move || {
        paths.iter().find_map(|path| {
            let error = as_user(user.as_ref(), || open(path, output_to.append)).err()?;
            Some(format!(
                "the output cannot go to `{path}` (its folder must already exist): {error}"
            ))
        })
    });

    let reason = match tokio::time::timeout(OPEN_TIMEOUT, opened).await {
        Ok(Ok(None)) => return Ok(()),
        Ok(Ok(Some(reason))) => reason,
        Ok(Err(join_error)) => join_error.to_string(),
        Err(_) => "timed out while opening the files to which the output is redirected".to_owned(),
    };
    Err(FailureInfo::user("CommandLaunchFailed", reason))
}

fn open(path: &str, append: bool) -> io::Result<()> {
    let truncation = if append { OFlags::empty() } else { OFlags::TRUNC };
    match open_user_path(path, OFlags::WRONLY | truncation) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match File::create_new(path) {
            // Another task has just made the file, or a link names a file that the wrapper shell
            // will make.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created.map(drop),
        },
        // A path like `/dev/stderr` has its meaning only in the wrapper shell.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => Ok(()),
        opened => opened.map(drop),
    }
}

/// Wraps the command in a shell that redirects its output to the files.
pub fn wrap(output_to: &OutputTo, command: Vec<String>) -> Vec<String> {
    let (script, paths) = match (&output_to.stdout, &output_to.stderr) {
        (None, None) => return command,
        (Some(stdout), None) => (r#"exec "$@" >> "$0""#, vec![stdout]),
        (None, Some(stderr)) => (r#"exec "$@" 2>> "$0""#, vec![stderr]),
        (Some(stdout), Some(stderr)) if stdout == stderr => {
            (r#"exec "$@" >> "$0" 2>&1"#, vec![stdout])
        }
        (Some(stdout), Some(stderr)) => {
            (r#"exec 2>> "$1"; shift; exec "$@" >> "$0""#, vec![stdout, stderr])
        }
    };
    let shell = ["/bin/sh", "-c", script].map(str::to_owned);
    shell.into_iter().chain(paths.into_iter().cloned()).chain(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::output_files::{append, read_tail};
    use std::fs;
    use std::process::Command;

    fn to(stdout: Option<&str>, stderr: Option<&str>, append: bool) -> OutputTo {
        OutputTo { stdout: stdout.map(str::to_owned), stderr: stderr.map(str::to_owned), append }
    }

    #[tokio::test]
    async fn streams_go_where_they_are_to_go() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        let a = path("a b");
        let b = path("$b");
        let command = ["sh", "-c", "echo out; echo \"$1\" >&2", "x", "an error"].map(str::to_owned);
        let run = async |output_to: OutputTo| {
            prepare(output_to.clone(), None).await.unwrap();
            let words = wrap(&output_to, command.to_vec());
            let ended = Command::new(&words[0]).args(&words[1..]).output().unwrap();
            let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
            let left = String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap();
            (read(&a), read(&b), left)
        };
        let told = |a: &str, b: &str, left: &str| (a.to_owned(), b.to_owned(), left.to_owned());
        assert_eq!(run(to(Some(&a), Some(&b), false)).await, told("out\n", "an error\n", ""));
        assert_eq!(
            run(to(Some(&a), None, true)).await,
            told("out\nout\n", "an error\n", "an error\n")
        );
        assert_eq!(run(to(None, Some(&b), false)).await, told("out\nout\n", "an error\n", "out\n"));
        assert_eq!(
            run(to(Some(&a), Some(&a), false)).await,
            told("out\nan error\n", "an error\n", "")
        );
        assert_eq!(run(to(Some("/dev/null"), Some("/dev/null"), false)).await.2, "");
    }

    #[test]
    fn no_path_reaches_a_file_that_this_process_has_open() {
        use std::os::fd::AsRawFd;
        let log = tempfile::NamedTempFile::new().unwrap();
        fs::write(log.path(), "the worker's").unwrap();

        let number = log.as_file().as_raw_fd();
        for path in [
            format!("/dev/fd/{number}"),
            format!("/proc/self/fd/{number}"),
            "/proc/self/environ".to_owned(),
        ] {
            assert!(read_tail(&path, None).is_err() && append(&path, None, "x").is_err(), "{path}");
            let _ = open(&path, false);
        }
        assert_eq!(read_tail(log.path().to_str().unwrap(), None).unwrap(), "the worker's");
    }

    #[tokio::test]
    async fn a_file_that_cannot_be_opened_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("none/x.out").to_str().unwrap().to_owned();
        let failure = prepare(to(Some("/dev/null"), Some(&path), true), None).await.unwrap_err();
        assert!(
            failure.message.contains(&path) && failure.message.contains("No such file"),
            "{failure:?}"
        );
        if rustix::process::geteuid().is_root() {
            let alice = lote_keeper::protocol::wire::UnixCredentials {
                user: 1_001,
                group: 1_001,
                also: 1_001,
            };
            let alice = TaskUser {
                name: "alice".to_owned(),
                credentials: alice,
                groups: vec![],
                is_person: false,
            };
            let own = folder.path().join("x.out").to_str().unwrap().to_owned();
            let refused = prepare(to(Some(&own), None, true), Some(alice)).await.unwrap_err();
            assert!(refused.message.contains("Permission denied"), "{refused:?}");
        }
    }
}
