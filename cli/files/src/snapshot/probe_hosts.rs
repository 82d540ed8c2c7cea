//! Asks the cluster which hosts have the submitter's folder.

use super::placement::{JobRequirements, is_silent};
use futures::future::LocalBoxFuture;
use lote_api::file_storage::submitter_folder::{
    COURIER_ONLY_QUERY, FolderProbe, FolderProbeResults, UNSEEN_JOBS_QUERY, UnseenJob,
    WAIT_FOR_ALL_QUERY,
};
use lote_api::job_control::submission::Submission;
use lote_api::routes::{self, RouteRequest};
use lote_client::Client;
use lote_client::connection::outage_retry;
use lote_client::identity::run_as_submitter;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_shared::machine_id;
use lote_types::protocol::folder::marker_name;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The `statfs` types of the file systems that several machines can mount.
const SHARED_FILE_SYSTEMS: [u32; 14] = [
    0x0000_6969, // NFS
    0xFF53_4D42, // CIFS
    0xFE53_4D42, // SMB2
    0x6573_5546, // FUSE, as for sshfs and GlusterFS
    0x0BD0_0BD0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0x00C3_6400, // Ceph
    0x5346_414F, // OpenAFS
    0x6B41_4653, // kAFS
    0x0116_1970, // GFS2
    0x7461_636F, // OCFS2
    0xAAD7_AAEA, // PanFS
    0x1803_1977, // WekaFS
];

/// A marker file that tells the submitter's folder apart from a copy or a cloned disk.
struct MarkerFile(PathBuf);

impl Drop for MarkerFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Asks the hosts that the job may use. If a missing answer matters, asks again and waits longer.
pub async fn probe(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: &Submission,
    folder: &str,
    requirements: &JobRequirements,
) -> anyhow::Result<FolderProbeResults> {
    let (request, _marker) = prepare_probe(submission, folder);

    let mut results = send_probe(client, person, &[], &request).await?;
    if requirements.depends_on_silent_hosts(&results) {
        results = send_probe(client, person, &[WAIT_FOR_ALL_QUERY], &request).await?;
    }

    // A lost host counts only if the job has to wait for it.
    if !requirements.can_run_on(results.hosts.iter()) {
        let awaited =
            results.lost.extract_if(.., |host| is_silent(host) && requirements.fits(host));
        results.hosts.extend(awaited);
    }
    Ok(results)
}

/// Asks the hosts that the job may use, and waits for all their answers.
pub async fn probe_and_wait(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: &Submission,
    folder: &str,
) -> anyhow::Result<FolderProbeResults> {
    let (request, _marker) = prepare_probe(submission, folder);
    send_probe(client, person, &[WAIT_FOR_ALL_QUERY], &request).await
}

/// Finds the worker of this machine that will write the job's results, and asks no other host.
pub async fn find_courier(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    submission: &Submission,
    folder: &str,
) -> anyhow::Result<FolderProbeResults> {
    let (request, _marker) = prepare_probe(submission, folder);
    // The worker may be restarting, and without it no result comes back by itself.
    send_probe(client, person, &[COURIER_ONLY_QUERY, WAIT_FOR_ALL_QUERY], &request).await
}

/// Puts a marker into the folder, and builds the request that looks for the marker.
fn prepare_probe(submission: &Submission, folder: &str) -> (FolderProbe, Option<MarkerFile>) {
    let number = rand::random();
    let path = Path::new(folder).join(marker_name(number));
    let marker = File::create_new(&path).ok().map(|_| MarkerFile(path));

    let machine = match machine_id::hash() {
        id if id.is_empty() => vec![machine_id::kernel()],
        id => vec![machine_id::with_name(&id), id],
    };
    let request = FolderProbe {
        marker: marker.is_some().then_some(number),
        machine,
        ..describe_job(submission, folder)
    };
    (request, marker)
}

/// A request without a marker, for which the coordinator asks no host.
fn describe_job(submission: &Submission, folder: &str) -> FolderProbe {
    FolderProbe {
        folder: folder.to_owned(),
        pool: submission.pool.clone(),
        hosts: submission.hosts.clone().unwrap_or_default(),
        name: submission.name.clone().unwrap_or_default(),
        after: submission.start.after.clone(),
        ..FolderProbe::default()
    }
}

/// Lists the jobs whose results the job would lack in a snapshot. Ask before the folder is read, or
/// a job that ends in between would be neither listed nor in the snapshot.
pub async fn find_unseen_jobs(
    client: &Client,
    submission: &Submission,
    folder: &str,
) -> anyhow::Result<Vec<UnseenJob>> {
    let mut unseen =
        send_probe(client, None, &[UNSEEN_JOBS_QUERY], &describe_job(submission, folder))
            .await?
            .unseen;

    // A job that is resumed sees its own earlier runs.
    unseen.retain(|job| !job.id.eq_ignore_ascii_case(&submission.id));
    Ok(unseen)
}

/// Whether a machine that joins later will lack the folder, and results can be written into it.
pub fn is_on_local_disk(folder: &str) -> bool {
    rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok()
        && rustix::fs::statfs(folder)
            .is_ok_and(|disk| !SHARED_FILE_SYSTEMS.contains(&(disk.f_type as u32)))
}

/// Returns what the coordinator knows about a pool's hosts without asking them.
pub async fn query_coordinator(client: &Client, pool: &str) -> anyhow::Result<FolderProbeResults> {
    send_probe(client, None, &[], &FolderProbe { pool: pool.to_owned(), ..FolderProbe::default() })
        .await
}

/// Like [`query_coordinator`], for the hosts that a job may use.
pub async fn query_for_job(
    client: &Client,
    submission: &Submission,
) -> anyhow::Result<FolderProbeResults> {
    send_probe(client, None, &[], &describe_job(submission, "")).await
}

fn send_probe<'a>(
    client: &'a Client,
    person: Option<&'a VouchedSubmitter>,
    options: &'a [&'a str],
    probe: &'a FolderProbe,
) -> LocalBoxFuture<'a, anyhow::Result<FolderProbeResults>> {
    Box::pin(async move {
        let request =
            options.iter().copied().fold(routes::PROBE_FOLDER.request(), RouteRequest::query_text);
        let request = run_as_submitter::vouched_request(request, person, probe).await?;
        outage_retry::with_retries(|| client.ask(request.clone())).await
    })
}
