//! The folder that a remote has on its host. The gateway and the remote's workers share it.
//!
//! ```text
//! CACHE/CLUSTER-NAME/   mode 700; CACHE is ~/.cache/lote/remotes unless --cache names another
//!     lote-HASH         the program
//!     token             the join token, mode 600
//!     address           where the gateway listens: one `host:port` on each line
//!     worker.json       the process of a plain host's worker
//!     logs/             the output of the workers
//!     chunks/           content that outlives the workers
//!     outbox/           the parcels of workers that left without a connection
//!     rescued/          one folder for each result that could not be sent
//! ```

use anyhow::{Context, ensure};
use lote_api::access::credentials::join_token::{ADDRESSES_MAX, JoinToken};
use lote_client::identity::private_file::write_private;
use lote_keeper::remove_tree::remove_tree;
use lote_worker::parcels::Outbox;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The start of a program's file name. The rest is the hash of its content.
pub const PROGRAM_PREFIX: &str = "lote-";
pub const WORKER_RECORD_FILE: &str = "worker.json";
const RESCUED_FOLDER: &str = "rescued";
/// Size limit for the token and the address file.
const FILE_BYTES_MAX: u64 = 4096;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteFolder {
    path: PathBuf,
}

/// An address of the gateway. Its one port serves both joins and the connections of members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayAddress {
    /// An IPv4 address or a host name.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for GatewayAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl GatewayAddress {
    fn parse(line: &str) -> Option<GatewayAddress> {
        let (host, port) = line.rsplit_once(':')?;
        Some(GatewayAddress { host: host.to_owned(), port: port.parse().ok()? })
    }
}

impl RemoteFolder {
    pub fn at(path: impl Into<PathBuf>) -> RemoteFolder {
        RemoteFolder { path: path.into() }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn chunks(&self) -> PathBuf {
        self.path.join("chunks")
    }

    /// The first worker that rescues a result creates this folder.
    pub fn rescued(&self) -> PathBuf {
        self.path.join(RESCUED_FOLDER)
    }

    pub fn outbox(&self) -> Outbox {
        Outbox { folder: self.path.join("outbox"), rescued: self.rescued() }
    }

    /// The gateway creates this folder.
    pub fn logs(&self) -> PathBuf {
        self.path.join("logs")
    }

    fn token_file(&self) -> PathBuf {
        self.path.join("token")
    }

    fn address_file(&self) -> PathBuf {
        self.path.join("address")
    }

    /// The remote's join token, with the gateway's current addresses in place of its own.
    pub fn token(&self) -> anyhow::Result<JoinToken> {
        let token = JoinToken::parse(&read_bounded(&self.token_file())?)?;
        let addresses = self.addresses()?.iter().map(GatewayAddress::to_string).collect();
        Ok(JoinToken { addresses, ..token })
    }

    pub fn write_token(&self, token: &str) -> anyhow::Result<()> {
        write_private(&self.token_file(), token.as_bytes())
    }

    /// The addresses of the latest gateway, the most likely one first. Read them before each dial,
    /// because the next login may get another port or another login node.
    pub fn addresses(&self) -> anyhow::Result<Vec<GatewayAddress>> {
        let file = self.address_file();
        let text = read_bounded(&file)?;

        let addresses: Vec<GatewayAddress> =
            text.lines().filter_map(GatewayAddress::parse).take(ADDRESSES_MAX).collect();
        ensure!(!addresses.is_empty(), "{} does not contain an address", file.display());
        Ok(addresses)
    }

    pub fn write_addresses(&self, addresses: &[GatewayAddress]) -> anyhow::Result<()> {
        let lines: Vec<String> = addresses.iter().map(|address| format!("{address}\n")).collect();
        write_private(&self.address_file(), lines.concat().as_bytes())
    }

    /// The folders of the rescued results that are complete, in the order of their names.
    pub fn rescued_results(&self) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(self.rescued()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };

        let mut results = Vec::new();
        for entry in entries {
            let entry = entry?;
            if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                results.push(entry.path());
            }
        }

        results.sort();
        Ok(results)
    }

    /// Deletes all programs but `current`. Call it only while no worker runs or waits to start,
    /// because a worker starts its helper processes from its own program file.
    pub fn remove_other_programs(&self, current: &Path) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_program = name.as_encoded_bytes().starts_with(PROGRAM_PREFIX.as_bytes());

            if is_program && Some(name.as_os_str()) != current.file_name() {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Deletes the folder, except for unsent results. Returns their folder if there are any.
    pub fn remove(&self) -> io::Result<Option<PathBuf>> {
        // In a full home folder, this makes room for the rescue.
        remove_tree(&self.chunks())?;
        for parcel in self.outbox().parcels()? {
            parcel.rescue()?;
        }

        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_name() == RESCUED_FOLDER {
                continue;
            }

            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }

        if !remove_if_empty(&self.rescued())? {
            return Ok(Some(self.rescued()));
        }

        // NFS keeps a hidden file in place of the running program, so the folder may have to stay.
        remove_if_empty(&self.path)?;
        Ok(None)
    }
}

/// Returns whether the folder is gone.
fn remove_if_empty(folder: &Path) -> io::Result<bool> {
    match fs::remove_dir(folder) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(false),
        Err(error) => Err(error),
    }
}

fn read_bounded(path: &Path) -> anyhow::Result<String> {
    File::open(path)
        .and_then(|file| io::read_to_string(file.take(FILE_BYTES_MAX)))
        .with_context(|| format!("could not read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder_with(parent: &Path, files: &[&str]) -> RemoteFolder {
        let folder = RemoteFolder::at(parent.join("remote"));
        for file in files {
            let path = folder.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "content").unwrap();
        }
        folder
    }

    fn names_in(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn addresses_are_read_as_they_were_written() {
        let parent = tempfile::tempdir().unwrap();
        let folder = folder_with(parent.path(), &["address"]);
        assert!(folder.addresses().unwrap_err().to_string().ends_with("not contain an address"));

        let addresses =
            ["10.0.0.1", "login1"].map(|host| GatewayAddress { host: host.to_owned(), port: 4000 });
        folder.write_addresses(&addresses).unwrap();
        assert_eq!(folder.addresses().unwrap(), addresses);
    }

    #[test]
    fn only_other_programs_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let folder = folder_with(parent.path(), &["lote-1", "lote-2", "lote-3.part", "token"]);

        folder.remove_other_programs(&folder.path().join("lote-2")).unwrap();
        assert_eq!(names_in(folder.path()), ["lote-2", "token"]);
    }

    #[test]
    fn removal_keeps_rescued_results_even_if_they_are_unfinished() {
        let parent = tempfile::tempdir().unwrap();
        let folder = folder_with(parent.path(), &["token", "chunks/a/b", "rescued/.job-1/model"]);
        assert!(folder.rescued_results().unwrap().is_empty());

        assert_eq!(folder.remove().unwrap(), Some(folder.rescued()));
        assert_eq!(names_in(folder.path()), ["rescued"]);
        assert_eq!(names_in(&folder.rescued().join(".job-1")), ["model"]);
    }

    #[test]
    fn removal_follows_no_link_out_of_the_folder() {
        let parent = tempfile::tempdir().unwrap();
        let folder = folder_with(parent.path(), &["token", "../scratch/data"]);
        std::os::unix::fs::symlink(parent.path().join("scratch"), folder.chunks()).unwrap();

        assert_eq!(folder.remove().unwrap(), None);
        assert_eq!(names_in(parent.path()), ["scratch"]);
        assert_eq!(names_in(&parent.path().join("scratch")), ["data"]);
    }
}
