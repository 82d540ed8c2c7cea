//! `lote.env`: the variables that tell clients where a cluster is, and its key.

use crate::connection::tls;
use crate::identity::sign_in::is_loopback;
use crate::local_cluster::data_dir;
use crate::local_cluster::data_dir::{ACCOUNT_FILE, CA_FILE, EmbeddedAccount, SERVICE_DATA_DIR};
use crate::local_cluster::personal_queue;
use crate::text_encoding;
use anyhow::{Context, bail};
use lote_api::access::credentials::access_token::AccessTokenClaims;
use lote_api::access::credentials::pin;
use lote_shared::ca_bundle;
use lote_shared::sign_in::CoordinatorUrls;
use lote_shared::voucher::SOCKETS_FOLDER;
use lote_types::model::Person;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The file from which clients read endpoints and keys.
pub const ENV_FILE: &str = "lote.env";
/// The `lote.env` of a stopped coordinator whose cluster has other coordinators.
pub const STOPPED_ENV_FILE: &str = "stopped.lote.env";
const OPERATOR_ELSEWHERE_ADVICE: &str =
    "run this command as an ordinary user, or as root on the machine of a running coordinator";

/// The variable of `lote.env` that lists the other coordinators, each as `BATCH_URL,BLOB_URL`, with
/// spaces between them.
pub const OTHER_COORDINATORS_VARIABLE: &str = "LOTE_OTHER_COORDINATORS";

/// The variable of `lote.env` with the fingerprint of the cluster's certificate authority.
const FINGERPRINT_VARIABLE: &str = "LOTE_CA_FINGERPRINT";
const CA_FILE_VARIABLE: &str = "LOTE_CA_FILE";

/// The URLs of the Batch and Blob interfaces.
#[derive(Debug, Clone)]
pub struct ClientEndpoints {
    pub batch: String,
    /// The Blob endpoint, which ends in `/ACCOUNT`.
    pub blob: String,
    /// The CA certificate of the endpoints; `None` for plain HTTP.
    pub ca_file: Option<PathBuf>,
    /// The fingerprint of the cluster's certificate authority.
    pub authority: Option<[u8; 32]>,
    /// The other coordinators of the cluster.
    pub others: Vec<CoordinatorUrls>,
}

pub fn required_variable(env: &BTreeMap<String, String>, name: &str) -> anyhow::Result<String> {
    env.get(name).cloned().with_context(|| format!("{name} is missing from lote.env"))
}

/// The coordinators that a `lote.env` lists, starting with the one that wrote the file. Their Blob
/// endpoints include the account's name.
pub fn parse_coordinators(env: &BTreeMap<String, String>) -> anyhow::Result<Vec<CoordinatorUrls>> {
    let batch = required_variable(env, "AZURE_BATCH_ENDPOINT")?;
    let blob = required_variable(env, "AZURE_STORAGE_BLOB_ENDPOINT")?;
    let account = required_variable(env, "AZURE_BATCH_ACCOUNT")?;

    let mut coordinators = vec![CoordinatorUrls { batch, blob }];
    for pair in env
        .get(OTHER_COORDINATORS_VARIABLE)
        .into_iter()
        .flat_map(|others| others.split_whitespace())
    {
        let urls = pair.split_once(',');
        let (batch, blob) = urls.with_context(|| {
            format!(
                "{OTHER_COORDINATORS_VARIABLE} contains `{pair}`, which does not have the form \
                 BATCH_URL,BLOB_URL"
            )
        })?;
        if coordinators.iter().all(|known| known.batch != batch) {
            coordinators.push(with_account(
                &CoordinatorUrls { batch: batch.to_owned(), blob: blob.to_owned() },
                &account,
            ));
        }
    }

    Ok(coordinators)
}

