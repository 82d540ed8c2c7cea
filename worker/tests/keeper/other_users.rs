//! Processes of other users, which start in the keeper's memory. These tests need root.

use super::*;
use lote_keeper::process::UserSetup;
use lote_types::model::OutputTo;

#[tokio::test]
#[ignore = "needs root"]
async fn a_process_of_somebody_else_has_nothing_of_ours_and_says_why_it_cannot_start() {
    let mut bench = Bench::new().await;
    std::fs::write(bench.path("script"), "#!/no/such/interpreter\n").unwrap();
    for path in [bench.path(""), bench.path("script")] {
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let credentials = Some(UnixCredentials { user: 1_000_001, group: 1_000_002, also: 1_000_003 });
    let looks = "id -u; id -G >/dev/stdout; grep SigBlk /proc/self/status; \
                 ls /proc/self/fd | wc -l; kill -PIPE $$";
    // Failing spawns alternate with successful ones, and all share the keeper's memory.
    for number in 0..50 {
        for (key, arguments) in [
            (format!("runs{number}"), &["sh", "-c", looks][..]),
            (format!("fails{number}"), &["./script"]),
        ] {
            let request = bench.request(&key, arguments, &[("PATH", "/usr/bin:/bin")]);
            bench.start(ProcessSpec { credentials, ..request });
        }
    }
    for number in 0..50 {
        let key = format!("runs{number}");
        let none = "0000000000000000";
        assert_eq!(bench.exit(&key).await.exit_code, 128 + 13, "what we ignore it need not");
        // The descriptors are the streams, the read ends of the logs, and that of `ls`.
        let expected = format!("1000001\n1000002 1000003\nSigBlk:\t{none}\n6\n");
        assert_eq!(bench.read(&format!("{key}.out")), expected);
        let failure = bench.failure(&format!("fails{number}")).await;
        assert!(failure.1.contains("interpreter does not exist"), "{failure:?}");
    }
    bench.shut_down().await;
}

fn writing_to(path: &str) -> Option<Box<UserSetup>> {
    let output = Some(OutputTo { stdout: Some(path.to_owned()), ..OutputTo::default() });
    Some(Box::new(UserSetup { output, ..UserSetup::default() }))
}

#[tokio::test]
#[ignore = "needs root"]
async fn setups_of_somebody_else_that_hang_delay_no_task_and_end_without_the_keeper() {
    let mut bench = Bench::new().await;
    std::fs::set_permissions(bench.path(""), PermissionsExt::from_mode(0o755)).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, bench.path("pipe"), 0o600.into()).unwrap();
    std::fs::set_permissions(bench.path("pipe"), PermissionsExt::from_mode(0o666)).unwrap();
    let credentials = Some(UnixCredentials { user: 1_000_001, group: 1_000_002, also: 1_000_003 });
    let keys = (0..12).map(|number| number.to_string());
    for key in keys.clone() {
        let setup = writing_to("pipe");
        bench.start(ProcessSpec { credentials, setup, ..bench.request(&key, &["/bin/true"], &[]) });
    }

    bench.shell("next", "exit 3");
    assert_eq!(bench.exit("next").await.exit_code, 3);

    let setup = writing_to("/proc/self/mem");
    bench.start(ProcessSpec { credentials, setup, ..bench.request("memory", &["/bin/true"], &[]) });
    assert_eq!(
        bench.exit("memory").await.exit_code,
        126,
        "the keeper's memory is closed to the task"
    );

    // SIGQUIT dumps a core.
    bench.send(KeeperRequest::Signal { key: "0".into(), signal: 3 });
    for key in keys {
        bench.send(KeeperRequest::End { key: key.clone(), grace_ms: 1_000 });
        assert!(matches!(bench.exit(&key).await.exit_code, 131 | 143));
    }
    bench.shut_down().await;
}
