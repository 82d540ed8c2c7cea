//! Tells clients where a cluster is: waits until its interfaces answer, then writes `lote.env`.

use crate::folder::Folder;
use anyhow::bail;
use lote_client::data_dir::Account;
use lote_client::env_file::{Endpoints, settings};
use lote_client::tls::http_client;
use std::collections::BTreeMap;
use std::time::Duration;

/// Start-up timeout of a single coordinator. With several coordinators, the interval between "still
/// waiting" messages.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes `lote.env` once the interfaces answer, and returns its variables. A coordinator that is
/// `alone` times out; others wait for a majority.
pub async fn announce(
    folder: &Folder,
    account: &Account,
    endpoints: &Endpoints,
    alone: bool,
) -> anyhow::Result<BTreeMap<String, String>> {
    let http =
        http_client(endpoints.ca_file.as_deref())?.timeout(Duration::from_secs(2)).build()?;

    // Accept any answer from the Blob interface. It has no health route, because every path names a
    // blob.
    for url in [format!("{}/readyz", endpoints.batch), endpoints.blob.clone()] {
        while let Some(obstacle) = obstacle(&http, &url).await {
            if alone {
                bail!(
                    "{url} did not answer within {} s; see the log (--log info)",
                    READY_TIMEOUT.as_secs()
                );
            }
            eprintln!("lote: waiting for {url}: {obstacle}");
        }
    }

    let pairs = settings(folder.path(), account, endpoints)?;
    folder.write_env(&pairs)?;
    Ok(pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Polls `url` until it answers. After the start-up timeout, returns the reason why it is not
/// ready.
async fn obstacle(http: &reqwest::Client, url: &str) -> Option<String> {
    let mut unreachable = None;
    let mut said = String::new();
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
        None => "it answers once a majority of the coordinators runs and finds each other; if all \
                 have moved, tell each by --peer where the others are"
            .to_owned(),
        Some(error) => format!(
            "this machine cannot reach itself there ({:#}); --advertise takes a name or address \
             of it, without a port, and --domain needs its DNS records",
            anyhow::Error::from(error)
        ),
    })
}
