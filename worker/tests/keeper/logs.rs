//! The pipes through which tasks write their logs.

use super::hung_disk::FreezableDisk;
use super::*;

const AWAIT_GO: &str = "until [ -e go ]; do sleep 0.01; done";

impl Bench {
    /// A shell script whose standard output goes to `disk`.
    fn logging_to(&self, disk: &Path, key: &str, script: &str) -> ProcessSpec {
        let stdout = disk.join(key).to_str().unwrap().to_owned();
        let request = self.request(key, &["sh", "-c", script], &[("PATH", "/usr/bin:/bin")]);
        ProcessSpec { stdout, ..request }
    }

    fn go(&self) {
        std::fs::write(self.path("go"), "").unwrap();
    }
}

fn numbers(count: u32) -> String {
    (1..=count).map(|number| format!("{number}\n")).collect()
}

#[tokio::test]
async fn logs_are_whole_at_the_exit_even_if_their_streams_are_opened_again() {
    let mut bench = Bench::new().await;
    for number in 0..20 {
        let script = "seq 9; seq 10 200000 >/dev/stdout; seq 2 >&2; echo 3 >/dev/stderr";
        bench.shell(&number.to_string(), script);
    }

    let expected = numbers(200_000);
    for number in 0..20 {
        assert_eq!(bench.exit(&number.to_string()).await.exit_code, 0);
        assert!(bench.read(&format!("{number}.out")) == expected);
        assert_eq!(bench.read(&format!("{number}.err")), numbers(3));
    }
    bench.shut_down().await;
}

#[tokio::test]
async fn services_keep_their_pipes() {
    let mut bench = Bench::new().await;
    bench.shell("service", &format!("echo 1; ({AWAIT_GO}; seq 2 50000; sleep 1000) &"));
    bench.exit("service").await;
    assert_eq!(bench.read("service.out"), "1\n");

    bench.go();
    assert_eq!(bench.lines("service.out", 50_000).await.len(), 50_000);
    bench.shut_down().await;
}

#[tokio::test]
async fn many_tasks_neither_exhaust_nor_change_the_limit_on_open_files() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(directory.path());
    config.command.splice(..0, ["sh", "-c", r#"ulimit -Sn 100; exec "$0" "$@""#].map(Into::into));
    let bench = Bench::on(config).await;

    for number in 0..40 {
        bench.shell(&number.to_string(), "ulimit -n; exec sleep 1000");
        assert_eq!(bench.lines(&format!("{number}.out"), 1).await, ["100"]);
    }
    bench.shut_down().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_log_that_cannot_grow_fails_a_task_but_ends_no_service() {
    let disk = small_disk::SmallDisk::mount(16 << 10);
    let mut bench = Bench::new().await;
    let reserved_disk_bytes = std::num::NonZeroU64::new(4 << 20);
    let mib_of = |key| std::fs::metadata(disk.path().join(key)).unwrap().len() as f64 / 1_048_576.;

    let task = bench.logging_to(disk.path(), "task", "printf begun >&2; trap 'exit 0' TERM; yes");
    bench.start(ProcessSpec { reserved_disk_bytes, ..task });
    assert_ne!(bench.exit("task").await.exit_code, 0);
    // What the pipe holds at the limit is copied too.
    assert!((6.0..7.4).contains(&mib_of("task")), "{}", mib_of("task"));
    assert!(bench.read("task.err").contains("\nlote: error: the task's log has reached its limit"));

    let script = format!("({AWAIT_GO}; head -c 50M /dev/zero; echo alive >&2; sleep 1000) &");
    let service = bench.logging_to(disk.path(), "service", &script);
    bench.start(ProcessSpec { reserved_disk_bytes, ..service });
    assert_eq!(bench.exit("service").await.exit_code, 0);
    bench.go();
    assert_eq!(bench.lines("service.err", 1).await, ["alive"]);
    assert!(mib_of("service") < 3.6);

    disk.fill(0);
    bench.start(bench.logging_to(disk.path(), "late", "echo lost"));
    assert_eq!(bench.exit("late").await.exit_code, 137);
    assert!(bench.read("late.err").contains("cannot be written: No space left"));
    bench.shut_down().await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_hung_log_delays_only_its_task_and_cuts_no_background_writer() {
    let mut disk = FreezableDisk::mount();
    let mut bench = Bench::new().await;
    let script = format!("echo ready >&2; {AWAIT_GO}; seq 200000 &");
    let task = bench.logging_to(&disk.path(), "hung", &script);
    bench.start(ProcessSpec { waits_for_leftovers: true, ..task });
    bench.lines("hung.err", 1).await;

    disk.freeze();
    bench.go();
    // The neighbour runs for longer than leftovers may rest.
    bench.shell("neighbour", "sleep 1; echo done");
    bench.exit("neighbour").await;
    assert_eq!(bench.read("neighbour.out"), "done\n");

    disk.thaw();
    assert_eq!(bench.exit("hung").await.exit_code, 0);
    assert!(std::fs::read_to_string(disk.path().join("hung")).unwrap() == numbers(200_000));
    bench.shut_down().await;
}
