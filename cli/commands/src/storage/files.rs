//! `lote storage ls`, `rm` and `link`.

use super::copy::below;
use super::place::{Remote, remote};
use anyhow::{bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::BinaryBytes;
use lote_api::storage::SignedLink;
use lote_client::{Client, path};
use lote_terminal::output::{self, Column, Output};
use lote_types::typed::duration::Seconds;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};

const AT_ONCE: usize = 8;

/// Lists the files and folders at `place`, or else all containers.
pub async fn list(client: &Client, place: Option<&str>, output: Output) -> anyhow::Result<()> {
    let shown: Vec<Value> = match place {
        None => client
            .list_containers("")
            .await?
            .into_iter()
            .map(|name| json!({ "name": name }))
            .collect(),
        Some(text) => {
            let place = remote(text)?;
            let found = below(client, &place).await?;
            ensure!(!found.is_empty(), "there is nothing at `{place}`");

            let mut level: BTreeMap<String, (u64, usize)> = BTreeMap::new();
            for (name, (length, _)) in found {
                let own = match name.split_once('/') {
                    Some((folder, _)) => format!("{folder}/"),
                    None if name.is_empty() => {
                        place.name.rsplit('/').next().unwrap_or_default().to_owned()
                    }
                    None => name,
                };
                let (bytes, files) = level.entry(own).or_default();
                (*bytes, *files) = (*bytes + length, *files + 1);
            }

            let shown = level.into_iter().map(
                |(name, (bytes, files))| json!({ "name": name, "bytes": bytes, "files": files }),
            );
            shown.collect()
        }
    };

    let row = |one: &Value| {
        let size =
            one["bytes"].as_u64().map_or_else(String::new, |bytes| BinaryBytes(bytes).to_string());
        let files = one["files"].as_u64().map_or_else(String::new, |files| files.to_string());
        vec![output::cell(&one["name"]), size, files]
    };

    match (output, place) {
        (Output::Json, _) => println!("{}", serde_json::to_string_pretty(&shown)?),
        (Output::Text, None) => {
            shown.iter().for_each(|one| println!("{}", output::cell(&one["name"])))
        }
        (Output::Text, Some(_)) => {
            let columns = [Column::Name("NAME"), Column::Number("SIZE"), Column::Number("FILES")];
            println!("{}", output::table(&columns, &shown.iter().map(row).collect::<Vec<_>>()));
        }
    }
    Ok(())
}

/// Whether the user agrees. Without a terminal there is no one to ask, which counts as yes.
fn agrees(question: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(true);
    }

    eprint!("{question} [y/N] ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

pub async fn remove(client: &Client, place: &str, is_sure: bool) -> anyhow::Result<String> {
    let place = remote(place)?;
    let found = below(client, &place).await?;
    ensure!(!found.is_empty() || place.name.is_empty(), "there is nothing at `{place}`");

    let is_file = found.contains_key("");
    let count = found.len();
    if !is_file && !is_sure && !agrees(&format!("lote: delete {count} file(s) in `{place}`?"))? {
        bail!("nothing was deleted");
    }

    if place.name.is_empty() {
        client.delete_container(&place.container).await?;
        return Ok(format!("deleted container {place} with {count} file(s)"));
    }

    let folder = place.name.trim_end_matches('/');
    let deleted = stream::iter(found.into_keys()).map(|name| {
        let blob = if name.is_empty() { folder.to_owned() } else { format!("{folder}/{name}") };
        let container = &place.container;
        async move { client.delete_blob(container, &path(&blob)).await }
    });
    deleted.buffer_unordered(AT_ONCE).try_collect::<Vec<()>>().await?;
    Ok(format!("deleted {count} file(s)"))
}

/// Creates a signed URL with which anyone can read one file.
pub async fn link(client: &Client, place: &str, expires: Seconds) -> anyhow::Result<String> {
    let Remote { container, name } = remote(place)?;
    ensure!(!name.is_empty(), "`{place}` is a container; a link opens one file");

    let body = json!({ "container": container, "blob": name, "expiresInSeconds": expires.0 });
    let SignedLink { query } =
        serde_json::from_slice(&client.post("/lote/storage/links", &body).await?)?;
    Ok(format!("{}/{container}/{}?{query}", client.current().blob, path(&name)))
}

pub async fn revoke(client: &Client, place: &str) -> anyhow::Result<String> {
    let Remote { container, .. } = remote(place)?;
    client.delete(&format!("/lote/storage/links/{container}")).await?;
    Ok(format!("no link to a file of `{container}` works any longer"))
}
