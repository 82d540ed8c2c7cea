//! The certificate authority by which the workers of remotes recognise this coordinator, and the
//! values that are derived from it.
//!
//! It is separate from the authority of `--allow-join` or `--tls`, so that neither option changes
//! a remote's token, and a remote changes nothing for local tasks.

use crate::clock;
use crate::membership::join::authority;
use crate::membership::join::authority::Authority;
use crate::replication::{self, data_dir::write_small_file};
use lote_types::model::{RemoteName, TokenId};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "remotes-authority.json";
const FILE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot read {}: {source}; if the file is damaged, delete it and add the remotes again",
        path.display()
    )]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] replication::Error),
    #[error(transparent)]
    Authority(#[from] authority::Error),
}

#[derive(Debug, Clone)]
pub struct RemoteCredentials {
    pub authority: Authority,
    pub fingerprint: [u8; 32],
}

impl RemoteCredentials {
    /// Reads the authority from the coordinator's data folder, and creates it on first use.
    pub fn load_or_create(data_dir: &Path) -> Result<RemoteCredentials, Error> {
        let path = data_dir.join(FILE_NAME);
        let authority = match read(&path) {
            Ok(authority) => authority,
            Err(error) if error.kind() == io::ErrorKind::NotFound => create(&path)?,
            Err(source) => return Err(Error::Read { path, source }),
        };

        let fingerprint = authority.fingerprint()?;
        Ok(RemoteCredentials { authority, fingerprint })
    }

    /// The id by which remotes know this cluster. A personal queue has no other.
    pub fn cluster_id(&self) -> String {
        let bytes = std::array::from_fn(|index| self.fingerprint[index]);
        uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
    }

    /// The secret of a remote's join token. The state stores only its hash, and each new
    /// connection needs it again.
    pub fn token_secret(&self, remote: &RemoteName, token: TokenId) -> [u8; 32] {
        let key = blake3::derive_key("lote: join tokens of remotes", self.authority.key.as_bytes());
        *blake3::keyed_hash(&key, format!("{remote} {token}").as_bytes()).as_bytes()
    }
}

fn read(path: &Path) -> io::Result<Authority> {
    let reader = BufReader::new(File::open(path)?.take(FILE_BYTES_MAX));
    Ok(serde_json::from_reader(reader)?)
}

fn create(path: &Path) -> Result<Authority, Error> {
    let authority = Authority::make(clock::wall())?;
    write_small_file(path, &serde_json::json!(authority).to_string())?;
    Ok(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_the_id_and_the_secrets() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let load = |index: usize| RemoteCredentials::load_or_create(folders[index].path()).unwrap();
        let secret = |credentials: &RemoteCredentials, remote: &str, token| {
            credentials.token_secret(&remote.parse().unwrap(), TokenId(token))
        };
        let first = load(0);
        let restarted = load(0);
        let other_cluster = load(1);

        assert_eq!(first.cluster_id(), restarted.cluster_id());
        assert_ne!(first.cluster_id(), other_cluster.cluster_id());

        let original = secret(&first, "uni", 1);
        assert_eq!(original, secret(&restarted, "uni", 1));
        assert_ne!(original, secret(&first, "uni", 2));
        assert_ne!(original, secret(&first, "gpu1", 1));
        assert_ne!(original, secret(&other_cluster, "uni", 1));
    }

    #[test]
    fn a_damaged_file_is_reported_and_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE_NAME);
        std::fs::write(&path, "{").unwrap();

        let loaded = RemoteCredentials::load_or_create(folder.path());

        assert!(matches!(loaded, Err(Error::Read { .. })), "{loaded:?}");
        assert_eq!(std::fs::read_to_string(path).unwrap(), "{");
    }
}
