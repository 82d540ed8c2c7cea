//! `lote storage ls`, `rm` and `link`.

use super::copy::{list_remote, select_at};
use super::location::{RemotePath, parse_remote, wildcard_hint};
use anyhow::{bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::BinaryBytes;
use lote_api::file_storage::storage::{LinkRequest, SignedLink};
use lote_api::routes;
use lote_client::common_options::print_json_value;
use lote_client::reporting::error_report::CodedMessage;
use lote_client::{Client, encode_path, error_status};
use lote_jobs::local_time;
use lote_terminal::confirmation;
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line};
use lote_terminal::{note, outln};
use lote_types::model::Timestamp;
use lote_types::parse::duration::Seconds;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt;
use std::io::IsTerminal;

pub(super) const CONCURRENT_DELETES_MAX: usize = 8;

/// A file, or a folder with the sums of its files and the time of its newest file.
#[derive(Default)]
struct ListedEntry {
    bytes: u64,
    files: usize,
    modified: Option<Timestamp>,
}

#[derive(Debug)]
struct MissingPath(RemotePath);

impl std::error::Error for MissingPath {}

impl fmt::Display for MissingPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "there is nothing at `{}`{}", self.0, wildcard_hint(&self.0.name))
    }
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
    let prefix = location.name.trim_end_matches('/');
    let blobs =
        select_at(&location, client.detailed_blobs_from(&location.container, prefix).await?);
    ensure!(!blobs.is_empty(), MissingPath(location));

    let mut children: BTreeMap<String, ListedEntry> = BTreeMap::new();
    for (name, blob) in blobs {
        let child = match name.split_once('/') {
            Some((folder, _)) => format!("{folder}/"),
            None if name.is_empty() => {
                location.name.rsplit('/').next().unwrap_or_default().to_owned()
            }
            None => name,
        };
        let entry = children.entry(child).or_default();
        entry.bytes += blob.length;
        entry.files += 1;
        entry.modified = entry.modified.max(Timestamp::parse(&blob.details.modified));
    }
    print_entries(&children, output)
}

fn print_entries(
    entries: &BTreeMap<String, ListedEntry>,
    output: OutputFormat,
) -> anyhow::Result<()> {
    if output == OutputFormat::Json {
        let objects = entries.iter().map(|(name, ListedEntry { bytes, files, modified })| {
            let modified = modified.map(|time| time.to_string());
            json!({ "bytes": bytes, "files": files, "modified": modified, "name": name })
        });
        return print_json_value(&objects.collect());
    }

    let columns = [
        TableColumn::Name("NAME"),
        TableColumn::Number("SIZE"),
        TableColumn::Number("FILES"),
        TableColumn::Words("MODIFIED"),
    ];
    let rows = entries.iter().map(|(name, ListedEntry { bytes, files, modified })| {
        let modified = output::or_dash(modified.map(local_time::format_local));
        vec![one_line(name), BinaryBytes(*bytes).to_string(), files.to_string(), modified]
    });
    outln!("{}", output::table(&columns, &Vec::from_iter(rows)));
    Ok(())
}

/// Whether the user agrees. Without a terminal there is no one to ask, which counts as yes.
fn confirm(question: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(true);
    }

    confirmation::ask(question)
}

/// Deletes all paths that exist, and then fails if any did not.
pub async fn remove_all(
    client: &Client,
    locations: impl Iterator<Item = &String>,
    is_confirmed: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for location in locations {
        match remove(client, location, is_confirmed).await {
            Ok(text) => output::print_result(output, &json!({ "deleted": location }), &text)?,
            Err(error) => {
                let is_missing = error.is::<MissingPath>() || error_status(&error) == Some(404);
                errors.push(error);
                if !is_missing {
                    break;
                }
            }
        }
    }

    // JSON output has at most one error.
    let Some(last) = errors.pop() else { return Ok(()) };
    for report in errors.iter().map(CodedMessage::from_error) {
        note!("{}", report.message);
    }
    Err(last)
}

async fn remove(client: &Client, location: &str, is_confirmed: bool) -> anyhow::Result<String> {
    let location = parse_remote(location)?;
    let blobs = list_remote(client, &location).await?;
    ensure!(!blobs.is_empty() || location.name.is_empty(), MissingPath(location));

    let is_file = blobs.contains_key("");
    let count = blobs.len();
    let path = one_line(&location.to_string());
    if !is_file
        && !is_confirmed
        && !confirm(&format!("lote: delete all files in `{path}` ({count} in total)?"))?
    {
        bail!("nothing was deleted");
    }

    if location.name.is_empty() {
        client.delete_container(&location.container).await?;
        return Ok(format!("deleted container {location} and its files ({count} in total)"));
    }

    let folder = location.name.trim_end_matches('/');
    let deletions = stream::iter(blobs.into_keys()).map(|name| {
        let blob = if name.is_empty() { folder.to_owned() } else { format!("{folder}/{name}") };
        let container = &location.container;
        async move {
            match client.delete_blob(container, &encode_path(&blob)).await {
                // Another client has deleted the file since it was listed.
                Err(error) if error_status(&error) == Some(404) => Ok(()),
                result => result,
            }
        }
    });
    deletions.buffer_unordered(CONCURRENT_DELETES_MAX).try_collect::<Vec<()>>().await?;
    Ok(format!("files deleted: {count}"))
}

/// Creates a signed URL with which anyone can read one file.
pub async fn link(client: &Client, location: &str, expires: Seconds) -> anyhow::Result<String> {
    let RemotePath { container, name } = parse_remote(location)?;
    ensure!(
        !name.is_empty(),
        "`{location}` is a container, but a link can only point to a single file"
    );

    let body = LinkRequest {
        container: container.to_string(),
        blob: name.to_string(),
        expires_in_seconds: expires.0,
    };
    let SignedLink { query } = client.ask(routes::CREATE_LINK.body(&body)?).await?;
    Ok(format!("{}/{container}/{}?{query}", client.current().blob, encode_path(&name)))
}

pub async fn revoke(client: &Client, location: &str) -> anyhow::Result<String> {
    let RemotePath { container, .. } = parse_remote(location)?;
    client.call(routes::REVOKE_LINKS.at([&container])).await?;
    Ok(format!("revoked all links to files in `{container}`"))
}
