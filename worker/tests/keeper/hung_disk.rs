//! The keeper while the disk of its directory blocks every write. This test needs root.

use super::*;
use lote_keeper::protocol::wire::LEASE_OVER;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// The disk thaws when standard input closes, even if the test was killed.
const FREEZER: &str =
    r#"fsfreeze --freeze "$1" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$1""#;

/// ext4 on a loop device, mounted until this is dropped.
pub(super) struct FreezableDisk {
    directory: tempfile::TempDir,
    freezer: Option<Child>,
}

impl FreezableDisk {
    pub fn mount() -> FreezableDisk {
        let directory = tempfile::tempdir().unwrap();
        let script = "mkfs.ext4 -q image 16M && mkdir disk && mount -o loop image disk";
        let mounted = Command::new("sh").args(["-c", script]).current_dir(&directory).output();
        assert!(mounted.as_ref().is_ok_and(|output| output.status.success()), "{mounted:?}");
        FreezableDisk { directory, freezer: None }
    }

    pub fn path(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    pub fn freeze(&mut self) {
        let mut command = Command::new("sh");
        command.args(["-c", FREEZER, "-"]).arg(self.path());
        let freezer = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

        let mut answer = String::new();
        let output = self.freezer.insert(freezer).stdout.take().unwrap();
        BufReader::new(output).read_line(&mut answer).unwrap();
        assert_eq!(answer, "frozen\n");
    }

    pub fn thaw(&mut self) {
        if let Some(mut freezer) = self.freezer.take() {
            // Waiting closes its standard input.
            let _ = freezer.wait();
        }
    }
}

impl Drop for FreezableDisk {
    fn drop(&mut self) {
        self.thaw();
        let _ = Command::new("umount").arg("-l").arg(self.path()).output();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_hung_disk_delays_neither_the_deadline_nor_its_renewal() {
    let mut disk = FreezableDisk::mount();
    let mut bench = Bench::on(config(&disk.path())).await;
    let deadline =
        |in_ms| KeeperRequest::Deadline { at_ms: boottime_ms() + in_ms, lease_ms: 60_000 };
    bench.shell("fenced", "trap '' TERM; echo ready; while :; do sleep 0.05; done");
    bench.lines("fenced.out", 1).await;

    disk.freeze();
    let stdout = disk.path().join("stuck.out").to_str().unwrap().to_owned();
    bench.start(ProcessSpec { stdout, ..bench.request("stuck", &["/bin/touch", "ran"], &[]) });
    bench.shell("neighbour", "exit 3");
    assert_eq!(bench.exit("neighbour").await.exit_code, 3);

    bench.send(deadline(2_000));
    bench.send(deadline(600_000));
    bench.spawn("renewed", &["sleep", "2.5"]);
    assert_eq!(bench.exit("renewed").await.cause, ExitCause::Itself);

    bench.send(deadline(100));
    let exit = bench.exit("fenced").await;
    assert_eq!((exit.cause, exit.exit_code), (ExitCause::Deadline, 137));

    disk.thaw();
    assert_eq!(bench.failure("stuck").await, (SpawnError::Refused, LEASE_OVER.into()));
    assert!(!bench.path("ran").exists(), "a start that has missed the deadline runs nothing");

    let process = keeper_process(&disk.path());
    bench.shut_down().await;
    gone(process).await;
    let next = Bench::on(config(&disk.path())).await;
    let recorded: Vec<_> = next.connection.exited.iter().map(|(exit, _)| &exit.key[..]).collect();
    assert_eq!(recorded, ["fenced", "neighbour", "renewed"]);
    next.shut_down().await;
}
