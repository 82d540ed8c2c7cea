//! `lote.env`: the variables that tell clients where a cluster is, and its key.

use crate::data_dir::{ACCOUNT_FILE, Account, OF_SERVICE};
use crate::pass::is_loopback;
use crate::{personal, text};
use anyhow::Context;
use lote_api::credentials::access_token::Claim;
use lote_shared::pass::Interfaces;
use lote_shared::trust;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The file from which clients read endpoints and keys.
pub const ENV_FILE: &str = "lote.env";
/// The `lote.env` of a stopped coordinator whose cluster has other coordinators.
pub const STOPPED_ENV_FILE: &str = "stopped.lote.env";

/// The variable of `lote.env` that lists the other coordinators, each as `BATCH_URL,BLOB_URL`, with
/// spaces between them.
pub const OTHERS: &str = "LOTE_OTHER_COORDINATORS";

/// The URLs of the Batch and Blob interfaces.
#[derive(Debug, Clone)]
pub struct Endpoints {
    pub batch: String,
    /// The Blob endpoint, which ends in `/ACCOUNT`.
    pub blob: String,
    /// The CA certificate of the endpoints; `None` for plain HTTP.
    pub ca_file: Option<PathBuf>,
    /// The other coordinators of the cluster.
    pub others: Vec<Interfaces>,
}

pub fn setting(env: &BTreeMap<String, String>, name: &str) -> anyhow::Result<String> {
    env.get(name).cloned().with_context(|| format!("{name} is missing in lote.env"))
}

/// The coordinators that a `lote.env` lists, starting with the one that wrote the file. Their Blob
/// endpoints include the account's name.
pub fn coordinators(env: &BTreeMap<String, String>) -> anyhow::Result<Vec<Interfaces>> {
    let batch = setting(env, "AZURE_BATCH_ENDPOINT")?;
    let blob = setting(env, "AZURE_STORAGE_BLOB_ENDPOINT")?;
    let account = setting(env, "AZURE_BATCH_ACCOUNT")?;

    let mut all = vec![Interfaces { batch, blob }];
    for pair in env.get(OTHERS).into_iter().flat_map(|others| others.split_whitespace()) {
        let urls = pair.split_once(',');
        let (batch, blob) =
            urls.with_context(|| format!("{OTHERS} has `{pair}`, not BATCH_URL,BLOB_URL"))?;
        if all.iter().all(|known| known.batch != batch) {
            all.push(of_account(
                &Interfaces { batch: batch.to_owned(), blob: blob.to_owned() },
                &account,
            ));
        }
    }

    Ok(all)
}

/// Adds the account to the Blob endpoint.
pub fn of_account(there: &Interfaces, account: &str) -> Interfaces {
    Interfaces { batch: there.batch.clone(), blob: format!("{}/{account}", there.blob) }
}

/// Whether a client of the endpoint `own` can also use `other`. The client must not fall back from
/// HTTPS to HTTP, and cannot reach another machine at that machine's loopback address.
fn is_alternative(own: &str, other: &str) -> bool {
    own.starts_with("https:") == other.starts_with("https:")
        && (is_loopback(own) || !is_loopback(other))
}

