//! Makes sure that a task runs in the submitter's folder: in place where the machines share it, or
//! else in a snapshot (`docs/guides/without-shared-files.md`).

mod base_python;
pub mod cancelled_files;
pub mod doctor_folder;
pub mod hash_cache;
pub(crate) mod ignore_rules;
pub(crate) mod ignored_inputs;
mod mentions;
pub mod missing_program;
mod needed_libc;
mod placement;
mod probe_hosts;
pub mod project;
pub mod pull;
pub mod python_environments;
pub mod scan;
mod sendable;
mod stored_snapshot;
mod submission_notes;
mod take_snapshot;
pub mod upload;
mod upload_report;
mod warnings;

pub use placement::SnapshotPolicy;

use anyhow::{Context, anyhow, bail, ensure};
use lote_api::file_storage::submitter_folder::{FolderProbeResults, HostProbeResult};
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_client::Client;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_client::local_cluster::data_dir::home_dir;
use lote_shared::snapshots::sync_patterns::SyncPatterns;
use lote_terminal::output::plain;
use lote_terminal::{Output, note};
use lote_types::protocol::folder::FolderVisibility;
use lote_types::spec::folder_snapshot::{SNAPSHOT_VARIABLE, SameFolder, Snapshot};
use placement::{
    FolderPlacement, JobRequirements, choose_without_snapshot, has_folder, is_silent, lacks_folder,
};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use take_snapshot::SnapshotListing;

const LISTED_NAMES_MAX: usize = 3;

/// What a user has said about the snapshot of a job. Variables such as `LOTE_BRING` complete it.
#[derive(Debug, Clone, Default)]
pub struct SnapshotRequest {
    pub bring: Option<SnapshotPolicy>,
    /// Further folders to send.
    pub with: Vec<PathBuf>,
    /// The patterns of the files that are copied back while a task runs.
    pub sync: Vec<String>,
}

impl SnapshotRequest {
    pub fn is_any_given(&self) -> bool {
        self.bring.is_some() || !self.with.is_empty() || !self.sync.is_empty()
    }

    /// Whether a stored job has a project. It ignores `LOTE_WITH`, which is meant for other jobs.
    pub fn has_project(&self) -> bool {
        !self.with.is_empty()
    }

    pub fn has_sync(&self) -> bool {
        !self.sync.is_empty()
    }

    /// Whether `--bring` is given, but there is no project that it would send.
    pub fn has_policy_without_project(&self) -> bool {
        self.bring.is_some_and(|policy| !self.has_project() || policy == SnapshotPolicy::Never)
    }

    fn policy(&self) -> anyhow::Result<SnapshotPolicy> {
        match (self.bring, std::env::var("LOTE_BRING").ok().filter(|value| !value.is_empty())) {
            (None, Some(value)) => {
                value.parse().map_err(|reason| anyhow!("LOTE_BRING={value}: {reason}"))
            }
            (given, _) => Ok(given.unwrap_or_default()),
        }
    }

    /// The patterns of `--sync`, relative to the job's folder.
    fn sync_patterns(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let from_env = std::env::var("LOTE_SYNC").unwrap_or_default();
        let given = from_env
            .split(':')
            .filter(|pattern| !pattern.is_empty())
            .chain(self.sync.iter().map(String::as_str));

        let mut patterns = Vec::new();
        for pattern in given {
            patterns.push(match Path::new(pattern).strip_prefix(folder) {
                Ok(relative) => format!("./{}", relative.display()),
                Err(_) if pattern.starts_with('/') => {
                    bail!(
                        "--sync {pattern}: the pattern must be inside {}, as in `./runs/`",
                        display_path(folder)
                    )
                }
                Err(_) => pattern.to_owned(),
            });
        }

        SyncPatterns::new(&patterns).map_err(|reason| anyhow!("--sync: {reason}"))?;
        Ok(patterns)
    }

    /// The folders of `--with` and `LOTE_WITH`.
    pub fn extra_folders(&self) -> Vec<PathBuf> {
        let from_env = std::env::var_os("LOTE_WITH").unwrap_or_default();
        std::env::split_paths(&from_env)
            .filter(|path| !path.as_os_str().is_empty())
            .chain(self.with.clone())
            .collect()
    }
}