/// The fingerprint by which a client recognises the cluster. `path` is the file of these variables.
pub(crate) fn parse_authority(
    env: &BTreeMap<String, String>,
    path: Option<&Path>,
) -> anyhow::Result<[u8; 32]> {
    if let Some(fingerprint) = env.get(FINGERPRINT_VARIABLE) {
        return tls::parse_fingerprint(fingerprint).context(FINGERPRINT_VARIABLE);
    }

    let folder = path.and_then(Path::parent);
    if let Some(named) = env.get(CA_FILE_VARIABLE).map(PathBuf::from) {
        // Both files may have been copied from another machine.
        let ca_file = match folder {
            Some(folder) if !named.exists() => folder.join(CA_FILE),
            _ => named,
        };
        if ca_file.exists() {
            return tls::file_fingerprint(&ca_file);
        }
    }

    if let Some(message) = folder.and_then(personal_queue::down_message) {
        bail!(message);
    }
    bail!(
        "{} lacks {FINGERPRINT_VARIABLE}, by which commands recognise the cluster; start the \
         coordinator with this version of Lote, and copy that line from its lote.env",
        path.unwrap_or(Path::new("the environment")).display()
    )
}

/// Adds the account to the Blob endpoint.
pub(crate) fn with_account(endpoints: &CoordinatorUrls, account: &str) -> CoordinatorUrls {
    CoordinatorUrls {
        batch: endpoints.batch.clone(),
        blob: format!("{}/{account}", endpoints.blob),
    }
}

/// Whether a client of the endpoint `own` can also use `other`. The client must not fall back from
/// HTTPS to HTTP, and cannot reach another machine at that machine's loopback address.
fn is_alternative(own: &str, other: &str) -> bool {
    own.starts_with("https:") == other.starts_with("https:")
        && (is_loopback(own) || !is_loopback(other))
}

/// Returns the variables for clients, and writes the list of trusted authorities into the folder.
pub fn client_variables(
    folder: &Path,
    account: &EmbeddedAccount,
    endpoints: &ClientEndpoints,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let name = account.name.clone();
    let key = account.key.clone();
    let protocol = if endpoints.ca_file.is_some() { "https" } else { "http" };
    let connection = format!(
        "DefaultEndpointsProtocol={protocol};AccountName={name};AccountKey={key};BlobEndpoint={};",
        endpoints.blob
    );

    let mut variables = vec![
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
        variables.push((OTHER_COORDINATORS_VARIABLE, others.join(" ")));
    }

    if let Some(authority) = &endpoints.authority {
        variables.push((FINGERPRINT_VARIABLE, pin::hex(authority)));
    }

    if let Some(path) = &endpoints.ca_file {
        variables.push((CA_FILE_VARIABLE, path.display().to_string()));
        let authority = fs_err::read_to_string(path)?;
        let trust_file = folder.join("trust.pem");
        ca_bundle::write(&trust_file, &authority)
            .with_context(|| format!("could not write {}", trust_file.display()))?;
        variables.extend(ca_bundle::variables(&trust_file));

        // `DefaultAzureCredential` signs in with these two variables. It requires HTTPS.
        let secret = AccessTokenClaims::for_key_holder(&account.name).sign(&account.key_bytes()?);
        variables.push(("IDENTITY_ENDPOINT", format!("{}/lote/identity/token", endpoints.batch)));
        variables.push(("IDENTITY_HEADER", secret));
    }

    Ok(variables)
}

/// Formats variables in shell syntax.
pub fn format_env(variables: &[(&str, String)]) -> String {
    let line =
        |(name, value): &(&str, String)| format!("{name}='{}'\n", value.replace('\'', r"'\''"));
    variables.iter().map(line).collect()
}

/// Parses `lote.env` by shell rules, so that a file edited by hand also works.
pub fn read_env(path: &Path) -> anyhow::Result<std::collections::BTreeMap<String, String>> {
    anyhow::ensure!(
        !path.parent().is_some_and(data_dir::is_skipped),
        "no cluster of yours was found; start one with `lote up --detach`"
    );

    let bytes =
        fs::read(path).map_err(|error| anyhow::anyhow!(read_error_message(path, &error)))?;
    let words = text_encoding::decode(&bytes).and_then(|text| Ok(shell_words::split(&text)?));
    let words = words.with_context(|| format!("{} is damaged", path.display()))?;

    let pair = |word: &String| {
        word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
    };
    Ok(words.iter().filter_map(pair).collect())
}

