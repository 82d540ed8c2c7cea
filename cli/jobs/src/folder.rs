//! Makes sure that a task runs in the submitter's folder: in place where the machines share it, or
//! else in a snapshot (`docs/folder.md`).

mod base_python;
mod choice;
mod environments;
mod hashes;
mod look;
pub mod pull;
mod rules;
pub mod scan;
mod sent;
mod snapshot;
pub mod trial;
pub mod upload;
mod warnings;

use anyhow::{Context, anyhow, bail, ensure};
use choice::{Bring, Choice, JobNeeds, is_silent, lacks, shares, without_snapshot};
use clap::ValueEnum;
use lote_api::folder::{HostSight, Sights};
use lote_api::submission::{Submission, Tasks};
use lote_client::Client;
use lote_client::person::Person;
use lote_shared::folders::patterns::SyncPatterns;
use lote_terminal::output::plain;
use lote_types::protocol::folder::Sight;
use lote_types::spec::folder::{SNAPSHOT_VARIABLE, SameFolder, Snapshot};
use snapshot::Listed;
use std::fs;
use std::io::IsTerminal;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const NAMED_MAX: usize = 3;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct Options {
    /// Whether a job that runs here takes a snapshot of the folder along; also LOTE_BRING [default:
    /// auto, if the machines lack it]
    #[arg(long, value_name = "WHEN")]
    bring: Option<Bring>,
    /// Another folder to take along with the snapshot; what the job writes there goes to
    /// lote-conflicts. Also LOTE_WITH, with `:` between folders
    #[arg(long, value_name = "FOLDER")]
    with: Vec<PathBuf>,
    /// Files that come back every minute while a task runs in a snapshot, such as `runs/` or
    /// '*.ckpt'. Also LOTE_SYNC, with `:` between patterns
    #[arg(long, value_name = "PATTERN")]
    sync: Vec<String>,
}

impl Options {
    pub fn is_typed(&self) -> bool {
        self.bring.is_some() || !self.with.is_empty() || !self.sync.is_empty()
    }

    fn bring(&self) -> anyhow::Result<Bring> {
        match (self.bring, std::env::var("LOTE_BRING").ok().filter(|word| !word.is_empty())) {
            (None, Some(word)) => Bring::from_str(&word, true)
                .map_err(|_| anyhow!("LOTE_BRING={word}: write auto, always or never")),
            (typed, _) => Ok(typed.unwrap_or_default()),
        }
    }

    /// The patterns of `--sync`, relative to the job's folder.
    fn sync(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let listed = std::env::var("LOTE_SYNC").unwrap_or_default();
        let typed = listed
            .split(':')
            .filter(|pattern| !pattern.is_empty())
            .chain(self.sync.iter().map(String::as_str));

        let mut patterns = Vec::new();
        for pattern in typed {
            patterns.push(match Path::new(pattern).strip_prefix(folder) {
                Ok(below) => format!("./{}", below.display()),
                Err(_) if pattern.starts_with('/') => {
                    bail!("--sync {pattern}: name files below {}, as in `./runs/`", shown(folder))
                }
                Err(_) => pattern.to_owned(),
            });
        }

        SyncPatterns::new(&patterns).map_err(|why| anyhow!("--sync: {why}"))?;
        Ok(patterns)
    }

    fn with(&self) -> Vec<PathBuf> {
        let listed = std::env::var_os("LOTE_WITH").unwrap_or_default();
        std::env::split_paths(&listed)
            .filter(|path| !path.as_os_str().is_empty())
            .chain(self.with.clone())
            .collect()
    }
}

fn home() -> Option<PathBuf> {
    std::env::home_dir().filter(|home| home.is_absolute())
}

/// A path as the user would type it.
fn shown(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let below = home()
        .and_then(|home| path.strip_prefix(home).ok())
        .filter(|below| !below.as_os_str().is_empty());
    plain(
        &below.map_or_else(|| path.display().to_string(), |below| format!("~/{}", below.display())),
    )
    .to_string()
}