/// A path as the user would type it.
fn display_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let relative = home_dir()
        .and_then(|home| path.strip_prefix(home).ok())
        .filter(|relative| !relative.as_os_str().is_empty());
    plain(
        &relative.map_or_else(
            || path.display().to_string(),
            |relative| format!("~/{}", relative.display()),
        ),
    )
    .to_string()
}

fn abbreviated_list(names: impl IntoIterator<Item = String>) -> String {
    first_names(names.into_iter(), LISTED_NAMES_MAX)
}

fn first_names(mut names: impl Iterator<Item = String>, count_max: usize) -> String {
    let first = names.by_ref().take(count_max).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

fn host_names(hosts: &[HostProbeResult], is_selected: fn(&HostProbeResult) -> bool) -> String {
    abbreviated_list(
        hosts.iter().filter(|host| is_selected(host)).map(|host| plain(&host.name).to_string()),
    )
}

/// The caller's container for trees (packed folders).
pub async fn find_tree_container(client: &Client, pool: &str) -> anyhow::Result<Option<String>> {
    let probe = probe_hosts::query_coordinator(client, pool).await?;
    Ok(probe.container)
}

/// Prints a note. Slurm's commands print it only to a terminal, because programs parse the output
/// of `sbatch`.
fn print_note(submission: &Submission, text: &str) {
    if submission.process.slurm.is_none() || Output::Stderr.is_terminal() {
        note!("{text}");
    }
}

/// The command of the job's first task.
fn first_command(submission: &Submission) -> &[String] {
    match &submission.tasks {
        SubmissionTasks::List { entries, .. } => {
            entries.first().map_or(&submission.command, |entry| &entry.command)
        }
        _ => &submission.command,
    }
}

/// The program that the job's first task starts, unless the job brings its own script.
fn first_program(submission: &Submission) -> Option<&str> {
    if submission.process.start.is_script() {
        return None;
    }
    first_command(submission).first().map(String::as_str)
}

/// Completes the submission of a job that runs in the submitter's folder. With `person`, a local
/// worker confirms who sends the request.
pub async fn choose_placement(
    client: &Client,
    options: &SnapshotRequest,
    person: Option<&VouchedSubmitter>,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    ensure!(
        std::env::var_os(SNAPSHOT_VARIABLE).is_none(),
        "a task that runs in a snapshot (a copy of your folder) cannot submit another job from \
         that folder; submit both jobs from your own machine, and give the second job --after or \
         --dependency"
    );

    let policy = options.policy()?;
    let Some(folder) = submission.process.folder.clone() else { return Ok(()) };
    let mut sync_patterns = options.sync_patterns(&folder)?;
    // The record of `lote make` has to learn of each file that comes back.
    if submission.process.journal.is_some() && !sync_patterns.is_empty() {
        sync_patterns.push(format!("./{}/", lote_reads::journal::FOLDER));
    }

    if submission.remotes.is_some() {
        return send_for_remotes(client, options, person, &folder, sync_patterns, submission).await;
    }

    let mut needs = JobRequirements::new(submission, policy);
    needs.is_on_local_disk = probe_hosts::is_on_local_disk(&folder);

    let mut probe = probe_hosts::probe(client, person, submission, &folder, &needs).await?;
    let takes_snapshot = needs.choose(&probe) == FolderPlacement::Snapshot;
    if takes_snapshot {
        probe.unseen = probe_hosts::find_unseen_jobs(client, submission, &folder).await?;
    }

    let hosts = &probe.hosts[..];
    if hosts.iter().any(is_silent) {
        let message = format!(
            "no answer came from {} when Lote checked for the folder {}",
            host_names(hosts, is_silent),
            display_path(&folder)
        );
        if needs.depends_on_silent_hosts(&probe) {
            note!(
                "warning: {message}, so Lote assumes that the folder is not shared; if it is \
                 shared, use `--bring never` or LOTE_BRING=never"
            );
        } else {
            print_note(submission, &message);
        }
    }

    let mut usable_hosts = hosts.iter().chain(&probe.lost).filter(|host| needs.fits(host));
    if usable_hosts.all(|host| host.is_own)
        && hosts.iter().any(|host| host.is_own && needs.fits(host))
        && let Some(warning) = missing_program::warning(submission, Path::new(&folder))
    {
        print_note(submission, &format!("warning: {warning}"));
    }

    let mut obstacle = None;
    if takes_snapshot {
        let has_alternative = policy == SnapshotPolicy::Auto
            && (probe.after.is_empty() || hosts.iter().any(lacks_folder));
        match list_snapshot(&folder, options, &probe, submission) {
            Ok(listing) => {
                let sent =
                    upload_snapshot(client, listing, sync_patterns, &needs, &probe, submission)
                        .await;
                match sent {
                    Err(error)
                        if has_alternative
                            && needs.needs_new_machine(&probe)
                            && is_unreadable(&error) =>
                    {
                        submission.process.folder = Some(folder.clone());
                        obstacle = Some(format!("the folder cannot be copied: {error:#}"));
                    }
                    sent => return sent,
                }
            }
            Err(error) if has_alternative => {
                obstacle = Some(format!("the folder cannot be copied: {error:#}"))
            }
            Err(error) => {
                return Err(error.context(format!("{} cannot be copied", display_path(&folder))));
            }
        }
    }

    match (choose_without_snapshot(hosts), obstacle) {
        (FolderPlacement::InPlace, obstacle) => {
            if let Some(obstacle) = obstacle {
                note!(
                    "warning: tasks will fail on any machine that does not have {}, because \
                     {obstacle}",
                    display_path(&folder)
                );
            }
            submission.process.same_folder = identify_shared_folder(&folder, hosts);
        }
        (FolderPlacement::InCopies, _)
            if probe.after.is_empty() || policy == SnapshotPolicy::Never =>
        {
            warn_of_copies(&folder, &probe)
        }
        (_, Some(obstacle)) => restrict_to_sharing_hosts(&folder, hosts, &obstacle, submission)?,
        _ if policy == SnapshotPolicy::Never => restrict_to_sharing_hosts(
            &folder,
            hosts,
            "`--bring never` prevents Lote from copying the folder",
            submission,
        )?,
        _ => restrict_to_sharing_hosts(
            &folder,
            hosts,
            "a shared file system may not be mounted there",
            submission,
        )?,
    }

    Ok(())
}

fn is_unreadable(error: &anyhow::Error) -> bool {
    error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::PermissionDenied)
}

