//! Reads a job's snapshot back from the cluster's storage: its indexes, and the files for
//! `lote job pull --restore`.

use super::environments::site_packages;
use super::shown;
use anyhow::{Context, ensure};
use lote_client::Client;
use lote_shared::folders::archive;
use lote_shared::folders::index::{BYTES_MAX, Index, as_path};
use lote_shared::folders::write_back::{LedgerCache, WriteBack};
use lote_types::model::TaskId;
use lote_types::protocol::delivery::Delivery;
use lote_types::protocol::results::DeliveryTarget;
use lote_types::spec::folder::{SentTree, Snapshot};
use lote_types::versions::delivery::unknown_origin;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// A restored file whose path is taken goes to `lote-conflicts/JOB/` under this name.
const SHELF: &str = "snapshot";

/// Returns `None` if the snapshot is no longer stored.
pub async fn index(client: &Client, snapshot: &Snapshot) -> anyhow::Result<Option<Index>> {
    index_of_tree(client, &snapshot.container, &snapshot.folder).await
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
    let Ok(below) = packages.strip_prefix(Path::new(&tree.path).canonicalize()?) else {
        return Ok(false);
    };

    let index = index_of_tree(client, container, tree).await?;
    Ok(index.is_some_and(|index| index.get(below.as_os_str().as_bytes()).is_none()))
}

async fn index_of_tree(
    client: &Client,
    container: &str,
    tree: &SentTree,
) -> anyhow::Result<Option<Index>> {
    let blob = (container, tree.id.as_str());
    let listed = client.blobs_from(container, &tree.id).await?.unwrap_or_default();
    let Some(end) = listed.get(&tree.id).and_then(|(length, _)| length.checked_sub(8)) else {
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
    Ok(Some(Index::decode(&bytes)?))
}

/// Writes files of the snapshot into `folder`. `paths` are absolute, or relative to the job's
/// folder.
pub async fn restore(
    client: &Client,
    snapshot: &Snapshot,
    paths: &[PathBuf],
    (folder, target): (&Path, DeliveryTarget),
) -> anyhow::Result<Delivery> {
    let sent = index(client, snapshot).await?.context("the job's snapshot is no longer stored")?;

    let mut wanted = Vec::new();
    for path in paths {
        let below = path.strip_prefix(&snapshot.folder.path).unwrap_or(path);
        let below: PathBuf = below.components().filter(|part| *part != Component::CurDir).collect();
        ensure!(
            sent.entries.iter().any(|entry| as_path(&entry.path).starts_with(&below)),
            "--restore {}: the snapshot has no such file; write its path below {}",
            shown(path),
            shown(&snapshot.folder.path)
        );
        wanted.push(below);
    }

    // The files become a result that has seen nothing, so they replace nothing.
    let mut tree = tempfile::tempfile_in(folder).with_context(|| shown(folder))?;
    let mut chosen = Index::default();
    for (entry, offset) in sent.with_offsets() {
        let path = as_path(&entry.path);
        if wanted.iter().any(|wanted| path.starts_with(wanted) || wanted.starts_with(path)) {
            client
                .get_blob_range(
                    (&snapshot.container, &snapshot.folder.id),
                    offset..offset + entry.length(),
                    &mut tree,
                )
                .await?;
            chosen.entries.push(entry.clone());
        }
    }
    tree.write_all(&archive::ending(&chosen)?.0)?;

    // Restored files are the user's own, so the record of deliveries must not list them.
    let target = DeliveryTarget { home: None, ..target };
    let mut ledger = LedgerCache::default();
    let mut destination = WriteBack::open(folder, &target, None, &mut ledger)?;
    Ok(destination.write(tree, &unknown_origin(TaskId::new(SHELF)?))?)
}
