//! Builds the command line that nodes run, and finds the files that it needs.

use super::Submit;
use super::place::PlaceOptions;
use crate::files::Files;
use crate::files::collect::is_wanted;
use crate::script::script;
use lote_client::text;
use lote_types::spec::process::{INPUT_FILE, Process, SCRIPT_FILE, Start};
use lote_types::typed::shell;
use std::path::{Component, Path};

/// Maximum total size of the files that are sent just because the command line names them. Larger
/// files need `--file`.
const NAMED_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The command that a job's tasks run, with the files that are sent for it.
#[derive(Debug)]
pub struct TaskCommand {
    pub start: Start,
    /// The command line. For a script, this is the script's name and its arguments.
    pub command: Vec<String>,
    pub files: Files,
}

impl TaskCommand {
    /// Builds the command line and collects its files. `command` is the command without its `:::`
    /// lists.
    pub fn of(
        submit: &Submit,
        command: &[String],
        place: &PlaceOptions,
    ) -> anyhow::Result<TaskCommand> {
        let mut files = Files::of(&submit.carried)?;
        let Some(program) = command.first() else {
            return Ok(TaskCommand::of_script(submit, files));
        };

        if command.len() == 1
            && program.contains(char::is_whitespace)
            && !Path::new(program).exists()
        {
            eprintln!(
                "lote: `{program}` is taken for the name of a program; for a line of shell write: \
                 --shell {}",
                shell::pasted(command)
            );
        }

        let is_here = program.starts_with("./") && Path::new(program).is_file();
        if is_here && text::has_foreign_first_line(Path::new(program)) {
            eprintln!(
                "lote: `{program}` has the line ends of Windows, so its first line names no \
                 program that there is; sed -i 's/\\r$//' {program} mends it"
            );
        }

        if !place.is_shared() && submit.carried.earlier().is_none() {
            for file in named_files(command, &submit.collect, submit.carried.is_nothing()) {
                files.add(file)?;
            }
        }

        let start = match &submit.input {
            Some(input) => {
                files.add_text(INPUT_FILE, input.clone());
                Start::CommandWithInput
            }
            None => Start::Command,
        };
        Ok(TaskCommand { start, command: command.to_vec(), files })
    }

    /// The command of a job whose script is sent along as text.
    fn of_script(submit: &Submit, mut files: Files) -> TaskCommand {
        let script = submit.input.clone().unwrap_or_default();
        let (script, command) = match &submit.batch {
            // `sbatch` has decoded its file, and the text of `--wrap` stays as it was typed.
            Some(batch) => (script, batch.command.clone()),
            None => (text::of_script(script), vec![SCRIPT_FILE.to_owned()]),
        };
        let start = if script.starts_with(b"#!") { Start::Script } else { Start::ShellScript };

        files.add_text(SCRIPT_FILE, script);
        if let Some(input) = submit.batch.as_ref().and_then(|batch| batch.input.clone()) {
            files.add_text(INPUT_FILE, input);
        }
        TaskCommand { start, command, files }
    }

    /// Protects the inputs of tasks that run as a person against tampering. A short script or input
    /// is embedded in the task, and files are checked against their hashes before the command
    /// starts.
    pub fn protect_inputs(&mut self, process: &mut Process) -> anyhow::Result<()> {
        if let Some((name, text)) =
            self.start.file().and_then(|name| Some((name, self.files.take_text(name)?)))
        {
            match String::from_utf8(text) {
                Ok(text) if text.len() <= Process::TEXT_MAX && !text.contains('\0') => {
                    process.text = Some(text)
                }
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

/// The local files that a command names and needs: its program or script, and with `all` every
/// other named file. Files that match `results` are outputs, and are left out.
fn named_files<'a>(command: &'a [String], results: &[String], all: bool) -> Vec<&'a Path> {
    let is_here = |file: &&Path| {
        let is_below =
            file.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        is_below && file.is_file()
    };

    let words = command.get(1..).unwrap_or_default();
    let program = command.first().filter(|program| program.contains('/')).map(Path::new);
    let script = script(command).filter(|script| Some(*script) != program);
    let own = program.into_iter().chain(script).filter(is_here);
    if !all {
        return own.collect();
    }

    // A file may also be an option's value: `--config=a.toml`.
    let values = words.iter().map(|word| match word.split_once('=') {
        Some((option, value)) if option.starts_with('-') => Path::new(value),
        _ => Path::new(word),
    });
    let is_result = |file: &&Path| {
        let name = file.strip_prefix(".").unwrap_or(file).to_string_lossy();
        results.iter().any(|result| is_wanted(result, &name))
    };
    let others = values.filter(is_here).filter(|file| !is_result(file));

    let mut room = NAMED_BYTES_MAX;
    let fitting = others.filter(move |file| {
        let length = file.metadata().map_or(0, |facts| facts.len());
        let fits = length <= room;
        if fits {
            room -= length;
        } else {
            eprintln!("lote: {0} is large and stays here; --file {0} sends it", file.display());
        }
        fits
    });
    own.chain(fitting).collect()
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
