//! Builds the command line that nodes run, and finds the files that it needs.

use crate::submit::LocalJob;
use crate::submit::local_job::command_source::CommandSource;
use crate::submit::options::place_options::PlaceArguments;
use crate::submit::options::script::{ScriptFile, ScriptKind};
use anyhow::Context;
use lote_client::text_encoding;
use lote_files::find_script::find_script;
use lote_files::sent_files::{FileSet, FileSource};
use lote_files::snapshot::missing_program::is_executable;
use lote_shared::file_pattern::matches_pattern;
use lote_terminal::note;
use lote_types::parse::shell;
use lote_types::spec::process::{
    BatchScript, FUNCTION_PREFIX, INPUT_FILE, ProcessSettings, ProgramKind, SCRIPT_FILE,
};
use std::path::{Component, Path};

/// Maximum total size of the files that are sent just because the command line names them. Larger
/// files need `--file`.
const NAMED_FILES_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The command that a job's tasks run, with the files that are sent for it.
#[derive(Debug)]
pub struct CommandWithFiles {
    pub start: ProgramKind,
    /// The command line. For a script, this is the script's name and its arguments.
    pub command: Vec<String>,
    pub files: FileSet,
}

impl CommandWithFiles {
    /// Builds the command line and collects its files. `command` is the command without its `:::`
    /// lists.
    pub fn new(
        job: &LocalJob,
        command: &[String],
        place: &PlaceArguments,
    ) -> anyhow::Result<CommandWithFiles> {
        let mut files = FileSet::from_options(&job.files)?;
        let Some(program) = command.first() else {
            return CommandWithFiles::for_script(job, files);
        };

        if command.len() == 1
            && program.contains(char::is_whitespace)
            && !Path::new(program).exists()
        {
            note!(
                "`{program}` is treated as the name of a program; to run a shell command, write: \
                 --shell {}",
                shell::quote_for_terminal(command)
            );
        }

        if job.tasks.is_sweep()
            && std::env::var_os(format!("{FUNCTION_PREFIX}{program}%%")).is_some()
        {
            note!(
                "`{program}` is treated as the name of a program; to call your shell's function, \
                 write: --export-all --shell {}",
                shell::quote_for_terminal(&[command.join(" ")])
            );
        }

        if program.starts_with("./") && Path::new(program).is_file() {
            note_windows_line_endings(Path::new(program));
        }

        if !place.is_shared() && job.inputs.earlier_files().is_none() {
            for file in named_files(command, &job.collect, !job.has_files()) {
                files.add(file)?;
            }
            if job.tasks.source == CommandSource::InputLines {
                let inputs = named_files(&job.tasks.command, &[], true).into_iter();
                inputs.filter(|file| is_executable(file)).try_for_each(|file| files.add(file))?;
            }
        }

        let start = match &job.tasks.input {
            Some(input) => {
                files.add_text(INPUT_FILE, input.clone());
                ProgramKind::CommandWithInput
            }
            None => ProgramKind::Command,
        };
        Ok(CommandWithFiles { start, command: command.to_vec(), files })
    }

    /// The command of a job whose script is sent along as text.
    fn for_script(job: &LocalJob, mut files: FileSet) -> anyhow::Result<CommandWithFiles> {
        let script = job.tasks.input.clone().context("there is no command and no script to run")?;
        let (script, command) = match job.slurm.as_ref() {
            // `sbatch` has decoded its file, and the text of `--wrap` stays as it was typed.
            Some(slurm) => (script, slurm.command.clone()),
            None => (text_encoding::normalize_script(script), vec![SCRIPT_FILE.to_owned()]),
        };
        let start =
            if script.starts_with(b"#!") { ProgramKind::Script } else { ProgramKind::ShellScript };

        files.add_text(SCRIPT_FILE, script);
        if let Some(input) = job.slurm.as_ref().and_then(|slurm| slurm.input.clone()) {
            files.add_text(INPUT_FILE, input);
        }
        Ok(CommandWithFiles { start, command, files })
    }

    /// Keeps the version of the script whose `#SBATCH` lines the job follows, unless the tasks get
    /// a copy anyway. A stage or a stored job compares its programs itself.
    pub fn keep_batch_script(
        &mut self,
        job: &LocalJob,
        place: &PlaceArguments,
    ) -> Option<Box<BatchScript>> {
        let script =
            job.script.as_ref().filter(|script| script.kind == ScriptKind::DirectivesFollowed)?;
        let ScriptFile { path, start } = script.file.as_ref()?;
        let runs_users_file = place.is_shared() || path.is_absolute();
        if !runs_users_file || job.is_stored || job.stage.is_some() || job.tasks.has_image {
            return None;
        }

        let text = str::from_utf8(start).ok().filter(|text| can_be_embedded(text));
        let kept = BatchScript { path: path.to_str()?.to_owned(), text: text.map(str::to_owned) };
        if kept.text.is_none() {
            self.files.by_name.insert(kept.copy_name(), FileSource::File(path.clone()));
        }
        Some(Box::new(kept))
    }