/// Returns the variables for clients, and writes the list of trusted authorities into the folder.
pub fn settings(
    folder: &Path,
    account: &Account,
    endpoints: &Endpoints,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let name = account.name.clone();
    let key = account.key.clone();
    let protocol = if endpoints.ca_file.is_some() { "https" } else { "http" };
    let connection = format!(
        "DefaultEndpointsProtocol={protocol};AccountName={name};AccountKey={key};BlobEndpoint={};",
        endpoints.blob
    );

    let mut pairs = vec![
        ("AZURE_BATCH_ACCOUNT", name.clone()),
        ("AZURE_BATCH_ACCESS_KEY", key.clone()),
        ("AZURE_BATCH_ENDPOINT", endpoints.batch.clone()),
        ("AZURE_STORAGE_ACCOUNT", name),
        ("AZURE_STORAGE_KEY", key),
        ("AZURE_STORAGE_BLOB_ENDPOINT", endpoints.blob.clone()),
        ("AZURE_STORAGE_CONNECTION_STRING", connection),
        // Lets `lote` find the cluster from any working directory.
        ("LOTE_DATA_DIR", folder.display().to_string()),
    ];

    let others =
        endpoints.others.iter().filter(|other| is_alternative(&endpoints.batch, &other.batch));
    let others: Vec<String> =
        others.map(|other| format!("{},{}", other.batch, other.blob)).collect();
    if !others.is_empty() {
        pairs.push((OTHERS, others.join(" ")));
    }

    if let Some(path) = &endpoints.ca_file {
        pairs.push(("LOTE_CA_FILE", path.display().to_string()));
        let authority =
            std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        let all = folder.join("trust.pem");
        trust::write(&all, &authority).with_context(|| format!("writing {}", all.display()))?;
        pairs.extend(trust::variables(&all));

        // `DefaultAzureCredential` signs in with these two variables. It requires HTTPS.
        let secret = Claim::of_key_holder(&account.name).sign(&account.key_bytes()?);
        pairs.push(("IDENTITY_ENDPOINT", format!("{}/lote/identity/token", endpoints.batch)));
        pairs.push(("IDENTITY_HEADER", secret));
    }

    Ok(pairs)
}

/// Formats variables in shell syntax.
pub fn env_text(pairs: &[(&str, String)]) -> String {
    let line =
        |(name, value): &(&str, String)| format!("{name}='{}'\n", value.replace('\'', r"'\''"));
    pairs.iter().map(line).collect()
}

/// Parses `lote.env` by shell rules, so that a file edited by hand also works.
pub fn read_env(path: &Path) -> anyhow::Result<std::collections::BTreeMap<String, String>> {
    let bytes = fs::read(path).map_err(|error| anyhow::anyhow!(unreadable(path, &error)))?;
    let words = text::decoded(&bytes).and_then(|text| Ok(shell_words::split(&text)?));
    let words = words.with_context(|| format!("{} is damaged", path.display()))?;

    let pair = |word: &String| {
        word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
    };
    Ok(words.iter().filter_map(pair).collect())
}

/// The error message for an unreadable `lote.env`, with the cause and a remedy.
fn unreadable(path: &Path, error: &std::io::Error) -> String {
    let folder = path.parent().unwrap_or(path).display();
    let file = path.display();
    if error.kind() != std::io::ErrorKind::NotFound {
        return format!("cannot read {file}: {error}");
    }

    if let Some(message) = path.parent().and_then(personal::down_message) {
        return message;
    }

    if path.parent() == Some(Path::new(OF_SERVICE)) && path.with_file_name(ACCOUNT_FILE).exists() {
        return format!(
            "no coordinator answers for {folder}; `systemctl status lote-coordinator` shows why"
        );
    }

    // `lote init` creates the account file; the first start creates the other files.
    if path.with_file_name("coordinator").is_dir() || path.with_file_name(ACCOUNT_FILE).exists() {
        return format!(
            "no coordinator answers for {folder}: it is not running (start it with `lote up` or \
             `lote coordinator`), or it waits for a majority of the coordinators; its log says \
             which"
        );
    }

    if path.with_file_name("cluster.json").exists() {
        return format!(
            "{folder} is a worker's; name the folder of a coordinator with --data-dir or \
             LOTE_DATA_DIR"
        );
    }

    format!(
        "no cluster seems to run here: there is no {file}; start one with `lote up` or `lote up \
         --detach`, or name its folder with --data-dir or LOTE_DATA_DIR"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_only_the_coordinators_that_they_can_use() {
        for (own, other, expected) in [
            ("https://c1:1", "https://c2:1", true),
            ("http://127.0.0.1:1", "http://127.0.0.1:2", true),
            ("https://c1:1", "http://c2:1", false),
            ("https://c1:1", "https://127.0.0.1:1", false),
        ] {
            assert_eq!(is_alternative(own, other), expected, "{own} {other}");
        }
    }
}
