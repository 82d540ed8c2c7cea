//! Azure's host names, which `lote azure` and the workers' proxies lead to the cluster.

use serde::{Deserialize, Serialize};

pub const BATCH_DOMAIN: &str = "batch.azure.com";
pub const LOGIN_HOST: &str = "login.microsoftonline.com";
pub const MANAGEMENT_HOST: &str = "management.azure.com";
/// The domain that follows `ACCOUNT.blob.` in the host name of a storage account.
pub const STORAGE_SUFFIX: &str = "core.windows.net";

/// The header in which the proxy names each subscription that its program's settings have.
pub const SUBSCRIPTION_HEADER: &str = "x-lote-subscription";

/// The domains of the services of Azure's public cloud.
const AZURE_DOMAINS: [&str; 11] = [
    "applicationinsights.io",
    "azconfig.io",
    "azure.com",
    "azure.net",
    "azurecr.io",
    "azuredatalakestore.net",
    "azuresynapse.net",
    "graph.microsoft.com",
    "loganalytics.io",
    "microsoftonline.com",
    "windows.net",
];

/// Tells a proxy where the cluster is. It holds no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AzureRoute {
    /// The account whose storage host leads to the cluster.
    pub account: String,
    /// The Batch endpoint of each coordinator.
    pub batch_urls: Vec<String>,
    /// The Blob endpoint of each coordinator.
    pub blob_urls: Vec<String>,
    /// The fingerprint of the cluster's certificate authority; `None` for plain HTTP.
    pub authority: Option<[u8; 32]>,
}

/// The location of every resource, which clients compare with the region in an account's host name.
/// Azure has no such region, so a client that ignores the proxy finds no such host.
pub const REGION: &str = "lote";

/// The host name of a Batch account.
pub fn batch_host(account: &str) -> String {
    format!("{account}.{REGION}.{BATCH_DOMAIN}")
}

pub fn blob_host(account: &str) -> String {
    format!("{account}.blob.{STORAGE_SUFFIX}")
}

/// A host name in lower case, without a port or a final dot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NormalHost(String);

impl NormalHost {
    /// Takes the host from a URL, or from `HOST:PORT`.
    pub fn of(address: &str) -> NormalHost {
        let after_scheme = address.split_once("://").map_or(address, |(_, rest)| rest);
        let name = after_scheme.split(['/', ':', '?', '#']).next().unwrap_or_default();
        NormalHost(name.trim_end_matches('.').to_ascii_lowercase())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the Batch port serves this name. It serves the names of all Batch accounts, so that
    /// a forgotten setting cannot create a pool in Azure.
    pub fn leads_to_batch_port(&self) -> bool {
        self.is_in(BATCH_DOMAIN) || [LOGIN_HOST, MANAGEMENT_HOST].contains(&self.as_str())
    }

    /// The account, if this is the host of a storage account.
    pub fn storage_account(&self) -> Option<&str> {
        self.0.strip_suffix(STORAGE_SUFFIX)?.strip_suffix(".blob.")
    }

    pub fn belongs_to_azure(&self) -> bool {
        AZURE_DOMAINS.iter().any(|domain| self.is_in(domain))
    }

    fn is_in(&self, domain: &str) -> bool {
        self.0.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_by_whole_labels_in_any_spelling() {
        for (address, leads_to_batch_port, account, belongs_to_azure) in [
            ("Mine.WestEurope.batch.azure.com.:443", true, None, true),
            ("https://management.azure.com/subscriptions", true, None, true),
            ("https://MINE.blob.core.windows.net:443/a?b", false, Some("mine"), true),
            ("mine.queue.core.windows.net", false, None, true),
            ("notbatch.azure.com", false, None, true),
            ("batch.azure.com.example", false, None, false),
            ("https://example.org/a.blob.core.windows.net", false, None, false),
        ] {
            let host = NormalHost::of(address);
            assert_eq!(host.leads_to_batch_port(), leads_to_batch_port, "{address}");
            assert_eq!(host.storage_account(), account, "{address}");
            assert_eq!(host.belongs_to_azure(), belongs_to_azure, "{address}");
        }
    }
}
