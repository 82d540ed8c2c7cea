//! Makes sure that a task runs in the submitter's folder: in place where the machines share it, or else in a snapshot (`docs/folder.md`).

mod choice;
mod environments;
mod hashes;
pub mod pull;
pub mod scan;
mod snapshot;
pub mod upload;

use crate::client::{Client, code_of};
use crate::output::plain;
use crate::submit::person::Person;
use crate::submit::send::{self, NO_ROUTE};
use anyhow::{Context, anyhow, bail, ensure};
use choice::{Bring, Choice, choose, lacks, shares};
use clap::ValueEnum;
use lote_api::folder::{HostSight, LOOK_PATH, Look, Sights};
use lote_api::submission::{Submission, Tasks};
use lote_shared::machine;
use lote_shared::protocol::folder::{Sight, marker_name};
use lote_shared::spec::folder::{SNAPSHOT_VARIABLE, SameFolder, Snapshot};
use snapshot::Listed;
use std::fs::{self, File};
use std::io::IsTerminal;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const NAMED_MAX: usize = 3;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct Options {
    /// Whether a job that runs here takes a snapshot of the folder along; also LOTE_BRING [default: auto, if the machines lack it]
    #[arg(long, value_name = "WHEN")]
    bring: Option<Bring>,
    /// Another folder to take along with the snapshot; its changes do not come back. Also LOTE_WITH, with `:` between folders
    #[arg(long, value_name = "FOLDER")]
    with: Vec<PathBuf>,
}

impl Options {
    pub fn is_typed(&self) -> bool {
        self.bring.is_some() || !self.with.is_empty()
    }

