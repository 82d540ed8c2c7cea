use super::*;
use crate::model::*;
use crate::protocol::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

pub fn container() -> Box<Container> {
    let settings =
        ContainerSettings { image: "i".into(), run_options: "-t".into(), in_image_directory: true };
    let mounts = Some(vec![Mount { source: MountSource::Task, read_only: true }]);
    Box::new(Container { settings, registries: registries(), mounts })
}

fn registries() -> Vec<Registry> {
    vec![Registry { server: "r".into(), username: "u".into(), password: "p".into() }]
}

fn packages() -> Vec<PackageReference> {
    vec![PackageReference {
        application: ApplicationId::new("a").unwrap(),
        version: PackageVersion::new("1").ok(),
    }]
}

fn files() -> Vec<ResourceFile> {
    let sources = [
        ResourceSource::HttpUrl("http://h/f".into()),
        ResourceSource::ContainerUrl { url: "http://h/c".into(), prefix: "p".into() },
        ResourceSource::AutoStorage { container: "c".into(), prefix: "p".into() },
    ];
    sources.map(|source| ResourceFile { source, file_path: "f".into(), file_mode: 0o640 }).into()
}

fn environment() -> Vec<EnvironmentSetting> {
    vec![EnvironmentSetting { name: "A".into(), value: "\"ü\n".into() }]
}

fn metadata() -> Vec<MetadataItem> {
    vec![MetadataItem { name: "m".into(), value: "v".into() }]
}

pub fn plain_task() -> TaskSpec {
    TaskSpec::new(TaskId::new("t").unwrap(), "true".into())
}

/// These fixtures set every field of cluster version 10. Their text is pinned, so test later fields
/// separately.
pub fn full_task() -> TaskSpec {
    let destination = ContainerDestination {
        url: "http://h/o".into(),
        path: "p".into(),
        headers: vec![("h".into(), "v".into())],
    };
    let instances =
        MultiInstance { instances: 2, coordination_command: "c".into(), common_files: files() };
    TaskSpec {
        display_name: Some("T".into()),
        container: Some(container()),
        multi_instance: Some(Box::new(instances)),
        packages: packages(),
        resource_files: files(),
        output_files: vec![OutputFile {
            pattern: "*".into(),
            destination,
            condition: UploadCondition::TaskFailure,
        }],
        environment: environment(),
        user_identity: UserIdentity::UserName("u".into()),
        has_token: true,
        affinity_id: "n".into(),
        others: r#"{"b": 1, "a": 2}"#.into(),
        ..plain_task()
    }
}

pub fn full_pool() -> PoolSpec {
    let start_task = StartTask {
        command_line: "s".into(),
        container: Some(container()),
        resource_files: files(),
        environment: environment(),
        user_identity: UserIdentity::AutoUser {
            scope: AutoUserScope::Task,
            elevation: ElevationLevel::Admin,
        },
        has_shared_on_path: false,
        max_retry_count: -1,
        wait_for_success: true,
        azure_route: None,
        system: None,
        system_obstacle: None,
    };
    PoolSpec {
        display_name: Some("P".into()),
        target_dedicated: 1,
        target_low_priority: 2,
        auto_scale: Some(AutoScale { formula: "f".into(), interval_ms: 3 }),
        task_slots_per_node: 4,
        fill_type: FillType::Pack,
        job_order: JobOrder::CreationTime,
        inter_node_communication: true,
        start_task: Some(start_task),
        packages: packages(),
        registries: registries(),
        metadata: metadata(),
        others: r#"{"x":1}"#.parse().unwrap(),
        ..PoolSpec::new(PoolId::new("p").unwrap(), "size".into())
    }
}

pub fn full_job() -> JobSpec {
    let span = Span::from_secs(1);
    let spec = TaskSpec { container: Some(container()), ..plain_task() };
    let manager = ManagerTask {
        spec: TaskSpec { multi_instance: None, ..full_task() },
        slots: 2,
        max_wall_clock: span,
        retention: Span::UNLIMITED,
        max_retry_count: Some(1),
        kill_job_on_completion: true,
        run_exclusive: false,
        allow_low_priority_node: true,
    };
    let constraints = TaskConstraints::default();
    let preparation = PreparationTask {
        spec: spec.clone(),
        constraints,
        wait_for_success: true,
        rerun_on_reboot: false,
    };
    let auto_pool = AutoPool {
        prefix: "x".into(),
        lifetime: PoolLifetime::Job,
        keep_alive: true,
        pool: full_pool(),
    };
    let resources = Resources { cores: 1, memory_mib: 2, gpus: 3 };
    JobSpec {
        display_name: Some("J".into()),
        auto_pool: Some(Box::new(auto_pool)),
        priority: -5,
        constraints: JobConstraints { max_wall_clock: span, max_task_retry_count: 2 },
        on_all_tasks_complete: AllTasksAction::TerminateJob,
        on_task_failure: TaskFailureAction::PerformExitOptionsJobAction,
        uses_task_dependencies: true,
        allow_task_preemption: true,
        request: Some(Box::new(TaskResources {
            resources,
            memory_growth: 2,
            limits: vec!["l".into()],
            ..TaskResources::default()
        })),
        manager: Some(Box::new(manager)),
        preparation: Some(Box::new(preparation)),
        release: Some(Box::new(ReleaseTask { spec, max_wall_clock: span, retention: span })),
        environment: environment(),
        metadata: metadata(),
        others: JobProperties::owned_by("anna"),
        ..JobSpec::new(JobId::new("j").unwrap(), PoolId::new("p").unwrap())
    }
}

