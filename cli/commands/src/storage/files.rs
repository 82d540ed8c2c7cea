//! `lote storage ls`, `rm` and `link`.

use super::copy::select_at;
use super::location::{RemotePath, parse_remote, wildcard_hint};
use anyhow::{bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use lote_api::file_storage::job_files::count_files;
use lote_api::file_storage::storage::{LinkRequest, SignedLink};
use lote_api::routes;
use lote_client::common_options::print_json_value;
use lote_client::reporting::error_report::CodedMessage;
use lote_client::{Client, encode_path, error_status};
use lote_jobs::local_time;
use lote_terminal::confirmation;
use lote_terminal::output::{self, OutputFormat, TableColumn, one_line};
use lote_terminal::{note, outln};
use lote_types::format;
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
        vec![one_line(name), format::size(*bytes), files.to_string(), modified]
    });
    outln!("{}", output::table(&columns, &Vec::from_iter(rows)));
    Ok(())
}

/// What one path of `lote storage rm` deletes.
struct Removal<'a> {
    typed: &'a str,
    location: RemotePath,
    /// The names below the location. A single file has the empty name.
    names: Vec<String>,
}

/// Deletes all paths that exist, and then fails if any did not. All questions come first, so that a
/// refusal deletes nothing.
pub async fn remove_all(
    client: &Client,
    locations: impl Iterator<Item = &String>,
    is_confirmed: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let mut removals = Vec::new();
    let mut errors = Vec::new();
    for typed in locations {
        match Removal::list(client, typed).await {
            Ok(removal) => removals.push(removal),
            Err(error) if error.is::<MissingPath>() => errors.push(error),
            Err(error) => return Err(error),
        }
    }

    if !is_confirmed {
        removals.iter().try_for_each(Removal::confirm)?;
    }

    for removal in removals {
        match removal.delete(client).await {
            Ok(text) => output::print_result(output, &json!({ "deleted": removal.typed }), &text)?,
            Err(error) => {
                let is_missing = error_status(&error) == Some(404);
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

impl<'a> Removal<'a> {
    async fn list(client: &Client, typed: &'a str) -> anyhow::Result<Removal<'a>> {
        let location = parse_remote(typed)?;
        let prefix = location.name.trim_end_matches('/');
        let Some(blobs) = client.blobs_from(&location.container, prefix).await? else {
            bail!(MissingPath(location))
        };

        let names = Vec::from_iter(select_at(&location, blobs).into_keys());
        ensure!(!names.is_empty() || location.name.is_empty(), MissingPath(location));
        Ok(Removal { typed, location, names })
    }

    /// Asks about a folder or a container, which a script's empty variable can make of a file's path.
    fn confirm(&self) -> anyhow::Result<()> {
        if self.names == [""] {
            return Ok(());
        }

        let path = one_line(&self.location.to_string());
        let count = self.names.len();
        let kind = if self.location.name.is_empty() { "container" } else { "folder" };
        ensure!(
            std::io::stdin().is_terminal(),
            "nothing was deleted, because there is no terminal to ask for confirmation; pass --yes \
             to delete the whole {kind} `{path}`, with {}",
            count_files(count as u64)
        );

        let question = format!("lote: delete all files in `{path}` ({count} in total)?");
        ensure!(confirmation::ask(&question)?, "nothing was deleted");
        Ok(())
    }

    async fn delete(&self, client: &Client) -> anyhow::Result<String> {
        let location = &self.location;
        let count = self.names.len();
        if location.name.is_empty() {
            client.delete_container(&location.container).await?;
            return Ok(format!("deleted container {location} and its files ({count} in total)"));
        }

        let folder = location.name.trim_end_matches('/');
        let deletions = stream::iter(&self.names).map(|name| async move {
            let blob = if name.is_empty() { folder.to_owned() } else { format!("{folder}/{name}") };
            match client.delete_blob(&location.container, &encode_path(&blob)).await {
                // Another client has deleted the file since it was listed.
                Err(error) if error_status(&error) == Some(404) => Ok(()),
                result => result,
            }
        });
        deletions.buffer_unordered(CONCURRENT_DELETES_MAX).try_collect::<Vec<()>>().await?;
        Ok(format!("files deleted: {count}"))
    }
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