    /// Protects the inputs of tasks that run as a person against tampering. A short script or input
    /// is embedded in the task, and files are checked against their hashes before the command
    /// starts.
    pub fn protect_inputs(&mut self, process: &mut ProcessSettings) -> anyhow::Result<()> {
        if let Some((name, text)) =
            self.start.file().and_then(|name| Some((name, self.files.take_text(name)?)))
        {
            match String::from_utf8(text) {
                Ok(text) if can_be_embedded(&text) => process.text = Some(text),
                Ok(text) => self.files.add_text(name, text.into_bytes()),
                Err(error) => self.files.add_text(name, error.into_bytes()),
            }
        }

        if !self.files.is_empty() {
            process.sums = Some(self.files.add_sums()?);
        }
        Ok(())
    }
}

fn can_be_embedded(text: &str) -> bool {
    text.len() <= ProcessSettings::TEXT_MAX && !text.contains('\0')
}

pub fn note_windows_line_endings(program: &Path) {
    if text_encoding::has_crlf_shebang(program) {
        note!(
            "`{0}` has Windows line endings, so the interpreter in its first line will not be \
             found; fix it with: sed -i 's/\\r$//' {0}",
            program.display()
        );
    }
}

/// The local files that a command names and needs: its program or script, and with
/// `includes_arguments` every other named file. Files that match `result_patterns` are outputs, and
/// are left out.
fn named_files<'a>(
    command: &'a [String],
    result_patterns: &[String],
    includes_arguments: bool,
) -> Vec<&'a Path> {
    let is_local = |file: &&Path| {
        let is_below = file
            .components()
            .all(|component| matches!(component, Component::Normal(_) | Component::CurDir));
        is_below && file.is_file()
    };

    let words = command.get(1..).unwrap_or_default();
    let program = command.first().filter(|program| program.contains('/')).map(Path::new);
    let script = find_script(command).filter(|script| Some(*script) != program);
    let program_files = program.into_iter().chain(script).filter(is_local);
    if !includes_arguments {
        return program_files.collect();
    }

    // A file may also be an option's value: `--config=a.toml`.
    let values = words.iter().map(|word| match word.split_once('=') {
        Some((option, value)) if option.starts_with('-') => Path::new(value),
        _ => Path::new(word),
    });
    let is_result = |file: &&Path| {
        let name = file.strip_prefix(".").unwrap_or(file).to_string_lossy();
        result_patterns.iter().any(|pattern| matches_pattern(pattern, &name))
    };
    let others = values.filter(is_local).filter(|file| !is_result(file));

    let mut bytes_left = NAMED_FILES_BYTES_MAX;
    let fitting = others.filter(move |file| {
        let length = file.metadata().map_or(0, |metadata| metadata.len());
        let fits = length <= bytes_left;
        if fits {
            bytes_left -= length;
        } else {
            note!(
                "{0} is not sent with the job, because it is too large to be sent automatically; \
                 use --file {0} to send it",
                file.display()
            );
        }
        fits
    });
    program_files.chain(fitting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_a_command_names_go_along() {
        let folder = tempfile::tempdir_in(".").unwrap();
        let at = |name: &str| {
            let path = Path::new(folder.path().file_name().unwrap()).join(name);
            std::fs::write(&path, "x").unwrap();
            path.to_str().unwrap().to_owned()
        };
        let script = at("train.py");
        let data = at("data.csv");
        let result = at("out.txt");
        let found = |words: &[&str], all| {
            let command: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            named_files(&command, std::slice::from_ref(&result), all)
                .iter()
                .map(|file| file.display().to_string())
                .collect::<Vec<_>>()
        };
        let option = format!("--data={data}");
        assert_eq!(
            found(&["python3", "-u", &script, &option, &result, "/etc/passwd"], true),
            [&*script, &*script, &*data]
        );
        assert_eq!(found(&["python3", &script, &data], false), [&*script]);
        assert_eq!(found(&["wc", "-l", &data], true), [&*data]);
        assert_eq!(found(&["wc", "-l", &data], false), [] as [&str; 0]);
        assert_eq!(found(&[&format!("./{script}")], false), [format!("./{script}")]);
    }
}
