//! `lote disk`: shows the disk usage of a data folder and frees space. It works directly on the
//! folder, so it helps even when the disk is too full to start the cluster.

use anyhow::Context;
use lote_client::options::show;
use lote_shared::large_files::{self, Large};
use lote_terminal::output::{Column, Output, table};
use lote_worker::node::reclaim;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const SHOWN: usize = 20;
/// How many folder levels below the data folder are reported separately; enough for
/// `workers/0/chunks`.
const DEPTH: usize = 3;
const MIB: u64 = 1 << 20;

#[derive(Debug, clap::Subcommand)]
pub enum Disk {
    /// List the largest files and folders of the data folder, and the free space of its disk.
    Show {
        #[command(flatten)]
        folder: Folder,
        #[arg(long, value_enum, default_value_t)]
        output: Output,
    },
    /// Delete files or folders of tasks, or application packages, and free their space at once.
    Remove {
        /// Paths as shown by `lote disk show`
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        folder: Folder,
    },
}

#[derive(Debug, clap::Args)]
pub struct Folder {
    /// Data folder of `lote up`, a coordinator or a worker on this machine
    #[arg(long, env = "LOTE_DATA_DIR", default_value = ".lote", value_parser = lote_client::data_dir::parser())]
    data_dir: PathBuf,
}

pub fn main(disk: Disk) -> anyhow::Result<ExitCode> {
    match disk {
        Disk::Show { folder, output } => show_largest(&folder.data_dir, output)?,
        Disk::Remove { paths, folder } => {
            for path in paths {
                reclaim::remove(&folder.data_dir, &path)
                    .with_context(|| format!("removing {}", path.display()))?;
                println!("{} is removed", path.display());
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn show_largest(folder: &Path, output: Output) -> anyhow::Result<()> {
    let folder = folder
        .canonicalize()
        .with_context(|| format!("there is no data folder {}", folder.display()))?;
    let disk = rustix::fs::statvfs(&folder)?;
    let [free, total] =
        [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    let (largest, folders) =
        large_files::with_folders(&folder, SHOWN, |file| group_of(&folder, file));

    if output == Output::Json {
        let listed = |all: &[Large]| {
            Vec::from_iter(
                all.iter().map(|Large { bytes, path }| json!({ "bytes": bytes, "path": path })),
            )
        };
        return show(
            &json!({ "freeBytes": free, "totalBytes": total, "largest": listed(&largest), "folders": listed(&folders) }),
        );
    }

    println!(
        "{} MiB of {} MiB are free on the disk of {}\n",
        free / MIB,
        total / MIB,
        folder.display()
    );

    let listed = |kind, all: &[Large]| {
        let rows = all.iter().map(|Large { bytes, path }| {
            vec![bytes.div_ceil(MIB).to_string(), path.display().to_string()]
        });
        table(&[Column::Number("MIB"), Column::Whole(kind)], &rows.collect::<Vec<_>>())
    };
    println!("{}\n\n{}", listed("FILE", &largest), listed("FOLDER", &folders));
    Ok(())
}

/// The folder that a file's size is added to: its job's folder on a node, or else a folder near the
/// top of the data folder.
fn group_of<'a>(data_dir: &Path, file: &'a Path) -> &'a Path {
    let mut above = file.ancestors().skip(1).take_while(|folder| folder.starts_with(data_dir));
    let of_job = above
        .clone()
        .filter(|folder| folder.parent().is_some_and(|parent| parent.ends_with("workitems")))
        .last();
    let is_near_top =
        |folder: &&Path| folder.components().count() <= data_dir.components().count() + DEPTH;
    of_job.or_else(|| above.find(is_near_top)).unwrap_or(file)
}
