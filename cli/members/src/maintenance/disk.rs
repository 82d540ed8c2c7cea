//! `lote disk`: shows the disk usage of a data folder and frees space. It works directly on the
//! folder, so it helps even when the disk is too full to start the cluster.

use anyhow::Context;
use lote_client::common_options::print_json_value;
use lote_shared::disk_monitor::MeasuredSpace;
use lote_shared::large_files::{self, LargeFile};
use lote_terminal::outln;
use lote_terminal::output::{OutputFormat, TableColumn, table};
use lote_worker::node::free_disk_space;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const LISTED_MAX: usize = 20;
/// How many folder levels below the data folder are reported separately; enough for
/// `workers/0/chunks`.
const GROUP_DEPTH: usize = 3;
const MIB: u64 = 1 << 20;

#[derive(Debug, clap::Subcommand)]
pub enum DiskCommand {
    /// List the largest files and folders of the data folder, and the free space of its disk.
    Show {
        #[command(flatten)]
        folder: DataDirArguments,
        #[arg(long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Delete task files, task folders or application packages, and free their disk space
    /// immediately.
    Remove {
        /// Paths as shown by `lote disk show`
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        folder: DataDirArguments,
    },
}

#[derive(Debug, clap::Args)]
pub struct DataDirArguments {
    /// Data folder of `lote up`, a coordinator or a worker on this machine
    #[arg(
        long,
        env = "LOTE_DATA_DIR",
        default_value = ".lote",
        value_parser = lote_client::local_cluster::data_dir::parser()
    )]
    data_dir: PathBuf,
}

pub fn main(command: DiskCommand) -> anyhow::Result<ExitCode> {
    match command {
        DiskCommand::Show { folder, output } => show_largest(&folder.data_dir, output)?,
        DiskCommand::Remove { paths, folder } => {
            for path in paths {
                free_disk_space::remove(&folder.data_dir, &path)
                    .with_context(|| format!("could not remove {}", path.display()))?;
                outln!("{} was removed", path.display());
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn show_largest(data_dir: &Path, output: OutputFormat) -> anyhow::Result<()> {
    let data_dir = data_dir
        .canonicalize()
        .with_context(|| format!("there is no data folder {}", data_dir.display()))?;
    let MeasuredSpace { free_bytes: free, total_bytes: total, .. } =
        MeasuredSpace::measure_blocking(&data_dir)?;
    let (largest, folders) =
        large_files::largest_files_and_folders(&data_dir, LISTED_MAX, |file| {
            group_folder(&data_dir, file)
        });

    if output == OutputFormat::Json {
        let render = |entries: &[LargeFile]| {
            Vec::from_iter(
                entries
                    .iter()
                    .map(|LargeFile { bytes, path }| json!({ "bytes": bytes, "path": path })),
            )
        };
        return print_json_value(&json!({
            "freeBytes": free,
            "totalBytes": total,
            "largest": render(&largest),
            "folders": render(&folders),
        }));
    }

    outln!(
        "{} MiB of {} MiB are free on the disk of {}\n",
        free / MIB,
        total / MIB,
        data_dir.display()
    );

    let render = |kind, entries: &[LargeFile]| {
        let rows = entries.iter().map(|LargeFile { bytes, path }| {
            vec![bytes.div_ceil(MIB).to_string(), path.display().to_string()]
        });
        table(&[TableColumn::Number("MIB"), TableColumn::Whole(kind)], &rows.collect::<Vec<_>>())
    };
    outln!("{}\n\n{}", render("FILE", &largest), render("FOLDER", &folders));
    Ok(())
}

/// The folder that a file's size is added to: its job's folder on a node, or else a folder near the
/// top of the data folder.
fn group_folder<'a>(data_dir: &Path, file: &'a Path) -> &'a Path {
    let mut ancestors = file.ancestors().skip(1).take_while(|folder| folder.starts_with(data_dir));
    let job_folder = ancestors
        .clone()
        .filter(|folder| folder.parent().is_some_and(|parent| parent.ends_with("workitems")))
        .last();
    let is_near_top =
        |folder: &&Path| folder.components().count() <= data_dir.components().count() + GROUP_DEPTH;
    job_folder.or_else(|| ancestors.find(is_near_top)).unwrap_or(file)
}
