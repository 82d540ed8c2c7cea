//! Tells clients where a cluster is: waits until its interfaces answer, then writes `lote.env`.

use crate::embedded::locked_data_dir::LockedDataDir;
use anyhow::bail;
use lote_api::cluster::status::{LOCAL_FAULT_HEADER, STORAGE_FAULT_CODE};
use lote_client::connection::tls::http_client;
use lote_client::identity::env_file::{ClientEndpoints, client_variables};
use lote_client::local_cluster::data_dir::EmbeddedAccount;
use lote_terminal::note;
use std::collections::BTreeMap;
use std::time::Duration;

/// Start-up timeout of a single coordinator. With several coordinators, the interval between "still
/// waiting" messages.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes `lote.env` once the interfaces answer, and returns its variables. A coordinator that
/// `is_alone` times out; others wait for a majority.
pub(crate) async fn write_when_ready(
    data_dir: &LockedDataDir,
    account: &EmbeddedAccount,
    endpoints: &ClientEndpoints,
    is_alone: bool,
) -> anyhow::Result<BTreeMap<String, String>> {
    let http =
        http_client(endpoints.ca_file.as_deref())?.timeout(Duration::from_secs(2)).build()?;

    // Accept any answer from the Blob interface. It has no health route, because every path names a
    // blob.
    for url in [format!("{}/readyz", endpoints.batch), endpoints.blob.clone()] {
        while let Some(reason) = wait_until_ready(&http, &url).await {
            if is_alone {
                bail!(
                    "{url} did not answer within {} s; see the log (--log info)",
                    READY_TIMEOUT.as_secs()
                );
            }
            note!("waiting for {url}: {reason}");
        }
    }

    let variables = client_variables(data_dir.path(), account, endpoints)?;
    data_dir.write_env(&variables)?;
    Ok(variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Polls `url` until it answers. After the start-up timeout, returns the reason why it is not
/// ready.
async fn wait_until_ready(http: &reqwest::Client, url: &str) -> Option<String> {
    let mut unreachable = None;
    let mut local_fault = None;
    let polling = async {
        loop {
            match http.get(url).send().await {
                Ok(response) if !response.status().is_server_error() => return,
                Ok(response) => {
                    let code = response.headers().get(LOCAL_FAULT_HEADER);
                    // The commands that free up storage need `lote.env`.
                    if code.is_some_and(|code| code == STORAGE_FAULT_CODE) {
                        return;
                    }

                    let is_local = code.is_some();
                    unreachable = None;
                    local_fault = if is_local { response.text().await.ok() } else { None };
                }
                Err(error) => unreachable = Some(error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    if tokio::time::timeout(READY_TIMEOUT, polling).await.is_ok() {
        return None;
    }

    Some(match (unreachable, local_fault) {
        // The problem is local, so starting other coordinators would not help.
        (None, Some(fault)) => fault.trim().to_owned(),
        (None, None) => {
            "this coordinator will be ready once a majority of the coordinators are running and \
             can reach each other; if all their addresses have changed, start each coordinator \
             with --peer and the addresses of the others"
                .to_owned()
        }
        (Some(error), _) => format!(
            "this machine cannot reach itself at that address ({:#}); check that --advertise is a \
             name or address of this machine, without a port, and that the DNS records for \
             --domain exist",
            anyhow::Error::from(error)
        ),
    })
}
