//! Tests of jobs and their task counts.

use super::server::{Server, conforms};
use crate::actors::job_retention::sweep;
use lote_core::state::Action;
use lote_core::state::blobs::BlobAction;
use lote_core::state::testing::{ACCOUNT, START, World, exited, job_spec};
use lote_types::model::{FILES_METADATA, MetadataItem};
use lote_types::protocol::host::{AttemptEnd, AttemptReport};
use serde_json::{Value, json};

#[actix_rt::test]
async fn a_job_is_read_back_as_the_model_says() {
    let server = Server::new();
    let body = json!({
        "id": "Job-1",
        "displayName": "d",
        "poolInfo": {"poolId": "later"},
        "priority": 5,
        "commonEnvironmentSettings": [{"name": "A", "value": "1"}],
        "metadata": [{"name": "n", "value": "v"}],
        "networkConfiguration": {"subnetId": "/subscriptions/x", "skipWithdrawFromVNet": "true"},
    });
    let made = server.post("/jobs", body).await.expect(201);
    let got = server.get("/jobs/JOB-1").await.expect(200);
    assert_eq!(got.header("etag"), made.header("etag"));
    let job = got.json();
    conforms("BatchJob", &job);
    let expected = json!({
        "odata.metadata": "http://batch.test:1/$metadata#jobs/@Element",
        "id": "Job-1",
        "displayName": "d",
        "url": "http://batch.test:1/jobs/Job-1",
        "state": "active",
        "priority": 5,
        "maxParallelTasks": -1,
        "allowTaskPreemption": false,
        "usesTaskDependencies": false,
        "constraints": {"maxWallClockTime": "P10675199DT2H48M5.4775807S", "maxTaskRetryCount": 0},
        "onAllTasksComplete": "noaction",
        "onTaskFailure": "noaction",
        "poolInfo": {"poolId": "later"},
        "commonEnvironmentSettings": [{"name": "A", "value": "1"}],
        "metadata": [{"name": "n", "value": "v"}],
        "networkConfiguration": {"subnetId": "/subscriptions/x", "skipWithdrawFromVNet": true},
        "executionInfo": {"startTime": job["creationTime"], "poolId": "later"},
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&job[name], value, "{name}");
    }
    assert!(job.get("previousState").is_none());
    server
        .post("/jobs", json!({"id": "job-1", "poolInfo": {"poolId": "p"}}))
        .await
        .refused(409, "JobExists");
}

/// Responses never contain passwords, so a job that a client reads and sends back has none.
#[actix_rt::test]
async fn a_job_with_secrets_in_its_pool_is_put_back_as_it_was_read() {
    let server = Server::new();
    let registry = json!({"registryServer": "r:5000", "username": "u", "password": "p"});
    let machine = json!({
        "imageReference": {"publisher": "canonical", "offer": "ubuntuserver", "sku": "18.04-lts"},
        "nodeAgentSKUId": "batch.node.ubuntu 18.04",
        "containerConfiguration": {"type": "dockerCompatible", "containerRegistries": [registry]}
    });
    let pool = json!({
        "vmSize": "standard_a1_v2",
        "targetDedicatedNodes": 1,
        "virtualMachineConfiguration": machine,
        "userAccounts": [{"name": "someone", "password": "p"}],
    });
    let auto = json!({"poolLifetimeOption": "job", "keepAlive": false, "pool": pool});
    let body = json!({"id": "j", "poolInfo": {"autoPoolSpecification": auto}});
    server.post("/jobs", body).await.expect(201);
    let mut job = server.get("/jobs/j").await.json();
    assert!(!job.to_string().contains("password"));
    job.as_object_mut().unwrap().remove("odata.metadata");
    job["priority"] = json!(9);
    server.send("PUT", "/jobs/j", job.to_string().as_bytes(), &[]).await.expect(200);
    assert_eq!(server.get("/jobs/j").await.json()["priority"], 9);
    job["poolInfo"]["autoPoolSpecification"]["pool"]["vmSize"] = json!("standard_d2s_v3");
    let changed = server.send("PUT", "/jobs/j", job.to_string().as_bytes(), &[]).await;
    changed.refused(409, "OperationInvalidForCurrentState");
}

