//! Checks that the data of every release opens whole.
//!
//! `test_released_data.py` opens a small data folder of each release. If [`compat_dir`] has larger
//! folders and backups, `tests/released/larger_folders.py` opens them.

pub mod last_release;

use crate::steps::Steps;
use crate::workspace::{self, git, root, target};
use crate::{clients, isolation};
use anyhow::{Result, bail};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

/// The folders from which `larger_folders.py` imports modules.
const MODULE_DIRS: [&str; 2] = ["tests", "tests/clients"];

/// The port at which the workers in the larger folders look for their coordinator.
const COORDINATOR_PORT: u16 = 41_733;
const PORT_WAIT_S: u32 = 120;

/// The commits of all releases, oldest first.
pub fn commits() -> impl DoubleEndedIterator<Item = &'static str> {
    include_str!("../../tests/released/commits.txt").lines()
}

fn has_commit(commit: &str) -> bool {
    git(&["cat-file", "-e", commit]).is_ok()
}

/// The folder with the releases' binaries and larger data folders. It need not exist. The path is
/// absolute, because the tests run in other folders.
pub fn compat_dir() -> PathBuf {
    let setting = std::env::var_os("LOTE_COMPAT");
    setting.map_or_else(|| target().join("compat"), |folder| root().join(folder))
}

/// Opens the folders that the releases with these commits have written.
pub fn open_data_folders(steps: &mut Steps, commits: impl IntoIterator<Item = &'static str>) {
    let compat_dir = compat_dir();
    for commit in commits {
        if !compat_dir.join(commit).join("cluster.tar.xz").exists() {
            let directory = compat_dir.display();
            steps.note(format!(
                "the larger folders of {commit} were NOT OPENED: they are not in {directory} \
                 (LOTE_COMPAT)"
            ));
            steps.count_tests(0, 1);
            continue;
        }

        let has_passed = steps.run(&format!("folders that {commit} has written"), || {
            wait_for_port()?;
            let mut check =
                isolation::isolated(Command::new(clients::environment(clients::OLDEST)?));
            check
                .arg(root().join("tests/released/larger_folders.py"))
                .arg(compat_dir.join(commit))
                .env("LOTE_BIN", workspace::lote())
                .env("PYTHONPATH", std::env::join_paths(MODULE_DIRS.map(|dir| root().join(dir)))?)
                .env("PYTHONDONTWRITEBYTECODE", "1");
            workspace::run(&mut check)
        });
        steps.count_tests(has_passed.into(), 0);
    }
}

/// Waits until [`COORDINATOR_PORT`] is free: a leftover connection of an earlier test may briefly
/// hold it.
fn wait_for_port() -> Result<()> {
    for _ in 0..PORT_WAIT_S {
        if TcpListener::bind((Ipv4Addr::LOCALHOST, COORDINATOR_PORT)).is_ok() {
            return Ok(());
        }
        thread::sleep(Duration::from_secs(1));
    }
    bail!("port {COORDINATOR_PORT} of loopback, which the recorded coordinator needs, is taken")
}
