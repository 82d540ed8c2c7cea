//! Finds and reads the script of a job.

use super::failed;
use crate::call::{Call, End};
use lote_api::sizes::SCRIPT_BYTES_MAX;
use lote_client::text;
use lote_jobs::submit::getopt::pasted_letter;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The script that runs, and the job's default name.
pub struct Script {
    pub content: Vec<u8>,
    pub name: String,
    /// The path to display.
    pub path: String,
    pub arguments: Vec<String>,
    /// The first word of the task's command line.
    pub program: String,
}

impl Script {
    /// Generates a one-line script that gets `words` as its arguments.
    pub fn of_words(program: &str, line: &str, words: Vec<String>) -> Script {
        let name = words.first().map(Path::new).and_then(Path::file_name);
        Script {
            content: format!("#!/bin/sh\n{line}").into(),
            name: name.map_or_else(
                || "interactive".to_owned(),
                |name| name.to_string_lossy().into_owned(),
            ),
            path: "(null)".to_owned(),
            arguments: words,
            program: program.to_owned(),
        }
    }

    pub fn of(call: &Call) -> Result<Script, End> {
        if let Some(command) = call.get("wrap") {
            if !call.operands.is_empty() {
                return Err(failed("Script arguments not permitted with --wrap option"));
            }

            let text =
                format!("#!/bin/sh\n# This script was made by sbatch --wrap.\n\n{command}\n");
            return Ok(Script {
                content: text.into(),
                name: "wrap".to_owned(),
                path: "(null)".to_owned(),
                arguments: vec![],
                program: "wrap".to_owned(),
            });
        }

        let (file, arguments) = match call.operands.split_first() {
            Some((file, arguments)) => (Some(file), arguments.to_vec()),
            None => (None, vec![]),
        };
        let file = file.filter(|file| *file != "-" && *file != "/dev/stdin");
        let path = file.map(|file| {
            find(file)
                .ok_or_else(|| failed(format!("Unable to open file {file}{}", pasted_letter(file))))
        });
        let path = path.transpose()?;

        let mut bytes = Vec::new();
        let read = match &path {
            Some(path) => fs::File::open(path)
                .and_then(|file| file.take(SCRIPT_BYTES_MAX + 1).read_to_end(&mut bytes)),
            None => std::io::stdin().lock().take(SCRIPT_BYTES_MAX + 1).read_to_end(&mut bytes),
        };
        read.map_err(|error| {
            let name = path
                .as_ref()
                .map_or_else(|| "standard input".to_owned(), |path| path.display().to_string());
            failed(format!("Unable to open file {name}: {error}"))
        })?;

        if bytes.len() as u64 > SCRIPT_BYTES_MAX {
            return Err(failed(
                "Batch job submission failed: Pathname of a file, directory or other parameter \
                 too long: the script has more than 4 MiB",
            ));
        }

        let content = text::of_script(bytes);
        if content.trim_ascii().is_empty() {
            return Err(failed("Batch script is empty!"));
        }
        if !content.starts_with(b"#!") {
            return Err(failed(
                "This does not look like a batch script.  The first\nline must start with #! \
                 followed by the path to an interpreter.\nFor instance: #!/bin/sh",
            ));
        }

        let name = path
            .as_deref()
            .and_then(Path::file_name)
            .map(|name| name.to_string_lossy().into_owned());
        Ok(Script {
            content,
            name: name.unwrap_or_else(|| "sbatch".to_owned()),
            path: path.map_or_else(|| "(null)".to_owned(), |path| path.display().to_string()),
            arguments,
            program: file.map_or("sbatch", String::as_str).to_owned(),
        })
    }
}

/// Looks for the script in the current folder, then on the PATH.
fn find(file: &str) -> Option<PathBuf> {
    let here = std::path::absolute(file).ok()?;
    if here.is_file() || file.contains('/') {
        return here.exists().then_some(here);
    }

    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(file)).find(|path| path.is_file())
}
