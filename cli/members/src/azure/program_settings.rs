//! The variables and files that a program gets from `lote azure`.

use super::earlier_variables::VariableChanges;
use super::{java, show_note};
use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_api::access::credentials::access_token::AccessTokenClaims;
use lote_azure_proxy::AzureProxy;
use lote_azure_proxy::client_settings::{self, NO_PROXY_VARIABLES, TrustFiles, WGETRC_VARIABLE};
use lote_client::identity::sign_in::{PassSource, RenewingPass};
use lote_client::{Client, text_encoding};
use lote_shared::sign_in::Pass;
use lote_shared::{ca_bundle, clock};
use lote_terminal::Output;
use lote_types::format;
use lote_types::model::azure_names::{
    LOGIN_HOST, MANAGEMENT_HOST, NormalHost, STORAGE_SUFFIX, batch_host, blob_host,
};
use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const CLIENT_SECRET_VARIABLES: [&str; 2] = ["AZURE_CLIENT_SECRET", "ARM_CLIENT_SECRET"];
/// A client that ignores the proxy sends its secret to Azure, so the secret must expire soon.
const CLIENT_SECRET_LIFETIME_MS: u64 = 24 * 3_600_000;

/// Writes the program's files into `folder`, and returns its variables.
pub(super) fn prepare(
    client: &Client,
    proxy: &AzureProxy,
    command: &[OsString],
    folder: &Path,
) -> anyhow::Result<VariableChanges> {
    let trust = TrustFiles::in_folder(folder);
    let authorities = users_authorities(&trust)? + proxy.authority_pem();
    trust
        .write(&authorities, &users_wget_settings()?)
        .with_context(|| format!("could not write into {}", folder.display()))?;

    let exempt_hosts = NO_PROXY_VARIABLES.iter().find_map(|name| env::var(name).ok());
    let exempt_hosts = exempt_hosts.unwrap_or_default();
    for name in exempt_azure_names(&client.account, &exempt_hosts) {
        show_note(&format!(
            "warning: NO_PROXY covers {name}, so its requests go to Azure and not to this cluster"
        ));
    }

    let batch_url = format!("https://{}", batch_host(&client.account));
    let mut settings = vec![
        ("AZURE_BATCH_ACCOUNT", client.account.clone()),
        ("AZURE_BATCH_ENDPOINT", batch_url.clone()),
        ("AZURE_STORAGE_ACCOUNT", client.account.clone()),
        ("AZURE_STORAGE_BLOB_ENDPOINT", format!("https://{}", blob_host(&client.account))),
        ("IDENTITY_ENDPOINT", format!("{batch_url}/lote/identity/token")),
        // `az` starts signed out, and leaves the user's real sign-in alone.
        ("AZURE_CONFIG_DIR", folder.join("az").display().to_string()),
        // Terraform then asks the cluster which services exist.
        ("ARM_METADATA_HOSTNAME", MANAGEMENT_HOST.to_owned()),
    ];
    let is_set = |name: &str| env::var_os(name).is_some();
    settings.extend(client_settings::proxy_variables_for_user(&proxy.url(), &exempt_hosts, is_set));
    settings.extend(trust.variables());
    settings.extend(az_extensions_variable());
    settings.extend(java::prepare(command, proxy.address(), &trust.bundle)?);

    Ok(VariableChanges { settings, secrets: secret_variables(client)? })
}

/// Lets `az` find the user's extensions, although it gets a new folder for its settings.
fn az_extensions_variable() -> Option<(&'static str, String)> {
    const NAME: &str = "AZURE_EXTENSION_DIR";
    if env::var_os(NAME).is_some() {
        return None;
    }

    let named = env::var_os("AZURE_CONFIG_DIR").map(PathBuf::from);
    let settings = named.or_else(|| Some(env::home_dir()?.join(".azure")))?;
    Some((NAME, settings.join("cliextensions").display().to_string()))
}

