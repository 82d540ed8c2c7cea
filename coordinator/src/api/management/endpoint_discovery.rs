//! Endpoint discovery, which Azure clients request before they sign in.

use crate::api::batch::{self, BatchApi};
use actix_web::{HttpRequest, HttpResponse, web};
use lote_types::model::azure_names::STORAGE_SUFFIX;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PLACEHOLDER_ID: &str = "00000000-0000-0000-0000-000000000000";

/// Handles `GET /metadata/endpoints`. The response format depends on the client's generation.
pub async fn get(
    request: HttpRequest,
    api: web::Data<BatchApi>,
    query: web::Query<BTreeMap<String, String>>,
) -> HttpResponse {
    let base = batch::base_url(&request);
    let storage = if super::is_behind_azure_proxy(&request) {
        STORAGE_SUFFIX.to_owned()
    } else {
        let endpoint = super::blob_endpoint(&request, &api).unwrap_or_default();
        storage_suffix(&endpoint, api.domain.as_deref())
    };

    let authentication = json!({
        "loginEndpoint": format!("{base}/adfs"),
        "audiences": [base, "https://management.azure.com/"],
        // Terraform's provider takes any other values for Azure Stack, which it refuses.
        "tenant": "common",
        "identityProvider": "AAD",
    });
    let cloud = json!({
        "name": "Lote",
        "resourceManager": base,
        "batch": "https://batch.core.windows.net/",
        "portal": base,
        "graph": base,
        "graphAudience": base,
        "gallery": base,
        "microsoftGraphResourceId": base,
        "authentication": authentication,
        "media": "",
        "sqlManagement": "",
        "vmImageAliasDoc": "",
        "suffixes": {
            "storage": storage,
            // Terraform's provider needs a domain. This one never resolves, so no token reaches a
            // real vault.
            "keyVaultDns": "vault.invalid",
            "sqlServerHostname": "",
            "acrLoginServer": "",
        },
    });

    let version = query.get("api-version").map_or("", String::as_str);
    let body: Value = match version {
        "2015-01-01" => json!({
            "galleryEndpoint": base,
            "graphEndpoint": base,
            "portalEndpoint": base,
            "authentication": authentication,
        }),
        version if version < "2022" => json!([cloud]),
        _ => cloud,
    };
    HttpResponse::Ok().json(body)
}

/// The domain that follows `ACCOUNT.blob.` in an account's host name.
fn storage_suffix(endpoint: &str, domain: Option<&str>) -> String {
    let authority = endpoint.split_once("://").map_or(endpoint, |(_, authority)| authority);
    let port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    match (domain, port) {
        (None, _) => authority.to_owned(),
        (Some(domain), None) => domain.to_owned(),
        (Some(domain), Some((_, port))) => format!("{domain}:{port}"),
    }
}

pub async fn tenants() -> HttpResponse {
    HttpResponse::Ok().json(json!({ "value": [{
        "id": format!("/tenants/{PLACEHOLDER_ID}"),
        "tenantId": PLACEHOLDER_ID,
    }] }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_have_names_below_the_domain() {
        let domain = Some("core.lote.example");
        assert_eq!(storage_suffix("https://10.0.0.1:11001", domain), "core.lote.example:11001");
        assert_eq!(storage_suffix("https://[::1]", domain), "core.lote.example");
        assert_eq!(storage_suffix("http://10.0.0.1:11001", None), "10.0.0.1:11001");
    }
}
