//! Marks the URLs of a task's files that are in the cluster's own storage.
//!
//! The leader decides that when it launches the task. A worker then takes such a file to whichever
//! coordinator it has, and never to the URL's address, which another server may have by then. The
//! mark is the URL's fragment, so it stays with the URL in the worker's records, and no signature
//! covers it.

const FRAGMENT: &str = "#lote-cluster";

pub fn mark(url: &mut String) {
    url.truncate(url.find('#').unwrap_or(url.len()));
    url.push_str(FRAGMENT);
}

/// Whether the URL has the mark. Its path then begins with the account.
pub fn is_marked(url: &str) -> bool {
    url.ends_with(FRAGMENT)
}
