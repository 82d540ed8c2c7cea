//! The bytes that keepers of the releases read, and that their workers write.

use super::released_requests::{BaseSpawn, ReleasedRequest, UserAndCleanUp};
use super::*;
use crate::launch::users::{POOL_IDS_FIRST, UnixCredentials};
use crate::process::ProcessSpec;
use lote_types::model::TerminalSize;

fn keeper(level: u32) -> KeeperFeatures {
    KeeperFeatures {
        credentials: true,
        limits: true,
        no_new_privs: true,
        terminals: true,
        level,
        ..KeeperFeatures::default()
    }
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
    let mut requests = [
        KeeperRequest::Hello,
        start(plain_process()),
        KeeperRequest::Signal { key: "k".into(), signal: 15 },
        KeeperRequest::End { key: "k".into(), grace_ms: 5 },
        KeeperRequest::List,
        KeeperRequest::Deadline { at_ms: 1, lease_ms: 2 },
        KeeperRequest::Acknowledge { key: "k".into() },
        KeeperRequest::Shutdown { grace_ms: 3 },
    ];
    check_frozen(
        0,
        &requests,
        "34000000010108000106332f313723310104747275650101410162022f77022f6f022f6501070002016b1e03016b050405010206016b0703",
    );

    requests[1] = KeeperRequest::ShareCores(vec![9]);
    check_frozen(1, &requests, "18000000010108000d010902016b1e03016b050405010206016b0703");
    check_frozen(LEVEL, &requests, "180000000102080008010902016b1e03016b050405010206016b0703");
}

#[test]
fn each_setting_reaches_a_keeper_of_8974e15_by_its_request() {
    let empty = ProcessSpec::default;
    let credentials = Some(UnixCredentials { user: 1, group: 2, also: 3 });
    let terminal = Some(TerminalSize { rows: 24, columns: 80 });

    for (spec, bytes) in [
        (
            ProcessSpec { credentials, clean_up_command: vec!["a".into()], ..empty() },
            "140000000101010800000000000000000101020301016100",
        ),
        (
            ProcessSpec {
                memory_mib: Some(5),
                cores: vec![1],
                supplementary_groups: vec![2],
                ..empty()
            },
            "15000000010101090000000000000000000000010501010102",
        ),
        (
            ProcessSpec { no_new_privs: true, ..empty() },
            "120000000101010a0000000000000000000000000000",
        ),
        (
            ProcessSpec { no_new_privs: true, terminal, ..empty() },
            "150000000101010b0000000000000000000000000000185001",
        ),
    ] {
        check_frozen(0, &[start(spec)], bytes);
    }
}

/// A keeper of 7732dae refuses any other field.
const ALL_OPTIONS_OF_7732DAE: &str = r#"{
    "more": {"credentials": {"user": 1, "group": 2, "also": 3}, "after": ["a"], "after_environment": [["B", "c"]]},
    "terms": {"memory_mib": 4, "cores": [5], "groups": [6]},
    "is_bound": true, "is_person": true, "terminal": {"rows": 7, "columns": 8}, "wrapped": "w", "spared_until_ms": 9,
    "memory_grace_ms": 10, "memory_mark": "/m", "guest_command": ["g"],
    "setup": {
        "who": "ann", "file": ["/f", "x"], "umask": 18, "folder": "/d", "folder_inode": 11, "input": "/i",
        "output": {"stdout": "/o", "append": true}, "earlier_output_suffix": ".1", "mark": "/k", "checks_tmpdir": true,
        "other_tmpdir": "/t", "id_variable": "ID", "limits": {"core": 0}, "or_sh": true
    },
    "confinement": {
        "shares_cores": true, "denied_devices": [[195, 0]], "private_tmp": ["/p"],
        "snapshot": {"stage": [47], "overlays": [[[97], [98]]], "steps": [{"ReadOnly": [99]}]}
    }
}"#;

#[test]
fn no_option_of_7732dae_is_lost_or_added() {
    let released = ReleasedRequest::Start(BaseSpawn::default(), ALL_OPTIONS_OF_7732DAE.to_owned());
    let today = read_all(&wire::encode(&[released]).unwrap());
    assert_eq!(read_all(&keeper(LEVEL).encode(&today).unwrap()), today);

    let frame = keeper(1).encode(&today).unwrap();
    let sent = wire::read_frame(&mut &frame[..]).unwrap().unwrap();
    let [ReleasedRequest::Start(_, text)] = &sent[..] else { panic!("{sent:?}") };
    let json = |text| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(json(text), json(ALL_OPTIONS_OF_7732DAE));
}

#[test]
fn a_pools_user_from_a_released_worker_gets_no_new_privs() {
    for (user, no_new_privs) in [(POOL_IDS_FIRST, true), (1_000, false)] {
        let credentials = Some(UnixCredentials { user, group: 1, also: 1 });
        let request = ReleasedRequest::SpawnWith(
            BaseSpawn::default(),
            UserAndCleanUp { credentials, ..Default::default() },
        );

        let expected = start(ProcessSpec { credentials, no_new_privs, ..ProcessSpec::default() });
        assert_eq!(read_all(&wire::encode(&[request]).unwrap()), [expected]);
    }
}

#[test]
fn a_batch_that_exceeds_a_frame_is_split() {
    let batch =
        vec![start(ProcessSpec { arguments: vec!["x".repeat(100_000)], ..plain_process() }); 200];
    for level in 0..=LEVEL {
        assert!(read_all(&keeper(level).encode(&batch).unwrap()) == batch, "level {level}");
    }
}