pub fn full_schedule() -> ScheduleSpec {
    let time = Some(Timestamp(1));
    let span = Some(Span::from_secs(60));
    let recurrence =
        Recurrence { not_before: time, not_after: time, start_window: span, interval: span };
    let plain = ScheduleSpec::new(ScheduleId::new("s").unwrap(), recurrence, full_job());
    ScheduleSpec { display_name: Some("S".into()), metadata: metadata(), ..plain }
}

/// Returns the JSON text inside the bincode encoding, after checking that the value survives a
/// round trip.
fn text<T: Serialize + DeserializeOwned + PartialEq + Debug>(spec: &T) -> String {
    let bytes = codec::encode(2, spec).unwrap();
    assert_eq!(codec::decode::<T>(2, &bytes, codec::LIMIT_DEFAULT).unwrap(), *spec);
    codec::decode(2, &bytes, codec::LIMIT_DEFAULT).unwrap()
}

#[test]
fn defaults_take_no_room() {
    assert_eq!(text(&plain_task()), r#"{"id":"t","commandLine":"true"}"#);
    assert_eq!(text(&JobPatch::default()), "{}");
}

#[test]
fn a_format_with_named_fields_accepts_a_missing_and_an_unknown_member() {
    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    #[serde(remote = "Self")]
    struct OlderRow {
        count: u32,
    }
    stored_as_text!(OlderRow);

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    #[serde(remote = "Self")]
    struct NewerRow {
        count: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        is_marked: bool,
    }
    stored_as_text!(NewerRow);

    // The number after the row shows that a reader also finds what follows it.
    let older = codec::encode(1, &(OlderRow { count: 3 }, 7_u8)).unwrap();
    let newer = codec::encode(1, &(NewerRow { count: 3, is_marked: true }, 7_u8)).unwrap();

    let upgraded: (NewerRow, u8) = codec::decode(1, &older, codec::LIMIT_DEFAULT).unwrap();
    assert_eq!(upgraded, (NewerRow { count: 3, is_marked: false }, 7));
    assert_eq!(codec::encode(1, &upgraded).unwrap(), older);

    let downgraded: (OlderRow, u8) = codec::decode(1, &newer, codec::LIMIT_DEFAULT).unwrap();
    assert_eq!(downgraded, (OlderRow { count: 3 }, 7));
}

/// These texts are in users' data and in the running hash. A renamed field or variant, also of a
/// type in `model`, would change them.
#[test]
fn the_stored_text_never_changes() {
    let pool = PoolSpec {
        follows_machines: true,
        ..PoolSpec::new(PoolId::new("p").unwrap(), "machine".into())
    };
    let found = [text(&full_task()), text(&pool), text(&full_schedule())].join("\n");
    assert_eq!(found, include_str!("stored.jsonl").trim_end());
}

#[test]
fn a_patch_replaces_the_members_that_it_names() {
    let pool = full_pool();
    assert_eq!(pool.patched(&PoolPatch::default()).unwrap(), pool);
    let patch = PoolPatch {
        start_task: Some(None),
        metadata: Some(Vec::new()),
        packages: Some(Vec::new()),
        display_name: Some("Q".into()),
        vm_size: Some("other".into()),
        task_slots_per_node: Some(9),
        fill_type: Some(FillType::Spread),
        job_order: Some(JobOrder::None),
        inter_node_communication: Some(false),
        others: Some(r#"{"y":2}"#.into()),
    };
    text(&patch);
    let expected = PoolSpec {
        start_task: None,
        metadata: Vec::new(),
        packages: Vec::new(),
        display_name: Some("Q".into()),
        vm_size: "other".into(),
        task_slots_per_node: 9,
        fill_type: FillType::Spread,
        job_order: JobOrder::None,
        inter_node_communication: false,
        others: r#"{"x":1,"y":2}"#.parse().unwrap(),
        ..pool.clone()
    };
    assert_eq!(pool.patched(&patch).unwrap(), expected);
}

#[test]
fn of_an_auto_pool_a_patch_changes_only_whether_it_stays() {
    let job = full_job();
    let auto = job.auto_pool.clone().unwrap();
    let without_passwords = PoolSpec { registries: Vec::new(), ..full_pool() };
    let sent = AutoPool { keep_alive: false, pool: without_passwords, ..*auto.clone() };
    let patch =
        JobPatch { priority: Some(0), auto_pool: Some(Box::new(sent)), ..JobPatch::default() };
    let auto_pool = Some(Box::new(AutoPool { keep_alive: false, ..*auto }));
    assert_eq!(job.patched(&patch).unwrap(), JobSpec { priority: 0, auto_pool, ..job });
}
