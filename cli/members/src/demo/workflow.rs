//! The six steps of the demo. Each task counts the words of one text, and a last task merges the
//! counts.

use super::cluster::{CORES_PER_WORKER, DemoCluster, WORKERS};
use super::{application, word_count};
use anyhow::{Context, bail, ensure};
use lote_api::capacity::azure_pool;
use lote_api::file_storage::applications::ActivationRequest;
use lote_api::routes;
use lote_api::task_details::task_views::{TaskFilter, TaskQuery};
use lote_client::jobs::views;
use lote_client::{Client, azure_routes};
use lote_coordinator::auth::blob::sas::{self, ContainerSas};
use lote_shared::clock;
use lote_terminal::outln;
use lote_types::model::NodeError;
use lote_types::model::files::application::{APPLICATIONS_CONTAINER, blob_name};
use serde_json::{Value, json};

const TEXT_COUNT: usize = 24;
/// One task for each text, and the task that merges their counts.
const TASK_COUNT: usize = TEXT_COUNT + 1;
/// The leader is killed when this many tasks have completed.
const TASKS_BEFORE_KILL: usize = 6;

const TEXTS_CONTAINER: &str = "texts";
const COUNTS_CONTAINER: &str = "counts";
const MERGED_BLOB: &str = "merged.txt";
const APPLICATION: &str = "wordcount";
const APPLICATION_VERSION: &str = "1";
const POOL: &str = "demo";
const JOB: &str = "wordcount";
const SIGNATURE_LIFETIME_MS: u64 = 3_600_000;

pub async fn run(cluster: &mut DemoCluster<'_>) -> anyhow::Result<()> {
    let client = cluster.client.clone();
    let texts = word_count::split_texts(TEXT_COUNT);

    outln!("1. Upload the data");
    upload_texts(&client, &texts).await?;

    outln!("2. Upload the application");
    upload_application(&client).await?;

    outln!("3. Create a pool");
    create_pool(&client).await?;

    outln!("4. Create a job");
    create_job(&client).await?;

    outln!("5. Add tasks");
    add_tasks(&client).await?;

    outln!("6. Monitor the job and fetch the results");
    monitor_through_failover(cluster).await?;
    check_results(&client, &texts).await?;

    let downloaded = cluster.downloaded_bytes()?;
    outln!(
        "    The workers got {} bytes from each other and {} from a coordinator.",
        downloaded.from_workers,
        downloaded.from_coordinator
    );
    Ok(())
}

fn text_blob(number: usize) -> String {
    format!("part-{number:02}.txt")
}

fn count_task_id(number: usize) -> String {
    format!("count-{number:02}")
}

async fn upload_texts(client: &Client, texts: &[String]) -> anyhow::Result<()> {
    client.create_container(TEXTS_CONTAINER).await?;
    client.create_container(COUNTS_CONTAINER).await?;
    for (number, text) in texts.iter().enumerate() {
        client.put_blob(TEXTS_CONTAINER, &text_blob(number), text.clone().into_bytes()).await?;
    }

    outln!("    {} texts are in the storage container `{TEXTS_CONTAINER}`.", texts.len());
    Ok(())
}

async fn upload_application(client: &Client) -> anyhow::Result<()> {
    let package = application::package()?;
    let size_bytes = package.len();

    let blob = blob_name(&APPLICATION.parse()?, &APPLICATION_VERSION.parse()?);
    client.ensure_container(APPLICATIONS_CONTAINER).await?;
    client.put_blob(APPLICATIONS_CONTAINER, &blob, package).await?;
    let activation = routes::ACTIVATE_PACKAGE.at([APPLICATION, APPLICATION_VERSION]);
    client.call(activation.body(&ActivationRequest { is_default: true })?).await?;

    outln!("    The size of the package `{APPLICATION}` is {size_bytes} bytes.");
    Ok(())
}

async fn create_pool(client: &Client) -> anyhow::Result<()> {
    let mut pool = json!({
        "id": POOL,
        "virtualMachineConfiguration": azure_pool::vm_configuration(),
        "targetDedicatedNodes": WORKERS,
        "applicationPackageReferences": [{ "applicationId": APPLICATION }],
    });
    azure_pool::set_cores(&mut pool, CORES_PER_WORKER);
    client.call(azure_routes::create_pool(&pool, azure_pool::MACHINE_SYSTEM)?).await?;

    outln!("    The pool `{POOL}` has a node on each worker, which installs the package.");
    Ok(())
}

async fn create_job(client: &Client) -> anyhow::Result<()> {
    let job = json!({ "id": JOB, "poolInfo": { "poolId": POOL }, "usesTaskDependencies": true });
    client.call(azure_routes::ADD_JOB.request().creating(JOB).body(&job)?).await?;

    outln!("    The job `{JOB}` runs on that pool.");
    Ok(())
}

async fn add_tasks(client: &Client) -> anyhow::Result<()> {
    let mut tasks: Vec<Value> = (0..TEXT_COUNT).map(|number| count_task(client, number)).collect();
    tasks.push(merge_task(client));

    let request = azure_routes::ADD_TASKS.at([JOB]).body(&json!({ "value": tasks }))?;
    let response = client.ask(request).await?;
    for result in
        response["value"].as_array().context("the coordinator's reply does not list any tasks")?
    {
        ensure!(result["status"] == "success", "the coordinator rejected a task: {result}");
    }

    outln!(
        "    {TEXT_COUNT} tasks each count the words of one text, and a final task merges the \
         counts."
    );
    Ok(())
}

