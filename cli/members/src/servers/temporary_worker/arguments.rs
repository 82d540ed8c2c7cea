//! The options of `lote worker` that make it temporary.

use lote_types::model::AllocationId;
use lote_types::parse::duration::Seconds;
use std::path::PathBuf;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct TemporaryArguments {
    /// Run a temporary worker, as in a pod or a batch job, optionally with a time limit such as 90m
    /// or 8h. When the worker stops, it requeues its tasks, leaves the cluster and deletes its data
    /// folder. The data folder is created in --data-dir, or else in $TMPDIR, /var/tmp or /tmp. It
    /// must be on a local disk. The worker exits with 1 after an error, with 3 if it is on a remote
    /// and cannot mount snapshots, with 4 if it gave up waiting for a connection, and with 5 if it
    /// could not upload all results
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        value_parser = parse_time_limit
    )]
    pub temporary: Option<Option<Seconds>>,
    /// Serve the remote that has this folder, through its gateway.
    #[arg(long, hide = true, requires = "temporary")]
    pub remote_folder: Option<PathBuf>,
    /// The id of the allocation in which the worker runs.
    #[arg(long, hide = true, requires = "temporary")]
    pub allocation: Option<AllocationId>,
    /// Leave after this long without an attempt or an unsent result.
    #[arg(long, hide = true, requires = "temporary")]
    pub idle_seconds: Option<u32>,
    /// Give up if the cluster has not accepted the worker after this long.
    #[arg(long, hide = true, requires = "temporary")]
    pub connect_seconds: Option<u32>,
    /// The size limit of the remote's folder of chunks.
    #[arg(long, hide = true, requires = "remote_folder")]
    pub chunk_folder_mib: Option<u64>,
}

fn parse_time_limit(text: &str) -> Result<Seconds, String> {
    match text.parse()? {
        Seconds(0) => Err("the time limit must not be 0; leave it out for no limit".to_owned()),
        limit => Ok(limit),
    }
}
