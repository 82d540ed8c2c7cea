//! Reads a job's snapshot back from the cluster's storage: its indexes, and the files for
//! `lote job pull --restore`.

use super::display_path;
use super::python_environments::site_packages;
use anyhow::{Context, ensure};
use lote_client::Client;
use lote_shared::snapshots::archive;
use lote_shared::snapshots::index::{BYTES_MAX, TreeIndex, as_path};
use lote_shared::snapshots::write_back::{LedgerCache, WriteBack};
use lote_types::model::TaskId;
use lote_types::protocol::results_delivery::Delivery;
use lote_types::protocol::snapshot_results::DeliveryTarget;
use lote_types::spec::folder_snapshot::{SentTree, Snapshot};
use lote_types::stored_formats::delivery::unknown_origin;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// A restored file whose path is taken goes to `lote-conflicts/JOB/` under this name.
const CONFLICT_NAME: &str = "snapshot";

/// Returns `None` if the snapshot is no longer stored.
pub async fn fetch_index(
    client: &Client,
    snapshot: &Snapshot,
) -> anyhow::Result<Option<TreeIndex>> {
    fetch_tree_index(client, &snapshot.container, &snapshot.folder).await
}

/// Whether a tree is a Python that was sent without its packages.
pub async fn lacks_packages(
    client: &Client,
    container: &str,
    tree: &SentTree,
) -> anyhow::Result<bool> {
    let Some(packages) =
        site_packages(Path::new(&tree.path)).find(|folder| folder.with_file_name("os.py").exists())
    else {
        return Ok(false);
    };

    let packages = packages.canonicalize()?;
    let Ok(relative) = packages.strip_prefix(Path::new(&tree.path).canonicalize()?) else {
        return Ok(false);
    };

    let index = fetch_tree_index(client, container, tree).await?;
    Ok(index.is_some_and(|index| index.get(relative.as_os_str().as_bytes()).is_none()))
}

pub async fn fetch_tree_index(
    client: &Client,
    container: &str,
    tree: &SentTree,
) -> anyhow::Result<Option<TreeIndex>> {
    let blob = (container, tree.id.as_str());
    let blobs = client.blobs_from(container, &tree.id).await?.unwrap_or_default();
    let Some(end) = blobs.get(&tree.id).and_then(|(length, _)| length.checked_sub(8)) else {
        return Ok(None);
    };

    let mut length = [0; 8];
    client.get_blob_range(blob, end..end + 8, &mut &mut length[..]).await?;
    let start = end.saturating_sub(u64::from_le_bytes(length).min(BYTES_MAX));

    let mut bytes = Vec::new();
    client.get_blob_range(blob, start..end, &mut bytes).await?;
    if blake3::hash(&bytes).to_hex().as_str() != tree.id {
        return Ok(None);
    }
    Ok(Some(TreeIndex::decode(&bytes)?))
}

/// Writes files of the snapshot into `folder`. `paths` are absolute, or relative to the job's
/// folder.
pub async fn restore(
    client: &Client,
    snapshot: &Snapshot,
    paths: &[PathBuf],
    folder: &Path,
    target: DeliveryTarget,
) -> anyhow::Result<Delivery> {
    let snapshot_index =
        fetch_index(client, snapshot).await?.context("the job's snapshot is no longer stored")?;

    let mut requested = Vec::new();
    for path in paths {
        let relative = path.strip_prefix(&snapshot.folder.path).unwrap_or(path);
        let relative: PathBuf =
            relative.components().filter(|component| *component != Component::CurDir).collect();
        ensure!(
            snapshot_index.entries.iter().any(|entry| as_path(&entry.path).starts_with(&relative)),
            "--restore {}: the snapshot has no such file; give a path inside {}",
            display_path(path),
            display_path(&snapshot.folder.path)
        );
        requested.push(relative);
    }

    // The files become a result that has seen nothing, so they replace nothing.
    let mut tree = tempfile::tempfile_in(folder).with_context(|| display_path(folder))?;
    let mut restored_index = TreeIndex::default();
    for (entry, offset) in snapshot_index.with_offsets() {
        let path = as_path(&entry.path);
        if requested
            .iter()
            .any(|requested| path.starts_with(requested) || requested.starts_with(path))
        {
            client
                .get_blob_range(
                    (&snapshot.container, &snapshot.folder.id),
                    offset..offset + entry.length(),
                    &mut tree,
                )
                .await?;
            restored_index.entries.push(entry.clone());
        }
    }
    tree.write_all(&archive::encode_trailer(&restored_index)?.0)?;

    // Restored files are the user's own, so the record of deliveries must not list them.
    let target = DeliveryTarget { home: None, ..target };
    let mut ledger = LedgerCache::default();
    let mut destination = WriteBack::open(folder, &target, None, &mut ledger)?;
    Ok(destination.write(tree, &unknown_origin(TaskId::new(CONFLICT_NAME)?))?)
}