fn count_task(client: &Client, number: usize) -> Value {
    let blob = text_blob(number);
    let text_url = signed_url(client, TEXTS_CONTAINER, &format!("/{blob}"), "r");
    json!({
        "id": count_task_id(number),
        "commandLine": command_line("count.sh"),
        "resourceFiles": [{ "httpUrl": text_url, "filePath": "input.txt" }],
        "outputFiles": [counts_upload(client, &blob)],
    })
}

fn merge_task(client: &Client) -> Value {
    let count_tasks: Vec<String> = (0..TEXT_COUNT).map(count_task_id).collect();
    json!({
        "id": "merge",
        "commandLine": command_line("merge.sh"),
        "dependsOn": { "taskIds": count_tasks },
        "resourceFiles": [{
            "storageContainerUrl": signed_url(client, COUNTS_CONTAINER, "", "rl"),
            "blobPrefix": "part-",
            "filePath": "parts",
        }],
        "outputFiles": [counts_upload(client, MERGED_BLOB)],
    })
}

/// Runs a script of the package. The scripts need no right to execute, so /tmp may be `noexec`.
fn command_line(script: &str) -> String {
    format!(r#"/bin/sh -c '/bin/sh "$AZ_BATCH_APP_PACKAGE_{APPLICATION}/{script}"'"#)
}

/// The output file rule that stores a task's `counts.txt` as this blob.
fn counts_upload(client: &Client, blob: &str) -> Value {
    let container_url = signed_url(client, COUNTS_CONTAINER, "", "rcw");
    json!({
        "filePattern": "counts.txt",
        "destination": { "container": { "containerUrl": container_url, "path": blob } },
        "uploadOptions": { "uploadCondition": "tasksuccess" },
    })
}

/// A URL with a shared access signature for the container. `path` is empty or starts with `/`.
fn signed_url(client: &Client, container: &str, path: &str, permissions: &str) -> String {
    let signature = sas::sign_container(&ContainerSas {
        account: &client.account,
        key: &client.identity(),
        container,
        permissions,
        expiry: clock::wall().plus_ms(SIGNATURE_LIFETIME_MS),
        protocol: None,
    });
    format!("{}/{container}{path}?{signature}", client.blob_endpoint)
}

async fn monitor_through_failover(cluster: &mut DemoCluster<'_>) -> anyhow::Result<()> {
    let succeeded = wait_for_tasks(cluster, TASKS_BEFORE_KILL).await?;
    outln!("    {succeeded} of {TASK_COUNT} tasks have succeeded so far.");

    let killed = cluster.kill_leader().await?;
    let killed_at = clock::monotonic();
    outln!("    Killing the leader, {killed}, with SIGKILL.");

    let successor = cluster.leader().await?;
    let election = clock::monotonic() - killed_at;
    outln!("    {successor} took over after {:.1} s.", election.as_secs_f64());

    wait_for_tasks(cluster, TASK_COUNT).await?;
    outln!("    All {TASK_COUNT} tasks have succeeded.");
    Ok(())
}

/// Waits until this many tasks have succeeded, and returns their number. A failed task ends the
/// demo with its reason.
async fn wait_for_tasks(cluster: &mut DemoCluster<'_>, count: usize) -> anyhow::Result<u64> {
    loop {
        let progress = views::job_patiently(&cluster.client, JOB).await?;
        if progress.failed > 0 {
            bail!("a task failed: {}", first_failure(&cluster.client).await?);
        }
        if progress.succeeded >= count as u64 {
            return Ok(progress.succeeded);
        }
        check_disks(&cluster.client).await?;
        cluster.pause().await?;
    }
}

/// Tasks wait while the disk is nearly full, so the demo would only time out.
async fn check_disks(client: &Client) -> anyhow::Result<()> {
    let nodes = client.ask_patiently(azure_routes::LIST_NODES.at([POOL])).await?.elements;

    let mut errors = nodes.iter().flat_map(|node| &node.errors);
    match errors.find(|error| error.code == NodeError::DISK_FULL) {
        Some(error) => {
            bail!("{}; free some space, or use --data-dir to choose another disk", error.message)
        }
        None => Ok(()),
    }
}

async fn first_failure(client: &Client) -> anyhow::Result<String> {
    let query =
        TaskQuery { filter: Some(TaskFilter::Failed), limit: Some(1), ..TaskQuery::default() };
    let failed = views::tasks(client, JOB, query).await?.pop();
    let failed = failed.context(
        "internal error: the job reports a failed task, but none of its tasks has failed",
    )?;
    let reason = failed.failure_message().unwrap_or_default();
    Ok(format!("{}: {reason}", failed.id))
}

/// Compares the result of every task with the same count made in this process.
async fn check_results(client: &Client, texts: &[String]) -> anyhow::Result<()> {
    for (number, text) in texts.iter().enumerate() {
        check_counts(client, &text_blob(number), std::slice::from_ref(text)).await?;
    }
    check_counts(client, MERGED_BLOB, texts).await?;

    let word_count: u64 = word_count::count(texts).values().sum();
    outln!("    The texts have {word_count} words; all counts match those computed locally.");
    Ok(())
}

async fn check_counts(client: &Client, blob: &str, texts: &[String]) -> anyhow::Result<()> {
    let stored = client.get_blob(COUNTS_CONTAINER, blob).await?;
    let counts = word_count::parse(&String::from_utf8_lossy(&stored))?;
    ensure!(
        counts == word_count::count(texts),
        "the word counts in `{blob}` differ from the counts that were computed locally"
    );
    Ok(())
}
