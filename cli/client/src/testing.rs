//! Clients of stand-in servers, for the tests of this crate and of those that use it.

use crate::Client;
use crate::identity::env_file;
use tokio::net::TcpListener;

/// A client for the server behind `listener`.
pub fn client_of(listener: &TcpListener) -> anyhow::Result<Client> {
    client_of_all(&[&format!("http://{}", listener.local_addr()?)])
}

/// A client of the coordinators with these endpoints.
pub fn client_of_all(endpoints: &[&str]) -> anyhow::Result<Client> {
    let _ = lote_api::access::credentials::crypto_provider().install_default();
    let others: Vec<String> =
        endpoints[1..].iter().map(|other| format!("{other},{other}")).collect();
    let env = [
        ("AZURE_BATCH_ENDPOINT", endpoints[0]),
        ("AZURE_STORAGE_BLOB_ENDPOINT", endpoints[0]),
        ("AZURE_BATCH_ACCOUNT", "a"),
        ("AZURE_BATCH_ACCESS_KEY", "a2V5"),
        (env_file::OTHER_COORDINATORS_VARIABLE, &others.join(" ")),
    ];
    let env = env.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    Client::from_env(&env)
}
