//! `lote storage ls`, `rm` and `link`.

use super::copy::list_remote;
use super::location::{RemotePath, parse_remote};
use crate::piped;
use anyhow::{bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::BinaryBytes;
use lote_api::storage::SignedLink;
use lote_client::common_options::print_json_value;
use lote_client::{Client, encode_path};
use lote_terminal::confirmation;
use lote_terminal::outln;
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line};
use lote_types::parse::duration::Seconds;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::IsTerminal;

const CONCURRENT_DELETES_MAX: usize = 8;

/// A file, or a folder with the sums of its files.
#[derive(Serialize)]
struct ListedEntry {
    bytes: u64,
    files: usize,
    name: String,
}

/// Lists the files and folders at `location`, or else all containers.
pub async fn list(
    client: &Client,
    location: Option<&str>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let Some(text) = location else {
        let names = client.list_containers("").await?;
        if output == OutputFormat::Json {
            return print_json_value(&names.iter().map(|name| json!({ "name": name })).collect());
        }
        names.iter().for_each(|name| outln!("{}", one_line(name)));
        return Ok(());
    };

    let location = parse_remote(text)?;
    let blobs = list_remote(client, &location).await?;
    ensure!(!blobs.is_empty(), "there is nothing at `{location}`");

    let mut children: BTreeMap<String, (u64, usize)> = BTreeMap::new();
    for (name, (length, _)) in blobs {
        let child = match name.split_once('/') {
            Some((folder, _)) => format!("{folder}/"),
            None if name.is_empty() => {
                location.name.rsplit('/').next().unwrap_or_default().to_owned()
            }
            None => name,
        };
        let (bytes, files) = children.entry(child).or_default();
        (*bytes, *files) = (*bytes + length, *files + 1);
    }

    let entries: Vec<ListedEntry> = children
        .into_iter()
        .map(|(name, (bytes, files))| ListedEntry { bytes, files, name })
        .collect();
    let row = |ListedEntry { bytes, files, name }: &ListedEntry| {
        vec![one_line(name), BinaryBytes(*bytes).to_string(), files.to_string()]
    };
    let columns =
        [TableColumn::Name("NAME"), TableColumn::Number("SIZE"), TableColumn::Number("FILES")];
    let table = output::table(&columns, &entries.iter().map(row).collect::<Vec<_>>());
    output::print_result(output, &json!(entries), &table)
}

/// Whether the user agrees. Without a terminal there is no one to ask, which counts as yes.
fn confirm(question: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(true);
    }

    confirmation::ask(question)
}

pub async fn remove(client: &Client, location: &str, is_confirmed: bool) -> anyhow::Result<String> {
    let location = parse_remote(location)?;
    let blobs = list_remote(client, &location).await?;
    ensure!(!blobs.is_empty() || location.name.is_empty(), "there is nothing at `{location}`");

    let is_file = blobs.contains_key("");
    let count = blobs.len();
    if !is_file
        && !is_confirmed
        && !confirm(&format!("lote: delete all files in `{location}` ({count} in total)?"))?
    {
        bail!("nothing was deleted");
    }

    if location.name.is_empty() {
        client.delete_container(&location.container).await?;
        return Ok(piped::container_deleted(location, count));
    }

    let folder = location.name.trim_end_matches('/');
    let deletions = stream::iter(blobs.into_keys()).map(|name| {
        let blob = if name.is_empty() { folder.to_owned() } else { format!("{folder}/{name}") };
        let container = &location.container;
        async move { client.delete_blob(container, &encode_path(&blob)).await }
    });
    deletions.buffer_unordered(CONCURRENT_DELETES_MAX).try_collect::<Vec<()>>().await?;
    Ok(piped::files_deleted(count))
}

/// Creates a signed URL with which anyone can read one file.
pub async fn link(client: &Client, location: &str, expires: Seconds) -> anyhow::Result<String> {
    let RemotePath { container, name } = parse_remote(location)?;
    ensure!(
        !name.is_empty(),
        "`{location}` is a container, but a link can only point to a single file"
    );

    let body = json!({ "container": container, "blob": name, "expiresInSeconds": expires.0 });
    let SignedLink { query } =
        serde_json::from_slice(&client.post("/lote/storage/links", &body).await?)?;
    Ok(format!("{}/{container}/{}?{query}", client.current().blob, encode_path(&name)))
}

pub async fn revoke(client: &Client, location: &str) -> anyhow::Result<String> {
    let RemotePath { container, .. } = parse_remote(location)?;
    client.delete(&format!("/lote/storage/links/{container}")).await?;
    Ok(piped::links_revoked(container))
}
