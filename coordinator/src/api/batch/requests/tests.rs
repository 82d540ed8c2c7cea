//! Table-driven tests of request body parsing.

use super::{job, pool, task};
use crate::api::batch::errors::{Code, Error};
use lote_types::model::*;
use lote_types::spec::*;
use serde_json::{Value, json};

/// Merges the members of `more` into `base`; `null` removes a member.
fn with(base: Value, more: Value) -> Vec<u8> {
    let (Value::Object(mut base), Value::Object(more)) = (base, more) else {
        panic!("objects expected")
    };
    for (name, value) in more {
        if value.is_null() {
            base.remove(&name);
        } else {
            base.insert(name, value);
        }
    }
    Value::Object(base).to_string().into_bytes()
}

/// The error code and the name of the offending property.
fn fault<T: std::fmt::Debug>(result: Result<T, Error>) -> (Code, String) {
    let error = result.expect_err("should be refused");
    let name = error.values.iter().find(|(key, _)| key == "PropertyName");
    (error.code, name.map(|(_, value)| value.clone()).unwrap_or_default())
}

fn pool_body() -> Value {
    json!({
        "id": "Pool-1",
        "vmSize": "Standard_A1_v2",
        "targetDedicatedNodes": 2,
        "virtualMachineConfiguration": {
            "imageReference": {
                "publisher": "canonical",
                "offer": "ubuntuserver",
                "sku": "18.04-lts",
            },
            "nodeAgentSKUId": "batch.node.ubuntu 18.04",
        },
    })
}

#[test]
fn an_image_id_is_served_unless_its_node_agent_is_for_windows() {
    for property in ["virtualMachineImageId", "sharedGalleryImageId", "communityGalleryImageId"] {
        for (agent, is_served) in [("batch.node.el 9", true), ("batch.node.windows amd64", false)] {
            let machine = json!({"imageReference": {property: "/i"}, "nodeAgentSKUId": agent});
            let body = with(pool_body(), json!({"virtualMachineConfiguration": machine}));

            let spec = pool::add(&body).unwrap();
            assert_eq!(spec.image_servable, is_served, "{property} {agent}");
            assert_eq!(spec.others.text().get("virtualMachineConfiguration"), Some(machine));
        }
    }
}

#[test]
fn a_plain_pool_gets_every_default() {
    let spec = pool::add(&with(pool_body(), json!({}))).unwrap();
    let expected = PoolSpec {
        target_dedicated: 2,
        target_low_priority: 0,
        resize_timeout: Span::from_secs(900),
        task_slots_per_node: 1,
        fill_type: FillType::Spread,
        job_order: JobOrder::None,
        inter_node_communication: false,
        image_servable: true,
        others: spec.others.clone(),
        ..PoolSpec::new(PoolId::new("Pool-1").unwrap(), "Standard_A1_v2".into())
    };
    assert_eq!(spec, expected);
    let machine: Value = spec.others.text().get("virtualMachineConfiguration").unwrap();
    assert_eq!(machine["imageReference"]["version"], "latest");
}