    fn bring(&self) -> anyhow::Result<Bring> {
        match (self.bring, std::env::var("LOTE_BRING").ok().filter(|word| !word.is_empty())) {
            (None, Some(word)) => Bring::from_str(&word, true)
                .map_err(|_| anyhow!("LOTE_BRING={word}: write auto, always or never")),
            (typed, _) => Ok(typed.unwrap_or_default()),
        }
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
    let below =
        home().and_then(|home| path.strip_prefix(home).ok()).filter(|below| !below.as_os_str().is_empty());
    plain(&below.map_or_else(|| path.display().to_string(), |below| format!("~/{}", below.display())))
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

/// A marker file that tells the submitter's folder apart from a copy or a cloned disk.
struct Marker(PathBuf);

impl Drop for Marker {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Asks the cluster which hosts see the folder. An older coordinator lacks the route, which yields an empty answer.
async fn look(client: &Client, person: Option<&Person>, look: &Look) -> anyhow::Result<Sights> {
    let body = send::body(person, look).await?;
    match send::repeating(|| client.post_repeatable(LOOK_PATH, &body)).await {
        Err(error) if NO_ROUTE.contains(&code_of(&error)) => Ok(Sights::default()),
        answer => serde_json::from_slice(&answer?).context("reading the cluster's answer"),
    }
}

/// The caller's container for trees (packed folders); `None` if the cluster or a worker of the pool is too old to support trees.
pub async fn container_of_trees(client: &Client, pool: &str) -> anyhow::Result<Option<String>> {
    let sights = look(client, None, &Look { pool: pool.to_owned(), ..Look::default() }).await?;
    Ok(sights.container.filter(|_| !sights.hosts.iter().any(|host| host.is_old)))
}

async fn ask_hosts(
    client: &Client,
    person: Option<&Person>,
    submission: &Submission,
    folder: &str,
) -> anyhow::Result<Sights> {
    let number = rand::random();
    let path = Path::new(folder).join(marker_name(number));
    let marker = File::create_new(&path).ok().map(|_| Marker(path));
    let machine = match machine::hash() {
        id if id.is_empty() => vec![machine::kernel()],
        id => vec![machine::with_name(&id), id],
    };
    let request = Look {
        folder: folder.to_owned(),
        marker: marker.is_some().then_some(number),
        machine,
        pool: submission.pool.clone(),
        hosts: submission.hosts.clone().unwrap_or_default(),
        name: submission.name.clone().unwrap_or_default(),
        after: submission.start.after.clone(),
    };
    look(client, person, &request).await
}

/// Completes the submission of a job that runs in the submitter's folder. With `person`, a local worker confirms who sends the request.
pub async fn arrange(
    client: &Client,
    options: &Options,
    person: Option<&Person>,
    submission: &mut Submission,
) -> anyhow::Result<()> {
    ensure!(
        std::env::var_os(SNAPSHOT_VARIABLE).is_none(),
        "a task that runs in a snapshot cannot submit a job in its folder; submit both jobs from your own machine, the second with --after or --dependency"
    );
    let (bring, Some(named)) = (options.bring()?, submission.process.folder.clone()) else { return Ok(()) };
    let sights = ask_hosts(client, person, submission, &named).await?;
    let hosts = &sights.hosts[..];
    let lack =
        hosts.iter().any(lacks).then(|| format!("{} is not on {}", shown(&named), names(hosts, lacks)));
    let why = match choose(bring, hosts, !sights.after.is_empty()) {
        Choice::InPlace => {
            submission.process.same_folder = same_folder(&named, hosts);
            return Ok(());
        }
        Choice::InCopies => {
            let (folder, hosts) = (shown(&named), names(hosts, lacks));
            eprintln!(
                "lote: {folder} is another folder on {hosts}, and tasks there run in that copy; `--bring always` or LOTE_BRING=always sends yours"
            );
            return Ok(());
        }
        Choice::WhereShared if bring == Bring::Never => "`--bring never` keeps it here".to_owned(),
        Choice::WhereShared => "a mount may be missing there".to_owned(),
        Choice::Snapshot => match list(&named, options, &sights, submission) {
            Ok(listed) => return send_along(client, listed, (&sights, lack), submission).await,
            Err(error) if bring == Bring::Always || lack.is_none() => {
                return Err(error.context(format!("{} cannot come along", shown(&named))));
            }
            Err(error) => format!("it cannot come along: {error:#}"),
        },
    };
    let lack = lack.unwrap_or_default();
    ensure!(hosts.iter().any(shares), "{lack}, and {why}");
    eprintln!("lote: the job runs only on {}: {lack}, and {why}", names(hosts, shares));
    // Several workers may share a name, so exclude a name only if no worker with that name has the folder.
    let is_excepted = |host: &&HostSight| {
        lacks(host) && !hosts.iter().any(|other| shares(other) && other.name == host.name)
    };
    submission
        .hosts
        .get_or_insert_default()
        .except
        .extend(hosts.iter().filter(is_excepted).map(|host| host.name.clone()));
    submission.process.same_folder = same_folder(&named, hosts);
    Ok(())
}

/// Identifies the shared folder by its inode. Returns `None` if no host shares it, or if its inode number differs between machines.
fn same_folder(folder: &str, hosts: &[HostSight]) -> Option<SameFolder> {
    let own = fs::metadata(folder).ok()?.ino();
    let is_telling = hosts.iter().any(shares)
        && !hosts.iter().any(|host| matches!(host.sight, Sight::Same { inode, .. } if inode != own));
    is_telling.then(|| {
        SameFolder::new(own, hosts.iter().filter(|host| shares(host)).map(|host| host.key).collect())
    })
}

/// Lists the files of the snapshot, or fails with the reason why they cannot be sent.
fn list(folder: &str, options: &Options, sights: &Sights, submission: &Submission) -> anyhow::Result<Listed> {
    ensure!(
        sights.container.is_some(),
        "the cluster is not upgraded yet (`lote upgrade status`); `--folder .` sends the files"
    );
    let obstacles: Option<Vec<_>> =
        sights.hosts.iter().map(|host| Some((&host.name, host.mount_obstacle.as_ref()?))).collect();
    if let Some([(host, why), ..]) = obstacles.as_deref() {
        bail!(
            "no machine can mount it. {}: {}. `--folder .` sends the files to a scratch folder instead",
            plain(host),
            plain(why)
        );
    }
    let command = match &submission.tasks {
        Tasks::List { entries, .. } => entries.first().map_or(&submission.command, |entry| &entry.command),
        _ => &submission.command,
    };
    let program = command.first().filter(|_| !submission.process.start.is_script());
    Listed::of(
        Path::new(folder),
        &options.with(),
        program.map(String::as_str),
        options.bring()? != Bring::Always,
    )
}

async fn send_along(
    client: &Client,
    listed: Listed,
    (sights, lack): (&Sights, Option<String>),
    submission: &mut Submission,
) -> anyhow::Result<()> {
    if submission.dry_run {
        return Ok(());
    }
    let (snapshot, told) = listed.send(client, sights).await?;
    let folder = &snapshot.folder.path;
    // For Slurm's commands, print the note only to a terminal, because programs parse the output of `sbatch`.
    if submission.process.slurm.is_none() || std::io::stderr().is_terminal() {
        eprintln!(
            "lote: {} comes along {told}",
            lack.map_or_else(|| shown(folder), |lack| format!("{lack}, so it"))
        );
    }
    submission.process.folder = Some(folder.clone());
    let is_outside = |path: &&str| {
        !path.starts_with("/dev/") && (!Path::new(path).starts_with(folder) || path.contains("/../"))
    };
    if let Some(path) = submission.process.output_of("0").unwrap_or_default().paths().find(is_outside) {
        eprintln!(
            "lote: {} is outside the folder, so the output does not come back there; name a file in the folder",
            shown(path)
        );
    }
    submission.snapshot = Some(snapshot);
    Ok(())
}

/// Takes a new snapshot for a retry, if the original job ran in a snapshot.
pub async fn renew(client: &Client, job: &str) -> anyhow::Result<Option<Snapshot>> {
    let Some(old) = pull::snapshot_of(client, job).await? else { return Ok(None) };
    if !is_own(&old, &old.folder.path) {
        eprintln!(
            "lote: you have not sent {} from this machine, so the tasks run in the earlier snapshot",
            shown(&old.folder.path)
        );
        return Ok(None);
    }
    let sights = Sights {
        courier: old.courier,
        after: old.after.clone(),
        ..look(client, None, &Look::default()).await?
    };
    let with: Vec<PathBuf> = old
        .others
        .iter()
        .filter(|tree| is_own(&old, &tree.path))
        .map(|tree| tree.path.clone().into())
        .collect();
    let (snapshot, told) =
        Listed::of(Path::new(&old.folder.path), &with, None, false)?.send(client, &sights).await?;
    eprintln!("lote: {} comes along as it is now {told}", shown(&old.folder.path));
    Ok(Some(snapshot))
}

/// Whether this snapshot path is a folder that the caller chose to send. Another user's job could name any of the caller's folders.
fn is_own(snapshot: &Snapshot, path: &str) -> bool {
    let path = Path::new(path);
    snapshot.person.as_ref().is_none_or(|person| person.user == rustix::process::geteuid().as_raw())
        && path.is_dir()
        && (hashes::are_kept(path)
            || std::env::current_dir().is_ok_and(|here| here == path && scan::check(path).is_ok()))
}
