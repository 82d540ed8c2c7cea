//! `lote service restore`: brings a lab's first machine back from a backup.
//!
//! All checks come before the first step. A mark in the restored folder stays until the last step,
//! so that a second run can complete an interrupted one.

use super::machine_survey::Survey;
use super::plan::{self, RestoreRequest};
use super::{SetUpOptions, install_paths, invite, run_plan, system_tools};
use crate::maintenance::backup;
use crate::maintenance::backup::{VerifiedBackup, rotation};
use anyhow::{Context, ensure};
use lote_coordinator::membership::replaced_coordinators;
use lote_coordinator::membership::replaced_coordinators::{OldCoordinator, STOP_COMMAND};
use lote_core::state::Cluster;
use lote_terminal::outln;
use lote_types::model::MemberRole;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub struct RestoreArguments {
    /// Folder that contains the backup. If the folder contains several backups, as
    /// /var/backups/lote does, Lote uses the newest one
    backup: PathBuf,
    /// Restore everything else if stored files are damaged or missing in the backup
    #[arg(long)]
    allow_lost_files: bool,
    #[command(flatten)]
    options: SetUpOptions,
}

pub fn main(arguments: RestoreArguments) -> anyhow::Result<()> {
    let RestoreArguments { backup, allow_lost_files, options } = arguments;
    options.check()?;
    let _lock = system_tools::lock()?;

    let backup = VerifiedBackup::open(&choose_backup(&backup)?)?;
    let request = describe_request(&backup, allow_lost_files, &options)?;
    outln!("The backup {} was made at {}.", backup.folder().display(), backup.created());

    let plan = plan::restore(&Survey::collect()?, &request)?;
    check_old_coordinators(backup.cluster())?;
    run_plan(&plan, options.dry_run)?;
    if options.dry_run {
        return Ok(());
    }

    print_next_steps(backup.cluster())
}

/// The newest backup if `source` is a series, or else `source` itself.
fn choose_backup(source: &Path) -> anyhow::Result<PathBuf> {
    let mut series = rotation::list_backups(source)
        .with_context(|| format!("could not read {}", source.display()))?;
    Ok(series.pop().map_or_else(|| source.to_owned(), |(_, newest)| newest))
}

/// Fails for a backup that cannot become a lab in one command.
fn describe_request(
    backup: &VerifiedBackup,
    allow_lost_files: bool,
    options: &SetUpOptions,
) -> anyhow::Result<RestoreRequest> {
    let folder = backup.folder().display();
    let membership = backup.membership()?.with_context(|| {
        format!("{folder} is a backup of `lote up`, not of a lab; use `lote restore` for it")
    })?;

    Ok(RestoreRequest {
        backup: backup.folder().to_owned(),
        allow_lost_files,
        state_hash: backup.state_hash().to_owned(),
        cluster_id: membership.cluster_id,
        advertise: options.advertise.clone(),
        links_slurm: !options.no_slurm,
    })
}

/// Fails if a coordinator of the backup's cluster runs, because both would run the same jobs.
fn check_old_coordinators(cluster: &Cluster) -> anyhow::Result<()> {
    let coordinators = cluster.coordinators().map(OldCoordinator::from).collect();
    let running = crate::block_on(replaced_coordinators::find_running(coordinators))?
        .context("could not check whether the backup's coordinators still run")?;

    let names: Vec<String> = running.iter().map(ToString::to_string).collect();
    ensure!(
        names.is_empty(),
        "the backup's cluster still has a running coordinator: {}. To replace that cluster, first \
         run `{STOP_COMMAND}` there. To test the backup, use `lote restore BACKUP --data-dir \
         FOLDER`",
        names.join(", ")
    );
    Ok(())
}

fn print_next_steps(cluster: &Cluster) -> anyhow::Result<()> {
    outln!("The lab has been restored. Lote runs on this machine, and starts at boot.");
    outln!("Backups do not include the options in /etc/default/lote-*, so add yours again.");
    outln!(
        "If an old coordinator's machine is repaired, boot it with the kernel option \
         `systemd.unit=rescue.target`, and run `{STOP_COMMAND}` there. Otherwise that coordinator \
         will run its old jobs again.\n"
    );

    outln!("All other machines have to join again. Those that were trusted stay trusted.");
    invite::print(install_paths::member_dir(MemberRole::Coordinator), false)?;
    backup::print_follow_up(cluster);
    Ok(())
}
