//! The script that a job runs, from which options may come.

use super::slurm::find_foreign_directive;
use lote_client::text_encoding;
use lote_terminal::note;
use lote_types::spec::slurm::SlurmJobOptions;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

/// Only this much of a script is read, because its options are at the top.
pub const SCRIPT_BYTES_MAX: u64 = 1024 * 1024;

/// The script that a job runs, with the facts that its Slurm variables have to reflect.
#[derive(Debug)]
pub struct SubmittedScript {
    pub text: String,
    pub(in crate::submit) kind: ScriptKind,
    pub order: SlurmJobOptions,
    /// `None` for a script from standard input.
    pub(in crate::submit) file: Option<ScriptFile>,
}

#[derive(Debug)]
pub(in crate::submit) struct ScriptFile {
    /// The word of the command that names it.
    pub path: PathBuf,
    /// Its first [`SCRIPT_BYTES_MAX`] bytes, from which the options were read.
    pub start: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::submit) enum ScriptKind {
    /// The script has no `#SBATCH` lines.
    Plain,
    DirectivesIgnored,
    DirectivesFollowed,
}

impl SubmittedScript {
    /// Reads the script that came by standard input, or the file that the command runs.
    pub(in crate::submit) fn read(
        command: &[String],
        input: Option<&[u8]>,
    ) -> Option<SubmittedScript> {
        let mut bytes = Vec::new();
        let mut file = None;
        match input {
            Some(input) if command.is_empty() => bytes.extend_from_slice(input),
            _ => {
                let path = lote_files::find_script::find_batch_script(command)?;
                File::open(path).ok()?.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
                file = Some(ScriptFile { path: path.to_owned(), start: bytes.clone() });
            }
        }
        let text = String::from_utf8_lossy(&text_encoding::normalize_script(bytes)).into_owned();

        if let Some((line, text)) = find_foreign_directive(&text) {
            note!(
                "`{text}` on line {line} of the script is ignored, as are any similar lines; `lote \
                 submit --help` lists the options to use instead"
            );
        }

        Some(SubmittedScript {
            text,
            kind: ScriptKind::Plain,
            order: SlurmJobOptions::default(),
            file,
        })
    }
}
