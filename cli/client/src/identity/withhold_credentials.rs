//! Keeps the cluster's credentials on this machine: they are not sent with tasks.

use crate::identity::env_file::ENV_FILE;
use crate::identity::sign_in;
use crate::local_cluster::data_dir;
use crate::local_cluster::data_dir::{ACCOUNT_FILE, EmbeddedAccount};
use anyhow::ensure;
use lote_api::access::credentials::access_token::AccessTokenClaims;
use lote_api::access::credentials::join_token::JoinToken;
use lote_shared::ca_bundle;
use lote_terminal::note;
use std::fs;
use std::path::Path;

/// The variables that `lote.env` sets, except `LOTE_…` and the paths of certificate authorities.
const ENV_FILE_VARIABLES: [&str; 9] = [
    "AZURE_BATCH_ACCESS_KEY",
    "AZURE_BATCH_ACCOUNT",
    "AZURE_BATCH_ENDPOINT",
    "AZURE_STORAGE_ACCOUNT",
    "AZURE_STORAGE_BLOB_ENDPOINT",
    "AZURE_STORAGE_CONNECTION_STRING",
    "AZURE_STORAGE_KEY",
    "IDENTITY_ENDPOINT",
    "IDENTITY_HEADER",
];

/// Whether a variable is a setting of `lote.env`, or contains the account's key (in base64) or a
/// token.
pub fn is_credential_variable(name: &str, value: &str, key: &str) -> bool {
    let is_token = || {
        AccessTokenClaims::parse(value).is_some()
            || JoinToken::parse(value).is_ok()
            || sign_in::contains_pass(value)
    };
    name.starts_with("LOTE_")
        || ENV_FILE_VARIABLES.contains(&name)
        || is_cluster_ca_variable(name, Path::new(value))
        || (!key.is_empty() && value.contains(key))
        || is_token()
}

/// Whether a variable names the cluster's CA file rather than the user's own CA list. The cluster's
/// file is next to the cluster's keys, and exists only on this machine.
fn is_cluster_ca_variable(name: &str, file: &Path) -> bool {
    let is_ca_variable = ca_bundle::variables(file).iter().any(|(variable, _)| *variable == name);
    is_ca_variable
        && (!file.exists() || file.parent().is_some_and(|folder| find_key_file(folder).is_some()))
}

/// Finds a file that shows that the folder holds keys: a member's data, a backup, a person's
/// logins, or an account's settings.
fn find_key_file(folder: &Path) -> Option<&'static str> {
    let has_account_file = || match fs::read(folder.join(ACCOUNT_FILE)) {
        // Check the content, because users may have unrelated files with this name.
        Ok(bytes) => serde_json::from_slice(&bytes)
            .is_ok_and(|account: EmbeddedAccount| account.key_bytes().is_ok()),
        Err(error) => error.kind() == std::io::ErrorKind::PermissionDenied,
    };

    if has_account_file() {
        return Some(ACCOUNT_FILE);
    }
    if data_dir::is_member(folder) && folder.join("identity").exists() {
        return Some("identity");
    }
    if sign_in::has_pass_file(folder) {
        return Some(sign_in::LOGIN_FILE);
    }
    folder.join(ENV_FILE).exists().then_some(ENV_FILE)
}

/// Refuses to send a folder of keys. A folder whose only such file is `lote.env` counts as a
/// project. `remedy` explains how to send single files.
pub fn refuse_key_folder(folder: &Path, remedy: &str) -> anyhow::Result<()> {
    ensure!(
        find_key_file(folder).is_none_or(|file| file == ENV_FILE),
        "{} contains secret keys (it is a cluster's data folder, a backup, or a folder of saved \
         logins); {remedy}",
        folder.display()
    );
    Ok(())
}

