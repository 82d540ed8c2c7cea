//! Remembers the checksums of the scripts and programs with which a run of a plain job was
//! submitted. A file's time would miss an older version that is moved into place, and would take
//! `touch` or `git checkout` for a change.

use crate::local_programs;
use crate::submit::expansion::task_set::list_entries;
use crate::submit::local_digest::find_programs;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_client::Client;
use lote_files::local_records::RecordEntry;
use lote_types::model::files::result_stamp::Digest;
use lote_types::parse::parallel_placeholders::fill_number;
use lote_types::spec::folder_snapshot::is_sendable_folder;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The search for programs looks up every word on the disk, and the tasks of a run mostly name the
/// same ones.
pub(super) const SEARCHED_TASKS_MAX: usize = 200;
const RECORD_KIND: &str = "programs";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProgramRecord {
    /// The folder from which the run was submitted.
    folder: PathBuf,
    /// By the paths that the commands name.
    checksums: BTreeMap<PathBuf, Digest>,
}

impl ProgramRecord {
    /// Reads the user's own programs that the tasks name. Blocks.
    pub fn of(submission: &Submission) -> ProgramRecord {
        let entries = list_entries(&submission.tasks).iter().take(SEARCHED_TASKS_MAX);
        let mut words = submission.command.clone();
        words.extend(entries.flat_map(|entry| entry.command.clone()));
        if let SubmissionTasks::Numbers { ranges, width } = &submission.tasks {
            for number in ranges.iter().flat_map(|range| range.numbers()).take(SEARCHED_TASKS_MAX) {
                let id = format!("{number:0width$}", width = *width);
                words.extend(submission.command.iter().map(|word| fill_number(word, &id)));
            }
        }

        let search_path = std::env::var("PATH").ok();
        let mut programs = find_programs(words.iter().map(String::as_str), search_path.as_deref());
        programs.retain(|program| program.is_relative() || is_sendable_folder(program));
        ProgramRecord::read(std::env::current_dir().unwrap_or_default(), programs)
    }

    fn read(folder: PathBuf, programs: Vec<PathBuf>) -> ProgramRecord {
        let with_checksum = |program: PathBuf| {
            let checksum = local_programs::checksum(&folder.join(&program)).ok()?;
            Some((program, Digest::of([checksum])))
        };
        let checksums = programs.into_iter().filter_map(with_checksum).collect();
        ProgramRecord { folder, checksums }
    }

    pub async fn save(&self, client: &Client, run: &str) {
        if self.is_from_here()
            && let Ok(entry) = RecordEntry::for_run(client, run, RECORD_KIND).await
        {
            entry.save(self);
        }
    }

    /// Whether the run was submitted on this machine, so that the record has the programs that
    /// existed then.
    pub(super) fn is_from_here(&self) -> bool {
        !self.folder.as_os_str().is_empty()
    }

    /// The record is empty if the run was submitted elsewhere.
    pub async fn load(client: &Client, run: &str) -> anyhow::Result<ProgramRecord> {
        Ok(RecordEntry::for_run(client, run, RECORD_KIND).await?.load()?.unwrap_or_default())
    }

    /// Records today's versions of the run's programs for its `retry`.
    pub async fn renew(self, client: &Client, retry: &str) {
        let ProgramRecord { folder, checksums } = self;
        ProgramRecord::read(folder, checksums.into_keys().collect()).save(client, retry).await;
    }

    /// Whether the program at this path has other content now; `None` if that is unknown. Blocks.
    pub fn differs(&self, program: &Path) -> Option<bool> {
        local_programs::differs(program.to_str()?, self.checksums.get(program).copied())
    }
}