#[actix_rt::test]
async fn a_job_is_patched_put_and_moved_through_its_states() {
    let server = Server::new();
    server
        .post("/jobs", json!({"id": "j", "poolInfo": {"poolId": "p"}, "priority": 3}))
        .await
        .expect(201);
    server.send("PATCH", "/jobs/j", br#"{"maxParallelTasks": 4}"#, &[]).await.expect(200);
    let job = server.get("/jobs/j").await.json();
    assert_eq!((&job["priority"], &job["maxParallelTasks"]), (&json!(3), &json!(4)));
    // A newer client PUTs the whole job as it read it.
    let mut whole = job.clone();
    whole.as_object_mut().unwrap().remove("odata.metadata");
    whole["priority"] = json!(9);
    let body = whole.to_string();
    server.send("PUT", "/jobs/j", body.as_bytes(), &[]).await.expect(200);
    assert_eq!(server.get("/jobs/j").await.json()["priority"], 9);
    server.send("PUT", "/jobs/j", br#"{"poolInfo": {"poolId": "p"}}"#, &[]).await.expect(200);
    let job = server.get("/jobs/j").await.json();
    assert_eq!((&job["priority"], &job["maxParallelTasks"]), (&json!(0), &json!(-1)));

    server.post("/jobs/j/disable", json!({})).await.refused(400, "MissingRequiredProperty");
    server.post("/jobs/j/disable", json!({"disableTasks": "Wait"})).await.expect(202);
    let job = server.get("/jobs/j").await.json();
    conforms("BatchJob", &job);
    assert!(["disabling", "disabled"].contains(&job["state"].as_str().unwrap()));
    assert_eq!(job["previousState"], "active");
    server.send("POST", "/jobs/j/enable", b"", &[]).await.expect(202);
    server.post("/jobs/j/terminate", json!({"terminateReason": "enough"})).await.expect(202);
    assert_eq!(server.get("/jobs/j").await.json()["executionInfo"]["terminateReason"], "enough");
    let again = server.send("POST", "/jobs/j/enable", b"", &[]).await.expect(409);
    assert!(["JobBeingTerminated", "JobCompleted"].contains(&again.code().as_str()));
    server.send("DELETE", "/jobs/j?force=true", b"", &[]).await.expect(202);
    server.send("DELETE", "/jobs/none", b"", &[]).await.refused(404, "JobNotFound");
    server.send("DELETE", "/jobs/bad%20name", b"", &[]).await.refused(404, "JobNotFound");
}

#[actix_rt::test]
async fn counts_of_tasks() {
    let server = Server::new();
    server.post("/jobs", json!({"id": "j", "poolInfo": {"poolId": "p"}})).await.expect(201);
    let tasks: Vec<Value> = (0..3)
        .map(|n| json!({"id": n.to_string(), "commandLine": "x", "requiredSlots": 2}))
        .collect();
    server.post("/jobs/j/addtaskcollection", json!({"value": tasks})).await.expect(200);
    server.send("POST", "/jobs/j/tasks/1/terminate", b"", &[]).await.expect(204);
    let counts = server.get("/jobs/j/taskcounts").await.expect(200).json();
    conforms("BatchTaskCountsResult", &counts);
    assert_eq!(
        counts["taskCounts"],
        json!({"active": 2, "running": 0, "completed": 1, "succeeded": 0, "failed": 1})
    );
    assert_eq!(
        counts["taskSlotCounts"],
        json!({"active": 4, "running": 0, "completed": 2, "succeeded": 0, "failed": 2})
    );
    let old = "/jobs/j/taskcounts?api-version=2019-08-01.10.0";
    let old = server.send_signed("GET", old, b"", &[]).await.expect(200).json();
    assert_eq!(
        (&old["active"], &old["completed"], &old["taskCounts"]),
        (&json!(2), &json!(1), &Value::Null)
    );
    server.get("/jobs/none/taskcounts").await.refused(404, "JobNotFound");
}

#[actix_rt::test]
async fn job_lists_are_filtered_by_state_and_time() {
    let server = Server::new();
    for n in 0..5 {
        server
            .post(
                "/jobs",
                json!({"id": format!("j{n}"), "poolInfo": {"poolId": format!("p{}", n % 2)}}),
            )
            .await
            .expect(201);
    }
    server.post("/jobs/j2/terminate", json!({})).await.expect(202);
    let made = server.get("/jobs/j3").await.json()["creationTime"].as_str().unwrap().to_owned();
    let ids = |items: Vec<Value>| {
        items
            .iter()
            .map(|item| item["id"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
            .join(",")
    };
    for (filter, expected) in [
        ("state eq 'active'".to_owned(), "j0,j1,j3,j4"),
        ("executionInfo/poolId eq 'P1' and state ne 'deleting'".to_owned(), "j1,j3"),
        (format!("creationTime ge DateTime'{made}'"), "j3,j4"),
        (format!("(id eq 'j0') or (creationTime gt datetime'{made}')"), "j0,j4"),
    ] {
        let target = format!("/jobs?maxresults=2&$filter={}", filter.replace(' ', "%20"));
        assert_eq!(ids(server.walk(&target).await.0), expected, "{filter}");
    }
}

#[actix_rt::test]
async fn schedules_are_filtered_by_their_times() {
    let server = Server::new();
    let job = json!({"poolInfo": {"poolId": "p"}});
    for (id, schedule) in [
        ("a", json!({"doNotRunUntil": "2100-01-01T00:00:00Z"})),
        ("b", json!({"doNotRunAfter": "2100-01-01T00:00:00Z"})),
        ("c", json!({"doNotRunAfter": "2000-01-01T00:00:00Z"})),
    ] {
        let body = json!({"id": id, "schedule": schedule, "jobSpecification": job});
        server.post("/jobschedules", body).await.expect(201);
    }
    for (filter, expected) in [
        ("schedule/doNotRunUntil gt datetime'2099-01-01'", "a"),
        ("schedule/doNotRunAfter gt datetime'2099-01-01'", "b"),
        // Schedule `c` ended immediately, because its `doNotRunAfter` is in the past.
        ("executionInfo/endTime gt datetime'2001-01-01'", "c"),
    ] {
        let target = format!("/jobschedules?$filter={}", filter.replace(' ', "%20"));
        let found = server.get(&target).await.expect(200).json();
        let ids: Vec<&Value> =
            found["value"].as_array().unwrap().iter().map(|item| &item["id"]).collect();
        assert_eq!(ids, [expected], "{filter}");
    }
}

#[actix_rt::test]
async fn a_schedule_is_deleted_by_force() {
    let mut world = World::new();
    world.pool("p", 1, 1);
    let node = world.nodes("p")[0];
    let server = Server::over(world);
    let task = json!({"commandLine": "x"});
    let job =
        json!({"poolInfo": {"poolId": "p"}, "jobPreparationTask": task, "jobReleaseTask": task});
    server
        .post("/jobschedules", json!({"id": "s", "schedule": {}, "jobSpecification": job}))
        .await
        .expect(201);
    server.post("/jobs/s:job-1/tasks", json!({"id": "t", "commandLine": "x"})).await.expect(201);
    // The node finishes job preparation, so a release task is due there. This test never runs the
    // release task.
    let tasks = server.engine.read(|cluster| cluster.all_tasks().map(|task| task.key).collect());
    server.engine.propose(ACCOUNT, Action::Assign { node, tasks }).await.unwrap().unwrap();
    let attempt = server.engine.read(|cluster| cluster.all_chores().next().unwrap().attempt_ref());
    let end = AttemptEnd { at: START, outcome: exited(0) };
    let attempts = vec![AttemptReport { attempt, started: Some(START), end: Some(end) }];
    server.engine.propose(ACCOUNT, Action::Report { node, attempts }).await.unwrap().unwrap();
    server.send("DELETE", "/jobschedules/s?force=true", b"", &[]).await.expect(202);
    server.get("/jobschedules/s").await.refused(404, "JobScheduleNotFound");
}

#[actix_rt::test]
async fn old_jobs_are_deleted_with_files_that_no_other_names() {
    let mut w = World::new();
    let own = "lote-files-own";
    let common = "lote-files-common";
    let hers = "lote-files-hers";
    for (name, owner) in [(own, None), (common, None), ("thesis", None), (hers, Some("ann"))] {
        let metadata = lote_core::state::blobs::owners::with_owner(
            Vec::new(),
            owner.map(lote_types::model::Owner::named).as_ref(),
        );
        w.ok(Action::Blob(Box::new(BlobAction::ContainerCreate {
            name: name.to_owned(),
            metadata,
        })));
    }
    for (id, files, others) in [
        ("old", own, ""),
        ("shares", common, ""),
        ("kept", common, r#"{"keep":true}"#),
        ("names-any", "thesis", ""),
        ("names-hers", hers, r#"{"owner":"bob"}"#),
    ] {
        let mut spec = job_spec(id, "p");
        spec.metadata =
            vec![MetadataItem { name: FILES_METADATA.to_owned(), value: files.to_owned() }];
        spec.others = others.parse().unwrap();
        w.job_with(spec);
        w.terminate(id).unwrap();
    }
    w.obey();
    let server = Server::over(w);
    assert!(sweep(&server.engine, ACCOUNT, u64::MAX / 2).await.unwrap());
    let is_there = async |id: &str| {
        let job = server.get(&format!("/jobs/{id}")).await;
        job.status == 200 && job.json()["state"] != "deleting"
    };
    assert!(is_there("old").await, "it is young");
    assert!(sweep(&server.engine, ACCOUNT, 0).await.unwrap());
    assert_eq!(
        [is_there("old").await, is_there("shares").await, is_there("kept").await],
        [false, false, true]
    );
    for (name, is_gone) in [(own, true), (common, false), ("thesis", false), (hers, false)] {
        let create =
            BlobAction::ContainerCreate { name: name.to_owned(), metadata: Default::default() };
        let again = server.engine.propose(ACCOUNT, Action::Blob(Box::new(create))).await.unwrap();
        assert_eq!(again.is_ok(), is_gone, "{name}");
    }
}