/// Whether a folder entry contains keys, or cannot be checked for them, and must not be sent. If
/// so, prints a note.
pub fn should_withhold(entry: &walkdir::DirEntry) -> bool {
    let is_denied = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    if entry.file_type().is_dir() && entry.path().join(".").metadata().is_err_and(is_denied) {
        note!(
            "warning: {} is not sent, because you do not have permission to access it",
            entry.path().display()
        );
        return true;
    }

    let has_keys = if entry.file_type().is_dir() {
        find_key_file(entry.path()).is_some()
    } else {
        entry.file_name() == ENV_FILE
    };
    if has_keys {
        note!(
            "{} stays here and is not sent with the job, because it contains the keys of a cluster",
            entry.path().display()
        );
    }
    has_keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::env_file::{ClientEndpoints, client_variables};

    #[test]
    fn all_that_lote_env_can_have_stays_and_what_is_peoples_own_goes() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            fs::write(folder.path().join(name), text).unwrap();
            folder.path().join(name)
        };
        let account =
            EmbeddedAccount { name: "team1".to_owned(), key: "a2V5IG9mIHRlYW0x".to_owned() };
        let ca_file = Some(file("ca.pem", "-----BEGIN CERTIFICATE-----\n"));
        let endpoints = ClientEndpoints {
            batch: "https://b".to_owned(),
            blob: "https://s/team1".to_owned(),
            ca_file,
            authority: Some([0; 32]),
            others: Vec::new(),
        };
        let set = client_variables(folder.path(), &account, &endpoints).unwrap();
        assert!(set.len() > 12, "with HTTPS it has all");
        file(ENV_FILE, "");
        for (name, value) in &set {
            assert!(is_credential_variable(name, value, ""), "{name}");
        }
        let token = &set.iter().find(|(name, _)| *name == "IDENTITY_HEADER").unwrap().1;
        assert!(is_credential_variable("AZURE_CLIENT_SECRET", token, &account.key));
        assert!(is_credential_variable("MINE", &format!("key={};", account.key), &account.key));

        let elsewhere = tempfile::tempdir().unwrap();
        fs::write(elsewhere.path().join("all.pem"), "").unwrap();
        let own_list = elsewhere.path().join("all.pem");
        for (name, value) in [
            ("SSL_CERT_FILE", own_list.to_str().unwrap()),
            ("AZURE_STORAGE_SAS_TOKEN", "sv=2024&sig=x"),
            ("AZURE_CLIENT_SECRET", "of the cloud"),
            ("PATH", "/opt/lote1.2/bin:/opt/lote2.0/bin"),
        ] {
            assert!(!is_credential_variable(name, value, &account.key), "{name}");
        }
    }

    #[test]
    fn folders_with_keys_are_known() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        fs::write(path.join(ACCOUNT_FILE), r#"{"name": "Ann", "balance": 7}"#).unwrap();
        assert_eq!(find_key_file(path), None);
        fs::write(path.join(ENV_FILE), "").unwrap();
        assert_eq!(find_key_file(path), Some(ENV_FILE));
        fs::write(path.join(ACCOUNT_FILE), r#"{"name": "lote", "key": "a2V5"}"#).unwrap();
        assert_eq!(find_key_file(path), Some(ACCOUNT_FILE));
    }

    #[test]
    fn a_login_stays_as_a_variable_and_as_a_file() {
        let text = r#"{"person": "ann", "account": "lote", "cluster": "c", "token": "t", "expires": 1, "coordinators": []}"#;
        let login = sign_in::to_text(&serde_json::from_str(text).unwrap()).unwrap();
        assert!(is_credential_variable("MINE", &login, ""));
        assert!(!is_credential_variable("HOST", "lote-login.example.org", ""));
        for (name, content, has_keys) in
            [("login.json", text, true), ("pass-w1.json", text, true), ("login.json", "{}", false)]
        {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join(name), content).unwrap();
            assert_eq!(
                refuse_key_folder(folder.path(), "").is_err(),
                has_keys,
                "{name}: {content}"
            );
        }
    }
}
