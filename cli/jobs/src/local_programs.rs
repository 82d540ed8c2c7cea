//! The submitter's own programs that an unobserved job runs in place. A retry runs them as they are
//! today, under the stamp of the submission, so it compares them first. `lote make` compares them
//! when its job has ended.

use crate::follow::stored_files;
use lote_client::Client;
use lote_files::checksums::fingerprint_file;
use lote_terminal::note;
use lote_terminal::output::one_line;
use lote_types::model::files::result_stamp::Digest;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What a job's digest covers of a program. This is a stored format. Blocks.
pub(crate) fn checksum(program: &Path) -> std::io::Result<Vec<u8>> {
    match fingerprint_file(program) {
        Ok(content) => Ok(content.md5.to_vec()),
        // A program may be executable without being readable.
        Err(_) => Ok(program.metadata()?.mtime().to_le_bytes().to_vec()),
    }
}

/// Whether a program differs from its record; `None` if that cannot be checked here. Blocks.
pub fn differs(program: &str, recorded: Option<Digest>) -> Option<bool> {
    Some(recorded? != Digest::of([checksum(Path::new(program)).ok()?]))
}

/// Warns, and returns true, if a program has changed since the job was last submitted.
pub async fn warn_if_changed(client: &Client, job: &str) -> bool {
    let advice = format!("repeat the submission with `--id {job} --resume`");
    let programs = match stored_files::fetch(client, job).await {
        Ok(files) => files.local_programs,
        Err(error) => {
            note!("warning: could not check whether the job's programs have changed: {error:#}");
            return false;
        }
    };

    let mut has_changed = false;
    for (path, recorded) in programs {
        let is_different = differs(&path, recorded);
        let path = one_line(&path);
        match is_different {
            Some(false) => {}
            Some(true) => {
                has_changed = true;
                note!(
                    "warning: `{path}` has changed since the job was submitted, so the results of \
                     this retry will not count as current; to run all tasks with the new program, \
                     {advice}"
                );
            }
            None => note!(
                "Lote cannot check here whether `{path}` has changed since the job was submitted; \
                 if it has, {advice}"
            ),
        }
    }
    has_changed
}
