//! Tells clients where a cluster is: waits until its interfaces answer, then writes `lote.env`.

use crate::client::pass::is_loopback;
use crate::member::folder::{Account, Folder};
use anyhow::{Context, bail};
use lote_coordinator::auth::bearer::Claim;
use lote_coordinator::join::pin;
use lote_shared::pass::Interfaces;
use lote_shared::trust;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Start-up timeout of a single coordinator. With several coordinators, the interval between "still waiting" messages.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The variable of `lote.env` that lists the other coordinators, each as `BATCH_URL,BLOB_URL`, with spaces between them.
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

/// The coordinators that a `lote.env` lists, starting with the one that wrote the file. Their Blob endpoints include the account's name.
pub fn coordinators(env: &BTreeMap<String, String>) -> anyhow::Result<Vec<Interfaces>> {
    let (batch, blob) = (setting(env, "AZURE_BATCH_ENDPOINT")?, setting(env, "AZURE_STORAGE_BLOB_ENDPOINT")?);
    let (account, mut all) = (setting(env, "AZURE_BATCH_ACCOUNT")?, vec![Interfaces { batch, blob }]);
    for pair in env.get(OTHERS).into_iter().flat_map(|others| others.split_whitespace()) {
        let urls = pair.split_once(',');
        let (batch, blob) = urls.with_context(|| format!("{OTHERS} has `{pair}`, not BATCH_URL,BLOB_URL"))?;
        if all.iter().all(|known| known.batch != batch) {
            all.push(of_account(&Interfaces { batch: batch.to_owned(), blob: blob.to_owned() }, &account));
        }
    }
    Ok(all)
}

/// Adds the account to the Blob endpoint.
pub fn of_account(there: &Interfaces, account: &str) -> Interfaces {
    Interfaces { batch: there.batch.clone(), blob: format!("{}/{account}", there.blob) }
}

/// Whether a client of the endpoint `own` can also use `other`. The client must not fall back from HTTPS to HTTP, and cannot reach another
/// machine at that machine's loopback address.
fn is_alternative(own: &str, other: &str) -> bool {
    own.starts_with("https:") == other.starts_with("https:") && (is_loopback(own) || !is_loopback(other))
}

/// An HTTP client that trusts only the certificate authority in `ca_file`.
pub fn http_client(ca_file: Option<&Path>) -> anyhow::Result<reqwest::ClientBuilder> {
    let Some(path) = ca_file else { return pinned(None) };
    let pem = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    pinned(Some(crate::member::cluster::fingerprint_of(&pem).with_context(|| path.display().to_string())?))
}

/// An HTTP client that trusts only the certificate authority with this hexadecimal fingerprint.
pub fn http_client_of(authority: Option<&str>) -> anyhow::Result<reqwest::ClientBuilder> {
    let hash = authority.map(blake3::Hash::from_hex).transpose();
    pinned(hash.context("the authority's hash is no such")?.map(Into::into))
}

fn pinned(fingerprint: Option<[u8; 32]>) -> anyhow::Result<reqwest::ClientBuilder> {
    let builder = reqwest::Client::builder().no_proxy();
    Ok(match fingerprint {
        Some(fingerprint) => builder.use_preconfigured_tls(pin::client(fingerprint)?),
        None => builder,
    })
}

/// Writes `lote.env` once the interfaces answer, and returns its variables. A coordinator that is `alone` times out; others wait for a
/// majority.
pub async fn announce(
    folder: &Folder,
    account: &Account,
    endpoints: &Endpoints,
    alone: bool,
) -> anyhow::Result<BTreeMap<String, String>> {
    let http = http_client(endpoints.ca_file.as_deref())?.timeout(Duration::from_secs(2)).build()?;
    // Accept any answer from the Blob interface. It has no health route, because every path names a blob.
    for url in [format!("{}/readyz", endpoints.batch), endpoints.blob.clone()] {
        while let Some(obstacle) = obstacle(&http, &url).await {
            if alone {
                bail!("{url} did not answer within {} s; see the log (--log info)", READY_TIMEOUT.as_secs());
            }
            eprintln!("lote: waiting for {url}: {obstacle}");
        }
    }
    let pairs = settings(folder.path(), account, endpoints)?;
    folder.write_env(&pairs)?;
    Ok(pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Returns the variables for clients, and writes the list of trusted authorities into the folder.
pub fn settings(
    folder: &Path,
    account: &Account,
    endpoints: &Endpoints,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let (name, key) = (account.name.clone(), account.key.clone());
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
    let others = endpoints.others.iter().filter(|other| is_alternative(&endpoints.batch, &other.batch));
    let others: Vec<String> = others.map(|other| format!("{},{}", other.batch, other.blob)).collect();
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

/// Polls `url` until it answers. After the start-up timeout, returns the reason why it is not ready.
async fn obstacle(http: &reqwest::Client, url: &str) -> Option<String> {
    let (mut unreachable, mut said) = (None, String::new());
    let answers = async {
        loop {
            match http.get(url).send().await {
                Ok(answer) if !answer.status().is_server_error() => return,
                Ok(answer) => (unreachable, said) = (None, answer.text().await.unwrap_or_default()),
                Err(error) => unreachable = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(READY_TIMEOUT, answers).await.is_ok() {
        return None;
    }
    Some(match unreachable {
        // The problem is local, so starting other coordinators would not help.
        None if said.contains("of this coordinator") => said.trim().to_owned(),
        None => "it answers once a majority of the coordinators runs and finds each other; if all have moved, tell each by --peer where \
                 the others are"
            .to_owned(),
        Some(error) => format!(
            "this machine cannot reach itself there ({:#}); --advertise takes a name or address of it, without a port, \
             and --domain needs its DNS records",
            anyhow::Error::from(error)
        ),
    })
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
