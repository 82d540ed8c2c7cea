//! Finds and reads the script of a job.

use super::failure;
use crate::invocation::{EarlyExit, SlurmInvocation};
use lote_api::job_control::size_limits::SCRIPT_BYTES_MAX;
use lote_client::text_encoding;
use lote_jobs::submit::options::getopt::lookalike_hint;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The script that runs, and the job's default name.
pub struct JobScript {
    pub content: Vec<u8>,
    pub name: String,
    /// The path to display.
    pub path: String,
    pub arguments: Vec<String>,
    /// The first word of the task's command line.
    pub program: String,
}

impl JobScript {
    /// Generates a one-line script that is called with `arguments`.
    pub fn from_command_line(program: &str, line: &str, arguments: Vec<String>) -> JobScript {
        let name = arguments.first().map(Path::new).and_then(Path::file_name);
        JobScript {
            content: format!("#!/bin/sh\n{line}").into(),
            name: name.map_or_else(
                || "interactive".to_owned(),
                |name| name.to_string_lossy().into_owned(),
            ),
            path: "(null)".to_owned(),
            arguments,
            program: program.to_owned(),
        }
    }

    pub fn load(invocation: &SlurmInvocation) -> Result<JobScript, EarlyExit> {
        if let Some(command) = invocation.get("wrap") {
            if !invocation.operands.is_empty() {
                return Err(failure("Script arguments not permitted with --wrap option"));
            }

            let text =
                format!("#!/bin/sh\n# This script was made by sbatch --wrap.\n\n{command}\n");
            return Ok(JobScript {
                content: text.into(),
                name: "wrap".to_owned(),
                path: "(null)".to_owned(),
                arguments: vec![],
                program: "wrap".to_owned(),
            });
        }

        let (file, arguments) = match invocation.operands.split_first() {
            Some((file, arguments)) => (Some(file), arguments.to_vec()),
            None => (None, vec![]),
        };
        let file = file.filter(|file| *file != "-" && *file != "/dev/stdin");
        let path = file.map(|file| {
            find_script(file).ok_or_else(|| {
                failure(format!("Unable to open file {file}{}", lookalike_hint(file)))
            })
        });
        let path = path.transpose()?;

        let mut bytes = Vec::new();
        let result = match &path {
            Some(path) => fs::File::open(path)
                .and_then(|file| file.take(SCRIPT_BYTES_MAX + 1).read_to_end(&mut bytes)),
            None => std::io::stdin().lock().take(SCRIPT_BYTES_MAX + 1).read_to_end(&mut bytes),
        };
        result.map_err(|error| {
            let name = path
                .as_ref()
                .map_or_else(|| "standard input".to_owned(), |path| path.display().to_string());
            failure(format!("Unable to open file {name}: {error}"))
        })?;

        if bytes.len() as u64 > SCRIPT_BYTES_MAX {
            return Err(failure(
                "Batch job submission failed: Pathname of a file, directory or other parameter too \
                 long: the script is larger than 4 MiB",
            ));
        }

        let content = text_encoding::normalize_script(bytes);
        if content.trim_ascii().is_empty() {
            return Err(failure("Batch script is empty!"));
        }
        if !content.starts_with(b"#!") {
            return Err(failure(
                "This does not look like a batch script.  The first\nline must start with #! \
                 followed by the path to an interpreter.\nFor instance: #!/bin/sh",
            ));
        }

        let name = path
            .as_deref()
            .and_then(Path::file_name)
            .map(|name| name.to_string_lossy().into_owned());
        Ok(JobScript {
            content,
            name: name.unwrap_or_else(|| "sbatch".to_owned()),
            path: path.map_or_else(|| "(null)".to_owned(), |path| path.display().to_string()),
            arguments,
            program: file.map_or("sbatch", String::as_str).to_owned(),
        })
    }
}

/// Looks for the script in the current folder, then on the PATH.
fn find_script(file: &str) -> Option<PathBuf> {
    let local_path = std::path::absolute(file).ok()?;
    if local_path.is_file() || file.contains('/') {
        return local_path.exists().then_some(local_path);
    }

    let search_path = std::env::var_os("PATH")?;
    std::env::split_paths(&search_path).map(|folder| folder.join(file)).find(|path| path.is_file())
}