fn some_of(names: impl IntoIterator<Item = String>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

fn names(hosts: &[HostSight], is_meant: fn(&HostSight) -> bool) -> String {
    some_of(hosts.iter().filter(|host| is_meant(host)).map(|host| plain(&host.name).to_string()))
}

/// The caller's container for trees (packed folders); `None` if the cluster or a worker of the pool
/// is too old to support trees.
pub async fn container_of_trees(client: &Client, pool: &str) -> anyhow::Result<Option<String>> {
    let sights = look::ask_coordinator(client, pool).await?;
    Ok(sights.container.filter(|_| !sights.hosts.iter().any(|host| host.is_old)))
}

/// Prints a note. Slurm's commands print it only to a terminal, because programs parse the output
/// of `sbatch`.
fn note(submission: &Submission, text: &str) {
    if submission.process.slurm.is_none() || std::io::stderr().is_terminal() {
        eprintln!("lote: {text}");
    }
}

/// The command of the job's first task.
fn first_command(submission: &Submission) -> &[String] {
    match &submission.tasks {
        Tasks::List { entries, .. } => {
            entries.first().map_or(&submission.command, |entry| &entry.command)
        }
        _ => &submission.command,
    }
}

/// The program that the job's first task starts, unless the job brings its own script.
fn program(submission: &Submission) -> Option<&str> {
    if submission.process.start.is_script() {
        return None;
    }
    first_command(submission).first().map(String::as_str)
}

/// Completes the submission of a job that runs in the submitter's folder. With `person`, a local
/// worker confirms who sends the request.
pub async fn arrange(
    client: &Client,
    options: &Options,
    person: Option<&Person>,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    ensure!(
        std::env::var_os(SNAPSHOT_VARIABLE).is_none(),
        "a task that runs in a snapshot cannot submit a job in its folder; submit both jobs from \
         your own machine, the second with --after or --dependency"
    );

    let bring = options.bring()?;
    let Some(folder) = submission.process.folder.clone() else { return Ok(()) };
    let sync = options.sync(&folder)?;

    let needs = JobNeeds::of(submission, bring);
    let sights = look::ask_hosts(client, person, submission, &folder, &needs).await?;
    let hosts = &sights.hosts[..];
    if hosts.iter().any(is_silent) {
        let silence =
            format!("no answer came from {} about {}", names(hosts, is_silent), shown(&folder));
        if needs.depends_on_silent_hosts(&sights) {
            eprintln!(
                "lote: warning: {silence}, so it does not count as shared; if it is, use `--bring \
                 never` or LOTE_BRING=never"
            );
        } else {
            note(submission, &silence);
        }
    }

    let mut obstacle = None;
    if needs.choose(&sights) == Choice::Snapshot {
        let has_alternative =
            bring == Bring::Auto && (sights.after.is_empty() || hosts.iter().any(lacks));
        match list(&folder, options, &sights, submission) {
            Ok(listed) => return send_along(client, listed, sync, &sights, submission).await,
            Err(error) if has_alternative => {
                obstacle = Some(format!("it cannot come along: {error:#}"))
            }
            Err(error) => {
                return Err(error.context(format!("{} cannot come along", shown(&folder))));
            }
        }
    }

    match (without_snapshot(hosts), obstacle) {
        (Choice::InPlace, obstacle) => {
            if let Some(obstacle) = obstacle {
                eprintln!(
                    "lote: warning: tasks fail on a machine that lacks {}, and {obstacle}",
                    shown(&folder)
                );
            }
            submission.process.same_folder = same_folder(&folder, hosts);
        }
        (Choice::InCopies, _) if sights.after.is_empty() || bring == Bring::Never => {
            warn_of_copies(&folder, &sights)
        }
        (_, Some(obstacle)) => keep_where_shared(&folder, hosts, &obstacle, submission)?,
        _ if bring == Bring::Never => {
            keep_where_shared(&folder, hosts, "`--bring never` keeps it here", submission)?
        }
        _ => keep_where_shared(&folder, hosts, "a mount may be missing there", submission)?,
    }

    Ok(())
}

/// Keeps the jobs of a schedule on the machines that have its folder. They take no snapshot, and
/// other machines may join later.
pub async fn keep_schedule_in_place(
    client: &Client,
    person: Option<&Person>,
    job: &mut Submission,
) -> anyhow::Result<()> {
    const WHY: &str = "a schedule takes no snapshot; `--folder .` sends its files";

    let Some(folder) = job.process.folder.clone() else { return Ok(()) };
    let needs = JobNeeds::of(job, Bring::Never);
    let sights = look::ask_hosts(client, person, job, &folder, &needs).await?;
    let hosts = &sights.hosts[..];

    // The schedules of a cluster that is not upgraded cannot choose their machines.
    if sights.container.is_none() {
        return Ok(());
    }

    let sharing = || hosts.iter().filter(|host| shares(host));
    if needs.has_enough(sharing()) && sharing().all(|host| host.is_own) {
        if !hosts.iter().all(shares) {
            eprintln!(
                "lote: the jobs run only on {}, which has {}",
                names(hosts, shares),
                shown(&folder)
            );
        }
        job.hosts.get_or_insert_default().names = sharing().map(|host| host.name.clone()).collect();
        return Ok(());
    }

    match without_snapshot(hosts) {
        Choice::WhereShared => keep_where_shared(&folder, hosts, WHY, job)?,
        Choice::InCopies => eprintln!(
            "lote: {} is another folder on {}, and jobs there run in that copy",
            shown(&folder),
            names(hosts, lacks)
        ),
        Choice::InPlace | Choice::Snapshot => job.process.same_folder = same_folder(&folder, hosts),
    }

    Ok(())
}

fn warn_of_copies(folder: &str, sights: &Sights) {
    let advice = match check_snapshot(folder, sights) {
        Ok(()) => "`--bring always` or LOTE_BRING=always sends yours".to_owned(),
        Err(error) => format!("yours cannot come along: {error:#}"),
    };
    eprintln!(
        "lote: {} is another folder on {}, and tasks there run in that copy; {advice}",
        shown(folder),
        names(&sights.hosts, lacks)
    );
}

/// Keeps the job off the hosts that lack the folder. `why` says why the folder does not come along.
fn keep_where_shared(
    folder: &str,
    hosts: &[HostSight],
    why: &str,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    let lack = format!("{} is not on {}", shown(folder), names(hosts, lacks));
    ensure!(hosts.iter().any(shares), "{lack}, and {why}");
    eprintln!("lote: the job runs only on {}: {lack}, and {why}", names(hosts, shares));

    // Several workers may share a name, so exclude a name only if no worker with that name has the
    // folder.
    let is_excepted = |host: &&HostSight| {
        lacks(host) && !hosts.iter().any(|other| shares(other) && other.name == host.name)
    };

    submission
        .hosts
        .get_or_insert_default()
        .except
        .extend(hosts.iter().filter(is_excepted).map(|host| host.name.clone()));
    submission.process.same_folder = same_folder(folder, hosts);
    Ok(())
}

/// Identifies the shared folder by its inode. Returns `None` if no host shares it, or if its inode
/// number differs between machines.
fn same_folder(folder: &str, hosts: &[HostSight]) -> Option<SameFolder> {
    let own = fs::metadata(folder).ok()?.ino();
    let is_telling = hosts.iter().any(shares)
        && !hosts
            .iter()
            .any(|host| matches!(host.sight, Sight::Same { inode, .. } if inode != own));
    is_telling.then(|| {
        SameFolder::new(
            own,
            hosts.iter().filter(|host| shares(host)).map(|host| host.key).collect(),
        )
    })
}

/// Fails with the reason why no snapshot of this folder can run, whatever its files are.
fn check_snapshot(folder: &str, sights: &Sights) -> anyhow::Result<()> {
    const INSTEAD: &str = "`lote job submit` with `--folder .` in place of `--here` sends the \
                           files to a scratch folder";

    scan::check(&fs::canonicalize(folder).with_context(|| shown(folder))?)?;

    ensure!(
        sights.container.is_some(),
        "the cluster is not upgraded yet (`lote upgrade status`); {INSTEAD}"
    );

    let obstacles: Option<Vec<_>> =
        sights.hosts.iter().map(|host| Some((&host.name, host.mount_obstacle.as_ref()?))).collect();
    if let Some([(host, why), ..]) = obstacles.as_deref() {
        bail!("no machine can mount it. {}: {}. {INSTEAD}", plain(host), plain(why));
    }

    Ok(())
}

/// Lists the files of the snapshot, or fails with the reason why they cannot be sent.
fn list(
    folder: &str,
    options: &Options,
    sights: &Sights,
    submission: &Submission,
) -> anyhow::Result<Listed> {
    check_snapshot(folder, sights)?;
    let named = base_python::paths_named_by(submission, Path::new(folder));
    let is_limited = options.bring()? != Bring::Always;
    Listed::of(Path::new(folder), &options.with(), program(submission), &named, is_limited)
}

async fn send_along(
    client: &Client,
    listed: Listed,
    sync: Vec<String>,
    sights: &Sights,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    ensure!(
        sync.is_empty() || sights.knows_sync,
        "--sync works once the coordinators are upgraded"
    );

    submission.process.folder = Some(listed.folder().display().to_string());
    for warning in warnings::of(submission, &listed) {
        eprintln!("lote: warning: {warning}");
    }

    if submission.dry_run {
        return Ok(());
    }

    let (snapshot, told) = listed.send(client, sights).await?;
    let mut subject = shown(&snapshot.folder.path);
    if sights.hosts.iter().any(lacks) {
        subject = format!("{subject} is not on {}, so it", names(&sights.hosts, lacks));
    }
    note(submission, &format!("{subject} comes along {told}"));

    submission.snapshot = Some(Snapshot { sync, ..snapshot });
    Ok(())
}

/// Takes a new snapshot for a retry, if the original job ran in a snapshot.
pub async fn renew(client: &Client, job: &str) -> anyhow::Result<Option<Snapshot>> {
    let Some(old) = pull::snapshot_of(client, job).await? else { return Ok(None) };
    if !is_own(&old, &old.folder.path) {
        eprintln!(
            "lote: you have not sent {} from this machine, so the tasks run in the earlier \
             snapshot",
            shown(&old.folder.path)
        );
        return Ok(None);
    }

    let sights = Sights {
        courier: old.courier,
        after: old.after.clone(),
        ..look::ask_coordinator(client, "").await?
    };

    let mut with = Vec::new();
    for tree in old.others.iter().filter(|tree| is_own(&old, &tree.path)) {
        // A base Python comes with its virtualenv again.
        if !sent::lacks_packages(client, &old.container, tree).await? {
            with.push(PathBuf::from(&tree.path));
        }
    }

    let (snapshot, told) = Listed::of(Path::new(&old.folder.path), &with, None, &[], false)?
        .send(client, &sights)
        .await?;
    eprintln!("lote: {} comes along as it is now {told}", shown(&old.folder.path));
    Ok(Some(snapshot))
}

/// Whether this snapshot path is a folder that the caller chose to send. Another user's job could
/// name any of the caller's folders.
fn is_own(snapshot: &Snapshot, path: &str) -> bool {
    let path = Path::new(path);
    snapshot.person.as_ref().is_none_or(|person| person.user == rustix::process::geteuid().as_raw())
        && path.is_dir()
        && (hashes::are_kept(path)
            || std::env::current_dir().is_ok_and(|here| here == path && scan::check(path).is_ok()))
}
