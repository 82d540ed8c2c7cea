//! `lote storage`: manages files and folders on the cluster, and verifies and repairs the chunks of
//! all coordinators.

mod copy;
mod copy_report;
mod files;
mod left_behind;
pub(crate) mod local_folder;
mod location;
mod maintenance;
mod mirror;
mod names;
mod partial_file;

use lote_api::file_storage::storage::SetCopiesRequest;
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_types::model::files::file::COPIES_MAX;
use lote_types::parse::duration::Seconds;
use maintenance::StorageOperation;
use serde_json::{Value, json};
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum StorageCommand {
    /// List the storage containers, or the files and folders in a container.
    Ls {
        #[command(flatten)]
        common: ClientOptions,
        /// Path on the cluster, e.g. `box/results`
        #[arg(value_name = "CONTAINER[/PATH]")]
        place: Option<String>,
    },
    /// Copy files and folders to, from or within the cluster. Uploads and downloads skip unchanged
    /// files, and resume after an interruption.
    ///
    /// Paths on the cluster begin with a container: `lote storage cp results box/run-1`,
    /// `lote storage cp box/run-1 ./results`.
    Cp {
        #[command(flatten)]
        common: ClientOptions,
        /// Source. Write `./NAME` to force a local path, or `lote:NAME` to force a path on the
        /// cluster
        from: String,
        /// Destination, in the same form as the source. If the source is a folder, its contents are
        /// copied into the destination. A single file goes into the destination if that is a folder
        to: String,
        #[command(flatten)]
        options: CopyOptions,
    },
    /// Delete files, folders or containers. If a path is missing, the others are still deleted.
    Rm {
        #[command(flatten)]
        common: ClientOptions,
        /// Path on the cluster, e.g. `box/results`
        #[arg(value_name = "CONTAINER[/PATH]")]
        place: String,
        /// More paths to delete
        #[arg(value_name = "MORE")]
        more: Vec<String>,
        /// Delete folders and containers without asking. Without a terminal, they need this option
        #[arg(short, long, overrides_with = "yes")]
        yes: bool,
    },
    /// Print a link that lets anyone who has it download one file.
    Link {
        #[command(flatten)]
        common: ClientOptions,
        /// File on the cluster, e.g. `box/picture.png`
        #[arg(value_name = "CONTAINER/FILE")]
        place: String,
        /// How long the link is valid, e.g. 12h or 7d
        #[arg(long, default_value = "7d")]
        expires: Seconds,
        /// Instead of printing a link, revoke all links to files in the container
        #[arg(long)]
        revoke: bool,
    },
    /// Show how much data is stored, how many copies exist, how much is waiting to be deleted, and
    /// which maintenance is in progress.
    Status {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Check all stored data on every coordinator, and repair corrupt data from another
    /// coordinator's copy.
    Verify {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Set how many coordinators store each file, which by default is a majority. A write completes
    /// once that many coordinators have stored the data. Missing copies of existing files are
    /// created immediately, but only up to two on disks that are 80 % full.
    Copies {
        #[command(flatten)]
        common: ClientOptions,
        /// Number of copies, from 1 to 9. If the cluster has fewer coordinators than that (it can
        /// have at most 5), every coordinator stores every file
        #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(COPIES_MAX)))]
        copies: u8,
    },
    /// Find stored data that has too few copies, and create the missing copies.
    Repair {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Free the space of deleted files now, which takes about half a minute. Without this command,
    /// the space is freed automatically after one to three hours.
    Free {
        #[command(flatten)]
        common: ClientOptions,
    },
}

// A doc comment here would replace the help of `cp`.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct CopyOptions {
    /// After copying a local folder to a `lote:` path, delete the stored files that the folder no
    /// longer has. Asks first, unless a copied file has the same content. Keeps stored jobs'
    /// results. It also keeps the files below an empty folder, which may be a mount point
    #[arg(long)]
    delete: bool,
    /// List what would be copied and deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// With --delete, do not ask for confirmation
    #[arg(short, long, requires = "delete")]
    yes: bool,
}

async fn run(command: &StorageCommand) -> anyhow::Result<ExitCode> {
    let report = |common: &ClientOptions, json: Value, text: String| {
        lote_terminal::output::print_result(common.output, &json, &text)
    };

    match command {
        StorageCommand::Ls { common, place: location } => {
            files::list(&client(common)?, location.as_deref(), common.output).await?
        }
        StorageCommand::Cp { common, from, to, options } => {
            let copied = copy::copy(&client(common)?, from, to, *options).await?;
            copied.finish(common.output, *options)?;
        }
        StorageCommand::Rm { common, place, more, yes } => {
            let locations = [place].into_iter().chain(more);
            files::remove_all(&client(common)?, locations, *yes, common.output).await?;
        }
        StorageCommand::Link { common, place: location, revoke: true, .. } => {
            let text = files::revoke(&client(common)?, location).await?;
            report(common, json!({ "revoked": location }), text)?;
        }
        StorageCommand::Link { common, place: location, expires, .. } => {
            let link = files::link(&client(common)?, location, *expires).await?;
            report(common, json!({ "link": link }), link.clone())?;
        }
        StorageCommand::Status { common } => maintenance::show_status(common).await?,
        StorageCommand::Copies { common, copies } => {
            let request = SetCopiesRequest { copies: *copies };
            client(common)?.call(routes::SET_COPIES.body(&request)?).await?;
            maintenance::show_status(common).await?;
        }
        StorageCommand::Verify { common } => {
            return maintenance::run(common, StorageOperation::Verify).await;
        }
        StorageCommand::Repair { common } => {
            return maintenance::run(common, StorageOperation::Repair).await;
        }
        StorageCommand::Free { common } => {
            return maintenance::run(common, StorageOperation::Free).await;
        }
    }

    Ok(ExitCode::SUCCESS)
}

pub fn main(command: StorageCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(run(&command))?
}
