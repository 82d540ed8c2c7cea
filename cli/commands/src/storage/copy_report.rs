//! What `lote storage cp` has done, or would do.

use super::CopyOptions;
use super::mirror::Deletions;
use lote_api::file_storage::job_files::count_files;
use lote_terminal::output::{self, OutputFormat, one_line};
use lote_types::format;
use serde_json::{Value, json};

#[derive(Debug)]
pub(super) struct CopyReport {
    /// The paths of the copies.
    copied: Vec<String>,
    pub bytes: u64,
    /// The number of files that were skipped as unchanged.
    unchanged: usize,
    pub deletions: Deletions,
}

impl CopyReport {
    /// Takes the number of source files, and the path and length of each copy that is needed.
    pub fn new(sources: usize, copies: impl Iterator<Item = (String, u64)>) -> CopyReport {
        let (copied, lengths): (Vec<String>, Vec<u64>) = copies.unzip();
        CopyReport {
            bytes: lengths.iter().sum(),
            unchanged: sources - copied.len(),
            copied,
            deletions: Deletions::default(),
        }
    }

    /// Prints the report, and fails if a deletion is still due.
    pub fn finish(self, output: OutputFormat, options: CopyOptions) -> anyhow::Result<()> {
        let text = if options.dry_run { self.plan_text() } else { self.text() };
        output::print_result(output, &self.json(options), &text)?;
        if options.dry_run { Ok(()) } else { self.deletions.check_complete() }
    }

    fn json(&self, options: CopyOptions) -> Value {
        let mut json =
            json!({ "files": self.copied.len(), "bytes": self.bytes, "same": self.unchanged });
        if options.dry_run {
            json["copied"] = json!(self.copied);
        }
        if options.delete {
            json["deleted"] = json!(self.deletions.deleted);
            json["unconfirmed"] = json!(self.deletions.unconfirmed);
        }
        json
    }

    fn text(&self) -> String {
        let files = self.copied.len();
        let noun = if files == 1 { "file" } else { "files" };
        let mut text = list("deleted", &self.deletions.deleted);
        text += &format!("{files} {noun} copied, {}", format::size(self.bytes));
        if self.unchanged > 0 {
            text += &format!("; {} skipped as unchanged", self.unchanged);
        }
        text
    }

    fn plan_text(&self) -> String {
        format!(
            "{}{}{}{} would be copied, {}; {} unchanged",
            list("would copy to", &self.copied),
            list("would delete", &self.deletions.deleted),
            list("would ask before deleting", &self.deletions.unconfirmed),
            count_files(self.copied.len() as u64),
            format::size(self.bytes),
            self.unchanged
        )
    }
}

fn list(action: &str, paths: &[String]) -> String {
    paths.iter().map(|path| format!("{action} {}\n", one_line(path))).collect()
}