/// A signed-in user has no key. The variables for a key are then removed, because they may hold
/// the key of a real account.
fn secret_variables(client: &Client) -> anyhow::Result<Vec<(&'static str, Option<String>)>> {
    let account = &client.account;
    let latest_expiry = clock::wall().plus_ms(CLIENT_SECRET_LIFETIME_MS);

    let (key, identity_token, client_secret) = match client.holder() {
        Some(holder) => {
            let Pass { token, expires, .. } = fresh_pass(holder);
            let expires_soon = expires <= latest_expiry;
            // Scripts may take any output on standard error for a failure.
            if expires_soon && Output::Stderr.is_terminal() {
                show_note(&format!(
                    "the program's sign-in expires in {}; a longer run needs `lote login` or an \
                     account's key",
                    format::duration(expires.since_ms(clock::wall()))
                ));
            }
            (None, token.clone(), expires_soon.then_some(token))
        }
        None => {
            let key = client.secret();
            let key_bytes = STANDARD.decode(&key)?;
            let lasting = AccessTokenClaims::for_key_holder(account);
            let expiring = AccessTokenClaims { expires: latest_expiry.0 / 1000, ..lasting.clone() };
            (Some(key), lasting.sign(&key_bytes), Some(expiring.sign(&key_bytes)))
        }
    };

    let connection_string = key.as_ref().map(|key| {
        format!(
            "DefaultEndpointsProtocol=https;AccountName={account};AccountKey={key};\
             EndpointSuffix={STORAGE_SUFFIX}"
        )
    });
    let mut secrets = vec![
        ("AZURE_BATCH_ACCESS_KEY", key.clone()),
        ("AZURE_STORAGE_KEY", key),
        ("AZURE_STORAGE_CONNECTION_STRING", connection_string),
        ("IDENTITY_HEADER", Some(identity_token)),
    ];

    for name in CLIENT_SECRET_VARIABLES {
        if env::var_os(name).is_some() {
            secrets.push((name, client_secret.clone()));
        }
    }
    Ok(secrets)
}

/// Renews the pass if its machine can, because the program copies the token only once.
fn fresh_pass(holder: &RenewingPass) -> Pass {
    let pass = holder.pass();
    if matches!(holder.source, PassSource::Machine(_))
        && let Err(error) = holder.replace(&pass.token)
    {
        show_note(&format!("warning: could not renew your sign-in: {error:#}"));
    }
    holder.pass()
}

/// The authorities that the user's own variables name, which the program must keep trusting.
fn users_authorities(trust: &TrustFiles) -> anyhow::Result<String> {
    let values = trust.bundle_variables().into_iter().filter_map(|(name, _)| env::var_os(name));
    let files: BTreeSet<PathBuf> = values.map(PathBuf::from).collect();

    let mut authorities = String::new();
    for file in files.iter().filter(|file| file.is_file()) {
        authorities +=
            &ca_bundle::read(file).with_context(|| format!("could not read {}", file.display()))?;
        authorities.push('\n');
    }
    Ok(authorities)
}

fn users_wget_settings() -> anyhow::Result<String> {
    let named = env::var_os(WGETRC_VARIABLE).map(PathBuf::from);
    match named.or_else(|| Some(env::home_dir()?.join(".wgetrc"))) {
        Some(file) if file.is_file() => text_encoding::read(&file),
        _ => Ok(String::new()),
    }
}

/// The names of Azure that this value of `NO_PROXY` takes away from the proxy.
fn exempt_azure_names(account: &str, exempt_hosts: &str) -> BTreeSet<String> {
    let usual_hosts =
        [batch_host(account), blob_host(account), MANAGEMENT_HOST.into(), LOGIN_HOST.into()];

    let mut names = BTreeSet::new();
    for entry in exempt_hosts.split([',', ' ']) {
        let is_covered = |host: &&String| client_settings::is_exempt(host, entry);
        let covered: Vec<String> = usual_hosts.iter().filter(is_covered).cloned().collect();

        // Clients differ in the patterns that they understand, and programs in their regions.
        if covered.is_empty() && NormalHost::of(entry.trim_start_matches('*')).belongs_to_azure() {
            names.insert(entry.to_owned());
        }
        names.extend(covered);
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exempt_entry_in_a_domain_of_azure_is_found() {
        for (exempt_hosts, expected) in [
            ("", ""),
            ("localhost, .example.org,notazure.com", ""),
            (".net", "lote.blob.core.windows.net"),
            ("localhost, *.azure.com", "*.azure.com"),
            (".westeurope.batch.azure.com:443", ".westeurope.batch.azure.com:443"),
        ] {
            let names = Vec::from_iter(exempt_azure_names("lote", exempt_hosts));
            assert_eq!(names.join(" "), expected, "{exempt_hosts}");
        }
    }
}
