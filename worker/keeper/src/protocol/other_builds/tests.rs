//! The bytes that keepers of the releases read, and that their workers write.

use super::*;
use crate::process::ProcessSpec;

fn keeper(level: u32) -> KeeperFeatures {
    KeeperFeatures { level, ..KeeperFeatures::default() }
}

fn start(spec: ProcessSpec) -> KeeperRequest {
    KeeperRequest::Start(Box::new(spec))
}

fn read_all(mut frames: &[u8]) -> Vec<KeeperRequest> {
    std::iter::from_fn(|| read_requests(&mut frames).unwrap()).flatten().collect()
}

fn check_frozen(level: u32, requests: &[KeeperRequest], expected: &str) {
    let frame = keeper(level).encode(requests).unwrap();
    assert_eq!(frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), expected);
    assert_eq!(read_all(&frame), requests);
}

fn plain_process() -> ProcessSpec {
    ProcessSpec {
        key: "3/17#1".into(),
        arguments: vec!["true".into()],
        environment: vec![("A".into(), "b".into())],
        directory: "/w".into(),
        stdout: "/o".into(),
        stderr: "/e".into(),
        context: vec![7],
        ..ProcessSpec::default()
    }
}

#[test]
fn requests_are_frozen() {
    let requests = [
        KeeperRequest::Hello,
        KeeperRequest::ShareCores(vec![9]),
        KeeperRequest::Signal { key: "k".into(), signal: 15 },
        KeeperRequest::End { key: "k".into(), grace_ms: 5 },
        KeeperRequest::List,
        KeeperRequest::Deadline { at_ms: 1, lease_ms: 2 },
        KeeperRequest::Acknowledge { key: "k".into() },
        KeeperRequest::Shutdown { grace_ms: 3 },
    ];
    check_frozen(LEVEL, &requests, "180000000102080008010902016b1e03016b050405010206016b0703");
    check_frozen(0, &requests[2..], "1400000001010602016b1e03016b050405010206016b0703");
}

#[test]
fn a_batch_that_exceeds_a_frame_is_split() {
    let batch =
        vec![start(ProcessSpec { arguments: vec!["x".repeat(100_000)], ..plain_process() }); 200];
    assert!(read_all(&keeper(LEVEL).encode(&batch).unwrap()) == batch);
}