/// Takes the snapshot of a job that names remotes, whichever machines have the folder.
async fn send_for_remotes(
    client: &Client,
    options: &SnapshotRequest,
    person: Option<&VouchedSubmitter>,
    folder: &str,
    sync_patterns: Vec<String>,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    // The coordinator refuses the job then. `LOTE_BRING=never` is only a default, which `--remote`
    // overrides.
    if options.bring == Some(SnapshotPolicy::Never) {
        return Ok(());
    }

    let mut probe = probe_hosts::find_courier(client, person, submission, folder).await?;
    probe.unseen = probe_hosts::find_unseen_jobs(client, submission, folder).await?;

    let listing = list_snapshot(folder, options, &probe, submission)
        .with_context(|| format!("{} cannot be copied", display_path(folder)))?;
    let needs = JobRequirements::new(submission, SnapshotPolicy::Always);
    upload_snapshot(client, listing, sync_patterns, &needs, &probe, submission).await
}

/// Keeps the jobs of a schedule on the machines that have its folder. They take no snapshot, and
/// other machines may join later.
pub async fn keep_schedule_in_place(
    client: &Client,
    person: Option<&VouchedSubmitter>,
    job: &mut Submission,
) -> anyhow::Result<()> {
    const REASON: &str =
        "a schedule cannot copy the folder automatically; use `--folder .` to send the files";

    let Some(folder) = job.process.folder.clone() else { return Ok(()) };
    let needs = JobRequirements::new(job, SnapshotPolicy::Never);
    let probe = probe_hosts::probe(client, person, job, &folder, &needs).await?;
    let hosts = &probe.hosts[..];

    // The schedules of a cluster that is not upgraded cannot choose their machines.
    if probe.container.is_none() {
        return Ok(());
    }

    let sharing_hosts = || hosts.iter().filter(|host| has_folder(host));
    if needs.can_run_on(sharing_hosts()) && sharing_hosts().all(|host| host.is_own) {
        if !hosts.iter().all(has_folder) {
            note!(
                "the schedule's jobs will run only on {}, where {} exists",
                host_names(hosts, has_folder),
                display_path(&folder)
            );
        }
        job.hosts.get_or_insert_default().names =
            sharing_hosts().map(|host| host.name.clone()).collect();
        return Ok(());
    }

    match choose_without_snapshot(hosts) {
        FolderPlacement::WhereShared => restrict_to_sharing_hosts(&folder, hosts, REASON, job)?,
        FolderPlacement::InCopies => note!(
            "{}; to send your files with each job, use `--folder .`",
            describe_other_folders(&folder, hosts)
        ),
        FolderPlacement::InPlace | FolderPlacement::Snapshot => {
            job.process.same_folder = identify_shared_folder(&folder, hosts)
        }
    }

    Ok(())
}