#[test]
fn pools_are_refused_by_code_and_member() {
    let vm = |more: Value| {
        let base = pool_body()["virtualMachineConfiguration"].clone();
        json!({
            "virtualMachineConfiguration":
                serde_json::from_slice::<Value>(&with(base, more)).unwrap(),
        })
    };
    let table = [
        (json!({"id": null}), Code::MissingRequiredProperty, "id"),
        (json!({"id": "a b"}), Code::InvalidPropertyValue, "id"),
        (json!({"id": "x".repeat(65)}), Code::InvalidPropertyValue, "id"),
        (json!({"vmSize": ""}), Code::InvalidPropertyValue, "vmSize"),
        (json!({"targetDedicatedNodes": -1}), Code::InvalidPropertyValue, "targetDedicatedNodes"),
        (json!({"resizeTimeout": "PT4M59S"}), Code::InvalidPropertyValue, "resizeTimeout"),
        (json!({"taskSlotsPerNode": 0}), Code::InvalidPropertyValue, "taskSlotsPerNode"),
        (json!({"taskSlotsPerNode": 257}), Code::InvalidPropertyValue, "taskSlotsPerNode"),
        (
            json!({"virtualMachineConfiguration": null}),
            Code::MissingRequiredProperty,
            "virtualMachineConfiguration",
        ),
        (
            json!({"cloudServiceConfiguration": {"osFamily": "5"}}),
            Code::InvalidPropertyValue,
            "virtualMachineConfiguration",
        ),
        (
            vm(json!({"imageReference": {"publisher": "p", "offer": "o"}})),
            Code::MissingRequiredProperty,
            "virtualMachineConfiguration.imageReference.sku",
        ),
        (
            vm(json!({"containerConfiguration": {
                "type": "dockerCompatible",
                "containerRegistries": [{"username": "u"}],
            }})),
            Code::MissingRequiredProperty,
            "virtualMachineConfiguration.containerConfiguration.containerRegistries[0].password",
        ),
        (
            vm(json!({"dataDisks": [{"lun": 64, "diskSizeGB": 1}]})),
            Code::InvalidPropertyValue,
            "virtualMachineConfiguration.dataDisks.lun",
        ),
        (
            json!({"enableAutoScale": true}),
            Code::InvalidAutoScalingSettings,
            "targetDedicatedNodes",
        ),
        (json!({"autoScaleFormula": "$x=1"}), Code::InvalidAutoScalingSettings, "autoScaleFormula"),
        (
            json!({"applicationPackageReferences": [{"applicationId": "a", "version": "../1"}]}),
            Code::InvalidPropertyValue,
            "applicationPackageReferences[0].version",
        ),
        (
            json!({"certificateReferences": [{"thumbprint": "a", "thumbprintAlgorithm": "sha1"}]}),
            Code::InvalidPropertyValue,
            "thumbprint",
        ),
        (
            json!({"metadata": [{"name": "", "value": "v"}]}),
            Code::EmptyMetadataKey,
            "metadata[0].name",
        ),
        (
            json!({"metadata": [{"name": "a\u{7}", "value": "v"}]}),
            Code::InvalidMetadata,
            "metadata[0].name",
        ),
        (
            json!({"metadata": [{"name": "n", "value": "v".repeat(40_000)}]}),
            Code::MetadataTooLarge,
            "metadata[0].name",
        ),
        (json!({"displayName": "é".repeat(1025)}), Code::InvalidPropertyValue, "displayName"),
        (
            json!({"startTask": {"commandLine": ""}}),
            Code::InvalidPropertyValue,
            "startTask.commandLine",
        ),
        (
            json!({"startTask": {"commandLine": "x".repeat(33_000)}}),
            Code::InvalidPropertyValue,
            "startTask",
        ),
        (
            json!({"startTask": {
                "commandLine": "a",
                "userIdentity": {"username": "u", "autoUser": {}},
            }}),
            Code::InvalidPropertyValue,
            "startTask.userIdentity",
        ),
        (
            json!({"startTask": {"commandLine": "a", "maxTaskRetryCount": -2}}),
            Code::InvalidConstraintValue,
            "startTask.maxTaskRetryCount",
        ),
        (
            json!({"userAccounts": [{
                "name": "u",
                "password": "p",
                "linuxUserConfiguration": {"uid": 1},
            }]}),
            Code::InvalidPropertyValue,
            "userAccounts.linuxUserConfiguration",
        ),
        (
            json!({"userAccounts": [{
                "name": "u",
                "password": "p",
                "linuxUserConfiguration": {"uid": -1, "gid": 1},
            }]}),
            Code::InvalidPropertyValue,
            "userAccounts.linuxUserConfiguration.uid",
        ),
    ];
    for (more, code, name) in table {
        assert_eq!(
            fault(pool::add(&with(pool_body(), more.clone()))),
            (code, name.to_owned()),
            "{more}"
        );
    }
}

#[test]
fn what_only_a_cloud_can_use_is_kept_without_secrets() {
    let more = json!({
        "userAccounts": [{
            "name": "u",
            "password": "hush",
            "linuxUserConfiguration": {"sshPrivateKey": "hush"},
        }],
        "mountConfiguration": [{
            "azureFileShareConfiguration": {
                "accountName": "a",
                "azureFileUrl": "u",
                "accountKey": "hush",
                "relativeMountPath": "m",
            },
        }],
        "upgradePolicy": {"mode": "Manual"},
        "resourceTags": {"k": "v"},
        "applicationPackageReferences": [],
        "certificateReferences": [],
        "enableAutoScale": false,
        "networkConfiguration": {
            "subnetId": "/s",
            "endpointConfiguration": {"inboundNATPools": []},
        },
    });
    let others = pool::add(&with(pool_body(), more)).unwrap().others.text().clone();
    assert!(!others.as_str().contains("hush"), "{others:?}");
    let others = others.members();
    assert_eq!(others["upgradePolicy"]["mode"], "manual");
    assert_eq!(others["networkConfiguration"]["subnetId"], "/s");
    assert_eq!(others["resourceTags"]["k"], "v");
    assert_eq!(others["userAccounts"][0]["name"], "u");
    assert!(others.get("certificateReferences").is_none());
}

