//! Keeps what this machine knows about the runs that were submitted from it, and about the copies
//! of local inputs. The records stay here: if they were in the job, other users of the account
//! could edit them and make a retry upload any local file.
//!
//! Each run has one file, whatever it records, so the limit counts runs. A record that cannot be
//! saved is only absent later, but one that cannot be loaded is an error, because a retry would
//! otherwise use old files.

use anyhow::Context;
use lote_client::Client;
use lote_client::jobs::views;
use lote_client::local_cluster::data_dir::state_home;
use lote_shared::atomic_file::{self, OWNER_ONLY};
use lote_types::model::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Maximum number of files in one folder of records.
const RECORDS_MAX: usize = 500;
const RUNS_FOLDER: &str = "lote/runs";
const MIRRORS_FOLDER: &str = "lote/mirrors";
const STAGES_FOLDER: &str = "lote/stages";
/// Version 19 has a file for each entry here. They are read, but never written.
const VERSION_19_FOLDER: &str = "lote/sent";
const FILES_KIND: &str = "files";
const STAGE_KIND: &str = "stage";

/// The entries of one file, by their kinds.
type Record = BTreeMap<String, Entry>;

#[derive(Serialize, Deserialize)]
struct Entry {
    /// Tells the run from an earlier one that had the same id.
    subject: String,
    value: Value,
}

/// Where one entry of a record is kept.
pub struct RecordEntry {
    /// The folder and the name of the record, relative to the user's folder for state.
    path: PathBuf,
    kind: &'static str,
    subject: String,
    version_19_path: PathBuf,
}

impl RecordEntry {
    /// The entry about the files that a run has in `container`.
    pub fn for_files(client: &Client, run: &str, container: &str) -> RecordEntry {
        RecordEntry::new(&client.identity(), run, FILES_KIND, container.to_owned())
    }

    /// Asks the cluster when the run was created.
    pub async fn for_run(
        client: &Client,
        run: &str,
        kind: &'static str,
    ) -> anyhow::Result<RecordEntry> {
        let job = views::job(client, run).await?;
        let subject = format!("{kind} {}", Timestamp(job.created));
        Ok(RecordEntry::new(&client.identity(), &job.id, kind, subject))
    }

    /// The entry about the copies of local inputs, which all runs of a job share.
    pub fn for_mirror(client: &Client, container: &str) -> RecordEntry {
        let cluster = client.identity();
        RecordEntry {
            path: Path::new(MIRRORS_FOLDER).join(file_name(&[&cluster, container.as_bytes()])),
            ..RecordEntry::new(&cluster, "", FILES_KIND, container.to_owned())
        }
    }

    /// The entry about the last submission of a stage, however many runs have followed it.
    pub fn for_stage(client: &Client, job: &str) -> RecordEntry {
        let cluster = client.identity();
        RecordEntry {
            path: Path::new(STAGES_FOLDER).join(file_name(&[&cluster, job.as_bytes()])),
            ..RecordEntry::new(&cluster, job, STAGE_KIND, job.to_owned())
        }
    }

    fn new(cluster: &[u8], run: &str, kind: &'static str, subject: String) -> RecordEntry {
        let name = file_name(&[cluster, run.to_ascii_lowercase().as_bytes()]);
        let version_19_name = file_name(&[cluster, run.as_bytes(), subject.as_bytes()]);
        RecordEntry {
            path: Path::new(RUNS_FOLDER).join(name),
            kind,
            subject,
            version_19_path: Path::new(VERSION_19_FOLDER).join(version_19_name),
        }
    }

    pub fn save(&self, value: &impl Serialize) {
        if let Some(Err(error)) = state_home().map(|home| self.save_below(&home, value)) {
            tracing::debug!(%error, kind = self.kind, "could not save a local record");
        }
    }

    pub fn load<T: DeserializeOwned>(&self) -> anyhow::Result<Option<T>> {
        state_home().map_or(Ok(None), |home| self.load_below(&home))
    }