fn warn_of_copies(folder: &str, probe: &FolderProbeResults) {
    let advice = match check_snapshot(folder, probe) {
        Ok(()) => "`--bring always` or LOTE_BRING=always sends a copy of your folder".to_owned(),
        Err(error) => format!("Lote cannot send a copy of it, because {error:#}"),
    };
    note!("{}. {advice}", describe_other_folders(folder, &probe.hosts));
}

fn describe_other_folders(folder: &str, hosts: &[HostProbeResult]) -> String {
    format!(
        "tasks that run on {machines} will not see your files, because the folder {} is not \
         shared: there is another folder on {machines} with the same path",
        display_path(folder),
        machines = host_names(hosts, lacks_folder)
    )
}

/// Keeps the job off the hosts that lack the folder. `reason` says why the folder does not come
/// along.
fn restrict_to_sharing_hosts(
    folder: &str,
    hosts: &[HostProbeResult],
    reason: &str,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    let problem = format!("{} is not on {}", display_path(folder), host_names(hosts, lacks_folder));
    ensure!(hosts.iter().any(has_folder), "{problem}, and {reason}");
    note!("the job runs only on {}: {problem}, and {reason}", host_names(hosts, has_folder));

    // Several workers may share a name, so exclude a name only if no worker with that name has the
    // folder.
    let is_excluded = |host: &&HostProbeResult| {
        lacks_folder(host)
            && !hosts.iter().any(|other| has_folder(other) && other.name == host.name)
    };

    submission
        .hosts
        .get_or_insert_default()
        .except
        .extend(hosts.iter().filter(is_excluded).map(|host| host.name.clone()));
    submission.process.same_folder = identify_shared_folder(folder, hosts);
    Ok(())
}

/// Identifies the shared folder by its inode. Returns `None` if no host shares it, or if its inode
/// number differs between machines.
fn identify_shared_folder(folder: &str, hosts: &[HostProbeResult]) -> Option<SameFolder> {
    let own_inode = fs::metadata(folder).ok()?.ino();
    let is_inode_reliable = hosts.iter().any(has_folder)
        && !hosts.iter().any(
            |host| matches!(host.sight, FolderVisibility::Same { inode, .. } if inode != own_inode),
        );
    is_inode_reliable.then(|| {
        SameFolder::new(
            own_inode,
            hosts.iter().filter(|host| has_folder(host)).map(|host| host.key).collect(),
        )
    })
}

/// Fails with the reason why no snapshot of this folder can run, whatever its files are.
fn check_snapshot(folder: &str, probe: &FolderProbeResults) -> anyhow::Result<()> {
    const ALTERNATIVE: &str = "to send the files to a scratch folder instead, run `lote submit` \
                               with `--folder .` in place of `--here`";

    sendable::check_sendable(&fs::canonicalize(folder).with_context(|| display_path(folder))?)?;

    ensure!(
        probe.container.is_some(),
        "the cluster is not upgraded yet and does not support snapshots (see `lote upgrade \
         status`); {ALTERNATIVE}"
    );

    check_mounts(probe, ALTERNATIVE)
}

