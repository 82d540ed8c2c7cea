//! Writes registry passwords in the format that container runtimes read.

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use lote_types::model::Registry;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The name of the auth file. Podman takes the file's path; docker takes its directory and expects
/// this name.
pub const AUTH_FILE: &str = "config.json";

/// The worker's docker configuration directory.
pub fn docker_config_dir() -> Option<PathBuf> {
    let configured = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    configured.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker")))
}

/// Writes the auth file of podman and docker, which keeps passwords out of process lists. `None` if
/// no login is needed. Docker then reads all its settings from there, so the file also names the
/// context that locates its daemon.
pub fn write_auth_file<'a>(
    registries: &[Registry],
    directory: &'a Path,
    docker_config: Option<&Path>,
) -> io::Result<Option<&'a Path>> {
    let mut logins = serde_json::Map::new();
    for registry in registries.iter().filter(|registry| !registry.username.is_empty()) {
        if !registry.has_good_name() {
            return Err(io::Error::other(format!(
                "`{}` is not a valid name for a container registry",
                registry.server
            )));
        }

        let login = BASE64.encode(format!("{}:{}", registry.username, registry.password));
        let login = serde_json::json!({ "auth": login });
        if registry.server == Registry::DEFAULT_SERVER {
            // Docker looks up the Docker Hub login under this URL.
            logins.insert("https://index.docker.io/v1/".to_owned(), login.clone());
        }
        logins.insert(registry.server.clone(), login);
    }

    if logins.is_empty() {
        return Ok(None);
    }

    let mut config = serde_json::json!({ "auths": logins });
    let existing =
        docker_config.and_then(|docker_config| std::fs::read(docker_config.join(AUTH_FILE)).ok());
    let existing: serde_json::Value =
        existing.and_then(|existing| serde_json::from_slice(&existing).ok()).unwrap_or_default();
    if let (Some(docker_config), Some(context)) =
        (docker_config, existing["currentContext"].as_str())
    {
        config["currentContext"] = context.into();
        let contexts = directory.join("contexts");
        prepare_private_path(&contexts)?;
        std::os::unix::fs::symlink(docker_config.join("contexts"), contexts)?;
    }

    write_private(&directory.join(AUTH_FILE), &config.to_string())?;
    Ok(Some(directory))
}

/// Writes a file that only the worker can read.
pub fn write_private(path: &Path, text: &str) -> io::Result<()> {
    prepare_private_path(path)?;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?
        .write_all(text.as_bytes())
}

/// Prepares the path of a new file in a directory that is private to the worker.
pub fn prepare_private_path(path: &Path) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_for_the_owner_alone() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("login");
        let registry = |server: &str, username: &str, password: &str| Registry {
            server: server.to_owned(),
            username: username.to_owned(),
            password: password.to_owned(),
        };
        assert_eq!(write_auth_file(&[registry("r", "", "")], &directory, None).unwrap(), None);
        // The task's login overrides the pool's, which comes first.
        let known = [
            registry("r:5000", "u", "old"),
            registry("docker.io", "u", "p"),
            registry("r:5000", "u", "p"),
        ];
        let file = write_auth_file(&known, &directory, None).unwrap().unwrap().join(AUTH_FILE);
        let written = std::fs::read_to_string(&file).unwrap();
        let login = r#"{"auth":"dTpw"}"#;
        let expected = format!(
            r#"{{"auths":{{"docker.io":{login},"https://index.docker.io/v1/":{login},"r:5000":{login}}}}}"#
        );
        assert_eq!(written, expected);
        let mode = std::os::unix::fs::PermissionsExt::mode(
            &std::fs::metadata(&file).unwrap().permissions(),
        );
        assert_eq!(mode & 0o777, 0o600);
        assert!(!format!("{known:?}").contains("old"));
        assert!(write_auth_file(&[registry("r\"", "u", "p")], &directory, None).is_err());
    }

    /// Rootless docker finds its daemon through its context.
    #[test]
    #[ignore = "needs docker"]
    fn with_a_login_docker_knows_its_context() {
        let folder = tempfile::tempdir().unwrap();
        let settings = folder.path().join("settings");
        let directory = folder.path().join("login");
        let docker = |settings: &Path, arguments: &[&str]| {
            let said = std::process::Command::new("docker")
                .arg("--config")
                .arg(settings)
                .args(arguments)
                .output();
            said.map(|said| String::from_utf8_lossy(&said.stdout).trim().to_owned())
        };
        docker(&settings, &["context", "create", "own", "--docker", "host=unix:///own.sock"])
            .unwrap();
        docker(&settings, &["context", "use", "own"]).unwrap();
        let registry =
            Registry { server: "r".to_owned(), username: "u".to_owned(), password: "p".to_owned() };
        for _ in 0..2 {
            write_auth_file(std::slice::from_ref(&registry), &directory, Some(&settings)).unwrap();
            let host = ["context", "inspect", "--format", "{{.Endpoints.docker.Host}}"];
            assert_eq!(docker(&directory, &host).unwrap(), "unix:///own.sock");
        }
    }
}