    fn save_below(&self, home: &Path, value: &impl Serialize) -> io::Result<()> {
        let path = home.join(&self.path);
        let folder = path.parent().unwrap_or(home);
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;

        // A damaged file is from an earlier run of this id, because a run's entries are saved when
        // it is submitted.
        let mut record: Record = read(&path).ok().flatten().unwrap_or_default();
        let entry = Entry { subject: self.subject.clone(), value: serde_json::to_value(value)? };
        record.insert(self.kind.to_owned(), entry);

        atomic_file::replace(&path, &serde_json::to_vec(&record)?, OWNER_ONLY)?;
        remove_oldest(folder)
    }

    fn load_below<T: DeserializeOwned>(&self, home: &Path) -> anyhow::Result<Option<T>> {
        let path = home.join(&self.path);
        let mut record: Record = read(&path).with_context(|| explain(&path))?.unwrap_or_default();
        if let Some(entry) = record.remove(self.kind).filter(|entry| entry.subject == self.subject)
        {
            return serde_json::from_value(entry.value).map(Some).with_context(|| explain(&path));
        }

        let path = home.join(&self.version_19_path);
        read(&path).with_context(|| explain(&path))
    }
}

fn explain(path: &Path) -> String {
    format!(
        "could not load {}, which records the job's local files; submit the job again, or delete \
         that record to go on without comparing them",
        path.display()
    )
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn remove_oldest(folder: &Path) -> io::Result<()> {
    let entries = fs::read_dir(folder)?.flatten();
    let mut records: Vec<_> = entries
        .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
        .collect();
    records.sort();

    for (_, oldest) in &records[..records.len().saturating_sub(RECORDS_MAX)] {
        // Another command may have removed it.
        let _ = fs::remove_file(oldest);
    }
    Ok(())
}

fn file_name(parts: &[&[u8]]) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    hasher.finalize().to_hex().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(run: &str, kind: &'static str, subject: &str) -> RecordEntry {
        RecordEntry::new(b"cluster", run, kind, subject.to_owned())
    }

    #[test]
    fn the_limit_counts_runs_and_not_their_entries() {
        let home = tempfile::tempdir().unwrap();
        let runs = home.path().join(RUNS_FOLDER);
        entry("first", "files", "c").save_below(home.path(), &1).unwrap();
        for number in 2..RECORDS_MAX {
            fs::write(runs.join(number.to_string()), "{}").unwrap();
        }
        for kind in ["files", "programs", "collect"] {
            entry("last", kind, "c").save_below(home.path(), &kind).unwrap();
        }

        assert_eq!(entry("FIRST", "files", "c").load_below(home.path()).unwrap(), Some(1));
        let files: Option<String> = entry("last", "files", "c").load_below(home.path()).unwrap();
        assert_eq!(files.as_deref(), Some("files"));

        entry("beyond", "files", "c").save_below(home.path(), &1).unwrap();
        assert_eq!(fs::read_dir(runs).unwrap().count(), RECORDS_MAX);
    }

    #[test]
    fn an_entry_of_an_earlier_run_with_the_same_id_is_absent() {
        let home = tempfile::tempdir().unwrap();
        entry("fit", "files", "old").save_below(home.path(), &1).unwrap();

        assert_eq!(entry("fit", "files", "new").load_below::<u8>(home.path()).unwrap(), None);
    }

    #[test]
    fn records_of_both_versions_are_read_and_damage_is_an_error() {
        let home = tempfile::tempdir().unwrap();
        let entry = entry("fit", "files", "c");
        let old = home.path().join(&entry.version_19_path);
        fs::create_dir_all(old.parent().unwrap()).unwrap();

        fs::write(&old, "19").unwrap();
        assert_eq!(entry.load_below(home.path()).unwrap(), Some(19));
        fs::write(&old, "").unwrap();
        assert!(entry.load_below::<u8>(home.path()).is_err());

        entry.save_below(home.path(), &20).unwrap();
        assert_eq!(entry.load_below(home.path()).unwrap(), Some(20));
        fs::write(home.path().join(&entry.path), "{").unwrap();
        assert!(entry.load_below::<u8>(home.path()).is_err());
    }
}
