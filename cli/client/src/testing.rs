//! Clients of stand-in servers, for the tests of this crate and of those that use it.

use crate::{Client, ClientCredentials};
use lote_shared::sign_in::CoordinatorUrls;
use tokio::net::TcpListener;

/// A client for the server behind `listener`.
pub fn client_of(listener: &TcpListener) -> anyhow::Result<Client> {
    client_of_all(&[&format!("http://{}", listener.local_addr()?)])
}

/// A client of the coordinators with these endpoints, which speak plain HTTP.
pub fn client_of_all(endpoints: &[&str]) -> anyhow::Result<Client> {
    let _ = lote_api::access::credentials::crypto_provider().install_default();
    let urls = |url: &&str| CoordinatorUrls { batch: url.to_string(), blob: url.to_string() };
    let key = ClientCredentials::Key(b"key".to_vec());
    Client::new(None, endpoints.iter().map(urls).collect(), "a".to_owned(), key, None)
}