/// The error message for an unreadable `lote.env`, with the cause and a remedy.
fn read_error_message(path: &Path, error: &std::io::Error) -> String {
    let folder = path.parent().unwrap_or(path).display();
    let file = path.display();
    if error.kind() != std::io::ErrorKind::NotFound {
        return format!("cannot read {file}: {error}");
    }

    if let Some(message) = path.parent().and_then(personal_queue::down_message) {
        return message;
    }

    if path.with_file_name(data_dir::SUPERSEDED_FILE).exists() {
        return format!(
            "the coordinator of {folder} has been replaced or removed from its cluster; \
             {OPERATOR_ELSEWHERE_ADVICE}"
        );
    }

    if path.parent() == Some(Path::new(SERVICE_DATA_DIR))
        && path.with_file_name(ACCOUNT_FILE).exists()
    {
        return format!(
            "no coordinator answers for the cluster in {folder}; `systemctl status \
             lote-coordinator` shows why"
        );
    }

    // `lote init` creates the account file; the first start creates the other files.
    if path.with_file_name("coordinator").is_dir() || path.with_file_name(ACCOUNT_FILE).exists() {
        return format!(
            "no coordinator answers for the cluster in {folder}. Either the coordinator is not \
             running (start it with `lote up` or `lote coordinator`), or it is waiting for a \
             majority of the coordinators to come online; its log shows the cause"
        );
    }

    if path.with_file_name("cluster.json").exists() {
        return format!(
            "{folder} is a worker's data folder; specify a coordinator's folder with --data-dir \
             or LOTE_DATA_DIR"
        );
    }

    if path.parent().is_some_and(data_dir::is_unavailable)
        && let Some(message) = lab_machine_message()
    {
        return message;
    }

    // A worker that is stopped for good removes its sockets, but not their folder.
    let is_person = rustix::process::geteuid().as_raw() >= Person::FIRST_USER;
    let worker_hint = if is_person && Path::new(SOCKETS_FOLDER).is_dir() {
        ". If this machine belongs to a shared cluster, its worker is not running; ask an operator \
         to start it"
    } else {
        ""
    };

    format!(
        "no cluster was found here: there is no {file}; start one with `lote up` or `lote up \
         --detach`, or specify the data folder of an existing cluster with --data-dir or \
         LOTE_DATA_DIR{worker_hint}"
    )
}

/// Explains why a command has found no cluster on a machine of a lab; `None` on other machines.
fn lab_machine_message() -> Option<String> {
    let has_worker = data_dir::is_member(Path::new(data_dir::SERVICE_WORKER_DIR));
    if !has_worker && !data_dir::is_member(Path::new(SERVICE_DATA_DIR)) {
        return None;
    }

    let message = if rustix::process::geteuid().as_raw() < Person::FIRST_USER {
        format!(
            "only ordinary users, not root or system users, can sign in to the shared cluster on \
             this machine; {OPERATOR_ELSEWHERE_ADVICE}"
        )
    } else if has_worker {
        "cannot sign you in, because this machine's worker is not responding; `systemctl status \
         lote-worker` shows why"
            .to_owned()
    } else {
        "this machine runs the coordinator of a shared cluster, but signing in also requires a \
         worker on this machine; an operator can add one by running the command that `lote service \
         invite --trust` prints"
            .to_owned()
    };
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_without_a_fingerprint_are_refused() {
        let mut env = BTreeMap::new();
        assert!(parse_authority(&env, None).is_err());

        env.insert(FINGERPRINT_VARIABLE.to_owned(), pin::hex(&[7; 32]));
        assert_eq!(parse_authority(&env, None).unwrap(), [7; 32]);
    }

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
