//! `lote job pull`: copies the results of a job that ran in a snapshot back into its folder.

use lote_client::common_options::{ClientOptions, client};
use lote_files::snapshot::pull::{self, PullRequest};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct PullArguments {
    /// The job: @NUMBER, @last, its id or its name. This also works for a deleted job
    job: String,
    /// Write all stored results into this folder instead, including those that were already copied
    /// back
    #[arg(long, value_name = "FOLDER")]
    to: Option<PathBuf>,
    /// Instead of copying the results, restore this file or folder from the job's snapshot, as it
    /// was before the job ran. Existing files are not overwritten
    #[arg(long, value_name = "PATH")]
    restore: Vec<PathBuf>,
    /// Delete the stored results that have not been copied back
    #[arg(long, conflicts_with_all = ["to", "restore"])]
    discard: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: PullArguments) -> anyhow::Result<()> {
    let PullArguments { job, to, restore, discard, common } = arguments;
    let request = PullRequest { job, to, restore, discard };
    pull::perform(&client(&common)?, &request, common.output).await
}