#[test]
fn a_protection_that_the_pool_would_lack_is_refused_by_name() {
    let machine = |name: &str, value: Value| {
        let mut machine = pool_body()["virtualMachineConfiguration"].clone();
        machine[name] = value;
        json!({"virtualMachineConfiguration": machine})
    };
    let port = |access: &str, source: &str| {
        let rule = json!({"priority": 150, "access": access, "sourceAddressPrefix": source});
        let port = json!({
            "name": "app",
            "protocol": "tcp",
            "backendPort": 80,
            "frontendPortRangeStart": 20000,
            "frontendPortRangeEnd": 20100,
            "networkSecurityGroupRules": [rule],
        });
        json!({"networkConfiguration": {"endpointConfiguration": {"inboundNATPools": [port]}}})
    };
    let share = |options: &str| {
        let nfs = json!({"source": "nas:/a", "relativeMountPath": "a", "mountOptions": options});
        json!({"mountConfiguration": [{"nfsMountConfiguration": nfs}]})
    };
    let container = |sas: &str| {
        let blobs = json!({
            "accountName": "a",
            "containerName": "c",
            "relativeMountPath": "c",
            "sasKey": sas,
        });
        json!({"mountConfiguration": [{"azureBlobFileSystemConfiguration": blobs}]})
    };
    let private = json!({"publicIPAddressConfiguration": {"provision": "NoPublicIPAddresses"}});

    for (more, refused) in [
        (machine("diskEncryptionConfiguration", json!({"targets": ["OsDisk"]})), Some("targets")),
        (machine("diskEncryptionConfiguration", json!({"targets": []})), None),
        (machine("securityProfile", json!({"encryptionAtHost": "true"})), Some("encryptionAtHost")),
        (machine("securityProfile", json!({"encryptionAtHost": false})), None),
        (port("deny", "*"), Some("networkSecurityGroupRules")),
        (port("allow", "10.0.0.0/8"), Some("networkSecurityGroupRules")),
        (port("Allow", "Internet"), None),
        (json!({"networkConfiguration": private}), Some("provision")),
        (share("-o ro"), Some("mountOptions")),
        (share("-o vers=4"), None),
        (container("?sv=2024-11-04&sp=rl&sig=x"), Some("sasKey")),
        (container("sp=racwdl&spr=https&sig=x"), None),
    ] {
        let added = pool::add(&with(pool_body(), more.clone())).map(drop);
        let patched = pool::patch(more.to_string().as_bytes()).map(drop);

        for outcome in [added, patched] {
            let path = outcome.is_err().then(|| fault(outcome).1);
            assert_eq!(path.as_deref().and_then(|path| path.rsplit('.').next()), refused, "{more}");
        }
    }
}

#[test]
fn windows_images_are_taken_and_marked() {
    let windows = json!({"virtualMachineConfiguration": {
        "imageReference": {
            "publisher": "MicrosoftWindowsServer",
            "offer": "WindowsServer",
            "sku": "2022-datacenter",
        },
        "nodeAgentSKUId": "batch.node.windows amd64",
    }});
    assert!(!pool::add(&with(pool_body(), windows)).unwrap().image_servable);
    let classic = json!({
        "virtualMachineConfiguration": null,
        "cloudServiceConfiguration": {"osFamily": "6"},
    });
    assert!(!pool::add(&with(pool_body(), classic)).unwrap().image_servable);
    let older = json!({"maxTasksPerNode": "4"});
    assert_eq!(pool::add(&with(pool_body(), older)).unwrap().task_slots_per_node, 4);
}