/// Fails if there are hosts, but none of them can mount a snapshot.
fn check_mounts(probe: &FolderProbeResults, alternative: &str) -> anyhow::Result<()> {
    let obstacles: Option<Vec<_>> =
        probe.hosts.iter().map(|host| Some((&host.name, host.mount_obstacle.as_ref()?))).collect();
    if let Some([(host, reason), ..]) = obstacles.as_deref() {
        bail!(
            "no machine can mount a snapshot of the folder ({}: {}); {alternative}",
            plain(host),
            plain(reason)
        );
    }

    Ok(())
}

/// Lists the files of the snapshot, or fails with the reason why they cannot be sent.
fn list_snapshot(
    folder: &str,
    options: &SnapshotRequest,
    probe: &FolderProbeResults,
    submission: &Submission,
) -> anyhow::Result<SnapshotListing> {
    check_snapshot(folder, probe)?;
    let named_paths = base_python::paths_named_by(submission, Path::new(folder));
    let is_limited = options.policy()? != SnapshotPolicy::Always;
    SnapshotListing::new(
        Path::new(folder),
        &options.extra_folders(),
        first_program(submission),
        &named_paths,
        is_limited,
        None,
    )
}

async fn upload_snapshot(
    client: &Client,
    listing: SnapshotListing,
    sync_patterns: Vec<String>,
    needs: &JobRequirements,
    probe: &FolderProbeResults,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    let is_sent = |name: &Path| listing.has(&listing.folder().join(name));
    ignored_inputs::check(submission, &listing.scans[0], is_sent)?;

    submission.process.folder = Some(listing.folder().display().to_string());
    let dependency_warning = submission_notes::dependency_warning(&probe.unseen);
    for warning in warnings::for_job(submission, &listing).into_iter().chain(dependency_warning) {
        note!("warning: {warning}");
    }

    if submission.dry_run {
        return Ok(());
    }

    let (snapshot, report) = listing.upload(client, probe).await?;
    let note = submission_notes::snapshot_note(&snapshot.folder.path, needs, probe, &report);
    print_note(submission, &note);

    submission.snapshot = Some(Snapshot { sync: sync_patterns, ..snapshot });
    Ok(())
}

/// Takes a new snapshot for a retry, if the original job ran in a snapshot.
pub async fn retake_for_retry(client: &Client, job: &str) -> anyhow::Result<Option<Snapshot>> {
    let Some(previous) = pull::fetch_snapshot(client, job).await? else { return Ok(None) };
    if !is_callers_folder(&previous, &previous.folder.path) {
        note!(
            "the retry uses the job's original snapshot, because {} was not sent by you from this \
             machine",
            display_path(&previous.folder.path)
        );
        return Ok(None);
    }

    let probe = FolderProbeResults {
        courier: previous.courier,
        after: previous.after.clone(),
        ..probe_hosts::query_coordinator(client, "").await?
    };

    let mut extra_folders = Vec::new();
    for tree in previous.others.iter().filter(|tree| is_callers_folder(&previous, &tree.path)) {
        // A base Python comes with its virtualenv again.
        if !stored_snapshot::lacks_packages(client, &previous.container, tree).await? {
            extra_folders.push(PathBuf::from(&tree.path));
        }
    }

    let (snapshot, report) = SnapshotListing::new(
        Path::new(&previous.folder.path),
        &extra_folders,
        None,
        &[],
        false,
        None,
    )?
    .upload(client, &probe)
    .await?;
    let folder = display_path(&previous.folder.path);
    note!("{}", report.note(&format!("{folder} is copied again in its current state")));
    Ok(Some(snapshot))
}

/// Whether this snapshot path is a folder that the caller chose to send. Another user's job could
/// name any of the caller's folders.
fn is_callers_folder(snapshot: &Snapshot, path: &str) -> bool {
    let path = Path::new(path);
    snapshot.person.as_ref().is_none_or(|person| person.user == rustix::process::geteuid().as_raw())
        && path.is_dir()
        && (hash_cache::exists_for(path)
            || std::env::current_dir()
                .is_ok_and(|current| current == path && sendable::check_sendable(path).is_ok()))
}