#[test]
fn pool_changes() {
    let patch = pool::patch(br#"{"metadata": [], "startTask": {"commandLine": "echo"}}"#).unwrap();
    assert_eq!(patch.metadata, Some(Vec::new()));
    assert!(matches!(patch.start_task, Some(Some(_))));
    assert_eq!((patch.vm_size, patch.others), (None, None));
    let all = pool::update_properties(
        br#"{"applicationPackageReferences":[],"metadata":[],"certificateReferences":[]}"#,
    );
    let all = all.unwrap();
    assert_eq!((all.start_task, all.packages), (Some(None), Some(Vec::new())));
    assert_eq!(
        fault(pool::update_properties(br#"{"metadata":[]}"#)).0,
        Code::MissingRequiredProperty
    );
    let resize =
        pool::resize(br#"{"targetDedicatedNodes": 3, "nodeDeallocationOption": "TaskCompletion"}"#)
            .unwrap();
    assert_eq!(resize.dedicated, Some(3));
    assert_eq!(resize.low_priority, None);
    assert_eq!(resize.option, DeallocationOption::TaskCompletion);
    assert_eq!(fault(pool::resize(b"{}")).0, Code::MissingRequiredProperty);
    assert_eq!(fault(pool::resize(b"")).0, Code::InvalidRequestBody);
}

fn job_body() -> Value {
    json!({"id": "Job-1", "poolInfo": {"poolId": "P"}})
}

#[test]
fn a_plain_job_gets_every_default() {
    let spec = job::add(&with(job_body(), json!({}))).unwrap();
    let expected = JobSpec {
        priority: 0,
        max_parallel_tasks: -1,
        constraints: JobConstraints::default(),
        on_all_tasks_complete: AllTasksAction::NoAction,
        on_task_failure: TaskFailureAction::NoAction,
        uses_task_dependencies: false,
        allow_task_preemption: false,
        ..JobSpec::new(JobId::new("job-1").unwrap(), PoolId::new("p").unwrap())
    };
    assert_eq!(spec, expected);
}

#[test]
fn jobs_are_refused_by_code_and_member() {
    let task = json!({"id": "m", "commandLine": "x"});
    let table = [
        (json!({"id": "s:job-1"}), Code::InvalidPropertyValue, "id"),
        (json!({"poolInfo": null}), Code::MissingRequiredProperty, "poolInfo"),
        (json!({"poolInfo": {}}), Code::InvalidPropertyValue, "poolInfo"),
        (
            json!({"poolInfo": {
                "poolId": "p",
                "autoPoolSpecification": {"poolLifetimeOption": "job"},
            }}),
            Code::InvalidPropertyValue,
            "poolInfo",
        ),
        (
            json!({"poolInfo": {"autoPoolSpecification": {"poolLifetimeOption": "Job"}}}),
            Code::MissingRequiredProperty,
            "poolInfo.autoPoolSpecification.pool",
        ),
        (json!({"priority": 1001}), Code::OutOfRangePriority, "priority"),
        (json!({"priority": -100_000}), Code::OutOfRangePriority, "priority"),
        (json!({"maxParallelTasks": 0}), Code::InvalidPropertyValue, "maxParallelTasks"),
        (
            json!({"constraints": {"maxTaskRetryCount": -2}}),
            Code::InvalidConstraintValue,
            "constraints.maxTaskRetryCount",
        ),
        (
            json!({"constraints": {"maxWallClockTime": "PT0S"}}),
            Code::InvalidConstraintValue,
            "constraints.maxWallClockTime",
        ),
        (
            json!({"onAllTasksComplete": "explode"}),
            Code::InvalidPropertyValue,
            "onAllTasksComplete",
        ),
        (
            json!({"jobManagerTask": {"id": "m"}}),
            Code::MissingRequiredProperty,
            "jobManagerTask.commandLine",
        ),
        (
            json!({"jobManagerTask": {"commandLine": "x"}}),
            Code::MissingRequiredProperty,
            "jobManagerTask.id",
        ),
        (json!({"jobReleaseTask": task}), Code::InvalidPropertyValue, "jobReleaseTask"),
        (
            json!({"commonEnvironmentSettings": [{"name": "A=B", "value": ""}]}),
            Code::InvalidPropertyValue,
            "commonEnvironmentSettings[0].name",
        ),
    ];
    for (more, code, name) in table {
        assert_eq!(
            fault(job::add(&with(job_body(), more.clone()))),
            (code, name.to_owned()),
            "{more}"
        );
    }
}

#[test]
fn a_put_fills_in_what_a_patch_keeps() {
    let patch = job::patch(br#"{"priority": "5"}"#).unwrap();
    assert_eq!(patch.auto_pool, None);
    assert_eq!(patch.priority, Some(5));
    assert_eq!((patch.max_parallel_tasks, patch.constraints, patch.metadata), (None, None, None));
    // A whole job, as a newer client reads it and sends it back.
    let whole = json!({
        "id": "j",
        "url": "u",
        "eTag": "0x1",
        "state": "active",
        "creationTime": "2025-01-01T00:00:00Z",
        "executionInfo": {"startTime": "2025-01-01T00:00:00Z"},
        "poolInfo": {"poolId": "q"},
        "priority": 7,
        "jobManagerTask": {"id": "m", "commandLine": "x"},
    });
    let put = job::put(whole.to_string().as_bytes()).unwrap();
    assert_eq!(put.priority, Some(7));
    assert_eq!(put.pool, Some(PoolId::new("q").unwrap()));
    assert_eq!(put.max_parallel_tasks, Some(-1));
    assert_eq!(put.constraints, Some(JobConstraints::default()));
    assert_eq!(put.metadata, Some(Vec::new()));
    assert_eq!(put.on_all_tasks_complete, Some(AllTasksAction::NoAction));
    assert_eq!(fault(job::put(b"{}")), (Code::MissingRequiredProperty, "poolInfo".to_owned()));
}

#[test]
fn job_actions() {
    assert_eq!(job::disable(br#"{"disableTasks":"Requeue"}"#), Ok(DisableTasks::Requeue));
    assert_eq!(fault(job::disable(b"{}")).0, Code::MissingRequiredProperty);
    assert_eq!(job::terminate(b""), Ok(None));
    assert_eq!(job::terminate(b" {} "), Ok(None));
    assert_eq!(job::terminate(br#"{"terminateReason":"enough"}"#), Ok(Some("enough".to_owned())));
}

fn task_body() -> Value {
    json!({"id": "t1", "commandLine": "/bin/true"})
}

#[test]
fn tasks_with_files_and_constraints() {
    let more = json!({
        "requiredSlots": 2,
        "constraints": {
            "maxWallClockTime": "PT1H",
            "retentionTime": "PT0S",
            "maxTaskRetryCount": 3,
        },
        "environmentSettings": [{"name": "A", "value": "1"}, {"name": "B"}],
        "userIdentity": {"autoUser": {"scope": "Task", "elevationLevel": "Admin"}},
        "affinityInfo": {"affinityId": "TVM:tvm-1"},
        "resourceFiles": [
            {"httpUrl": "http://h/f", "filePath": "in/f", "fileMode": "0755"},
            {"storageContainerUrl": "http://h/c?sas", "blobPrefix": "p/", "filePath": "d"},
            {"autoStorageContainerName": "c"},
        ],
        "outputFiles": [{
            "filePattern": "../std*.txt",
            "destination": {
                "container": {
                    "containerUrl": "http://h/c?sas",
                    "path": "t1",
                    "uploadHeaders": [
                        {"name": "x-ms-blob-content-type", "value": "text/plain"},
                        {"name": "X-ms-meta-Run", "value": "7"},
                    ],
                },
            },
            "uploadOptions": {"uploadCondition": "TaskSuccess"},
        }],
        "dependsOn": {"taskIds": []},
        "exitConditions": {},
        "applicationPackageReferences": [],
    });
    let add = task::add(&with(task_body(), more)).unwrap();
    assert!(add.ties.is_empty());
    assert_eq!((add.slots, add.max_retry_count), (2, Some(3)));
    assert_eq!((add.max_wall_clock, add.retention), (Span::from_secs(3600), Span::default()));
    let spec = add.spec;
    assert_eq!(spec.environment[1], EnvironmentSetting { name: "B".into(), value: String::new() });
    let identity =
        UserIdentity::AutoUser { scope: AutoUserScope::Task, elevation: ElevationLevel::Admin };
    assert_eq!(spec.user_identity, identity);
    assert_eq!(spec.affinity_id, "TVM:tvm-1");
    assert_eq!(spec.resource_files[0].file_mode, 0o755);
    let source = ResourceSource::ContainerUrl { url: "http://h/c?sas".into(), prefix: "p/".into() };
    assert_eq!(spec.resource_files[1].source, source);
    assert_eq!(spec.output_files[0].condition, UploadCondition::TaskSuccess);
    assert_eq!(spec.output_files[0].destination.headers.len(), 2);
}

#[test]
fn tasks_are_refused_by_code_and_member() {
    let file = |file: Value| json!({"resourceFiles": [file]});
    let output = |container: Value| {
        json!({"outputFiles": [{
            "filePattern": "x",
            "destination": {"container": container},
        }]})
    };
    let table = [
        (json!({"id": null}), Code::MissingRequiredProperty, "id"),
        (json!({"commandLine": null}), Code::MissingRequiredProperty, "commandLine"),
        (json!({"commandLine": "a\u{0}b"}), Code::InvalidPropertyValue, "commandLine"),
        (json!({"requiredSlots": 0}), Code::InvalidPropertyValue, "requiredSlots"),
        (
            json!({"constraints": {"maxTaskRetryCount": -2}}),
            Code::InvalidConstraintValue,
            "constraints.maxTaskRetryCount",
        ),
        (
            json!({"constraints": {"retentionTime": "-PT1S"}}),
            Code::InvalidConstraintValue,
            "constraints.retentionTime",
        ),
        (
            json!({"constraints": {"maxWallClockTime": "PT0S"}}),
            Code::InvalidConstraintValue,
            "constraints.maxWallClockTime",
        ),
        (file(json!({"httpUrl": "http://h/f"})), Code::InvalidPropertyValue, "resourceFiles[0]"),
        (file(json!({"filePath": "f"})), Code::InvalidPropertyValue, "resourceFiles[0]"),
        (
            file(json!({"httpUrl": "u", "storageContainerUrl": "u", "filePath": "f"})),
            Code::InvalidPropertyValue,
            "resourceFiles[0]",
        ),
        (
            file(json!({"httpUrl": "u", "filePath": "f", "blobPrefix": "p"})),
            Code::InvalidPropertyValue,
            "resourceFiles[0]",
        ),
        (
            file(json!({"httpUrl": "u", "filePath": "a/../../b"})),
            Code::InvalidPropertyValue,
            "resourceFiles[0].filePath",
        ),
        (
            file(json!({"autoStorageContainerName": "c", "filePath": "/etc"})),
            Code::InvalidPropertyValue,
            "resourceFiles[0].filePath",
        ),
        (
            file(json!({"httpUrl": "u", "filePath": "f", "fileMode": "0999"})),
            Code::InvalidPropertyValue,
            "resourceFiles[0].fileMode",
        ),
        (
            output(json!({})),
            Code::MissingRequiredProperty,
            "outputFiles[0].destination.container.containerUrl",
        ),
        (
            output(
                json!({"containerUrl": "u", "uploadHeaders": [{"name": "If-Match", "value": ""}]}),
            ),
            Code::InvalidPropertyValue,
            "outputFiles[0].destination.container.uploadHeaders[0].name",
        ),
        (
            output(json!({
                "containerUrl": "u",
                "uploadHeaders": [{"name": "x-ms-tags", "value": "a=1&a=2"}],
            })),
            Code::InvalidPropertyValue,
            "outputFiles[0].destination.container.uploadHeaders[0].value",
        ),
        (json!({"userIdentity": {}}), Code::InvalidPropertyValue, "userIdentity"),
        (
            json!({"dependsOn": {"taskIds": ["a", "b c"]}}),
            Code::InvalidPropertyValue,
            "dependsOn.taskIds",
        ),
        (
            json!({"dependsOn": {"taskIds": vec!["x".repeat(64); 1_001]}}),
            Code::TaskDependencyListTooLong,
            "dependsOn.taskIds",
        ),
        (
            json!({"dependsOn": {
                "taskIdRanges": [{"start": 1, "end": 2}, {"start": 3, "end": 2}],
            }}),
            Code::InvalidPropertyValue,
            "dependsOn.taskIdRanges[1].start",
        ),
        (
            json!({"dependsOn": {"taskIdRanges": vec![json!({"start": 1, "end": 1}); 1_001]}}),
            Code::TaskDependencyRangesTooLong,
            "dependsOn.taskIdRanges",
        ),
        (
            json!({"exitConditions": {"exitCodes": [{"code": 1}]}}),
            Code::MissingRequiredProperty,
            "exitConditions.exitCodes[0].exitOptions",
        ),
        (
            json!({"exitConditions": {
                "exitCodeRanges": [{"start": 2, "end": 1, "exitOptions": {}}],
            }}),
            Code::InvalidPropertyValue,
            "exitConditions.exitCodeRanges[0].start",
        ),
        (
            json!({"exitConditions": {"default": {"jobAction": "explode"}}}),
            Code::InvalidPropertyValue,
            "exitConditions.default.jobAction",
        ),
        (
            json!({"multiInstanceSettings": {"numberOfInstances": 2}}),
            Code::MissingRequiredProperty,
            "multiInstanceSettings.coordinationCommandLine",
        ),
        (
            json!({"multiInstanceSettings": {
                "coordinationCommandLine": "x",
                "numberOfInstances": 0,
            }}),
            Code::InvalidPropertyValue,
            "multiInstanceSettings.numberOfInstances",
        ),
        (
            json!({"multiInstanceSettings": {"coordinationCommandLine": "x"}, "requiredSlots": 2}),
            Code::InvalidPropertyValue,
            "requiredSlots",
        ),
        (
            json!({"containerSettings": {"imageName": "x", "containerHostBatchBindMounts": []}}),
            Code::InvalidPropertyValue,
            "containerSettings.workingDirectory",
        ),
        (
            json!({"containerSettings": {"imageName": "--privileged"}}),
            Code::InvalidPropertyValue,
            "containerSettings.imageName",
        ),
    ];
    for (more, code, name) in table {
        assert_eq!(
            fault(task::add(&with(task_body(), more.clone()))),
            (code, name.to_owned()),
            "{more}"
        );
    }
}

#[test]
fn a_collection_fails_whole_or_by_item() {
    let body = |items: Value| json!({"value": items}).to_string().into_bytes();
    let items = task::collection(&body(json!([
        {"id": "a", "commandLine": "x"},
        {"id": "b c", "commandLine": "x"},
        {"id": "d"},
        {
            "id": "e",
            "commandLine": "x",
            "containerSettings": {
                "imageName": "x",
                "registry": {"identityReference": {"resourceId": "r"}},
            },
        },
    ])))
    .unwrap();
    let codes: Vec<_> = items
        .iter()
        .map(|item| (item.id.as_str(), item.task.as_ref().err().map(|error| error.code)))
        .collect();
    assert_eq!(
        codes,
        [
            ("a", None),
            ("b c", Some(Code::InvalidPropertyValue)),
            ("d", Some(Code::MissingRequiredProperty)),
            ("e", None),
        ]
    );
    assert_eq!(task::collection(&body(json!([]))), Ok(Vec::new()));
    let many: Vec<Value> =
        (0..101).map(|n| json!({"id": n.to_string(), "commandLine": "x"})).collect();
    let refused = [
        (body(json!(many)), Code::InvalidPropertyValue),
        (body(json!([{"id": "a", "commandLine": "x", "what": 1}])), Code::UnsupportedProperty),
        (body(json!([{"commandLine": "x"}])), Code::MissingRequiredProperty),
        (body(json!([7])), Code::InvalidRequestBody),
        (b"{\"value\": [".to_vec(), Code::InvalidRequestBody),
        (b"[]".to_vec(), Code::InvalidRequestBody),
        (b"{}".to_vec(), Code::MissingRequiredProperty),
        (br#"{"value": [], "x": 1}"#.to_vec(), Code::UnsupportedProperty),
    ];
    for (body, code) in refused {
        assert_eq!(
            fault(task::collection(&body)).0,
            code,
            "{}",
            String::from_utf8_lossy(&body[..40.min(body.len())])
        );
    }
}

#[test]
fn task_updates() {
    let defaults = (Span::UNLIMITED, TaskConstraints::DEFAULT_RETENTION, None);
    assert_eq!(task::put(b"{}"), Ok(defaults));
    let whole = json!({"id": "t", "state": "active", "constraints": {"maxTaskRetryCount": 2}});
    assert_eq!(task::put(whole.to_string().as_bytes()), Ok((defaults.0, defaults.1, Some(2))));
}

proptest::proptest! {
    /// Arbitrary bytes are accepted or refused, and never cause a panic.
    #[test]
    fn no_body_makes_it_panic(
        bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..200),
    ) {
        let _ = (pool::add(&bytes), job::add(&bytes), task::add(&bytes), task::collection(&bytes));
    }
}
