//! Decides where a job's command comes from, and what becomes of standard input.

use crate::submit::{SubmitArguments, TaskTemplate};
use crate::submit::{lists, stdin};
use anyhow::{bail, ensure};
use lote_api::job_control::description::tasks::Shell;
use std::io::IsTerminal;

/// What the tasks of a job run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommandSource {
    /// A program and its arguments.
    Words,
    /// The line of `--shell`.
    ShellLine,
    /// Each input after `:::` or `::::` is a line of shell.
    InputLines,
    /// A script from standard input or from Slurm's commands. Inputs after `:::` are its arguments.
    #[default]
    Script,
}

/// Whether a shell has nothing to run in this text, because it has only blanks and comments.
pub fn is_empty_command(text: &str) -> bool {
    text.lines().map(str::trim_start).all(|line| line.is_empty() || line.starts_with('#'))
}

impl SubmitArguments {
    pub(in crate::submit) fn command_source(&self) -> CommandSource {
        match self.command.first() {
            _ if self.shell.is_some() => CommandSource::ShellLine,
            Some(word) if !lists::is_list_separator(word) => CommandSource::Words,
            Some(_) if !self.stdin => CommandSource::InputLines,
            _ => CommandSource::Script,
        }
    }

    /// What the job runs, for messages; `None` for a script, or if its inputs are its commands.
    pub fn program(&self) -> Option<&String> {
        match self.command_source() {
            CommandSource::Words => self.command.first(),
            CommandSource::ShellLine => self.shell.as_ref(),
            CommandSource::InputLines | CommandSource::Script => None,
        }
    }

    /// Refuses the data of a shell's pipeline, which `lote make` does not send.
    pub fn refuse_piped_input(&self) -> anyhow::Result<()> {
        ensure!(
            self.no_stdin || self.reads_list_from_stdin() || !stdin::has_own_data()?,
            "`lote make` does not send standard input; save the data in a file, and read that in \
             the line, as in `< FILE`, or add --no-stdin to ignore it"
        );
        Ok(())
    }

    /// Gives the data of a shell's pipeline to the job's only task, or refuses the job.
    pub(in crate::submit) fn take_piped_input(&mut self) -> anyhow::Result<()> {
        if self.stdin || self.no_stdin || self.reads_list_from_stdin() {
            return Ok(());
        }

        // The input may be a script, whose arguments must not run as commands.
        ensure!(
            self.command_source() != CommandSource::InputLines || !stdin::has_waiting_data(),
            "there is no command before the list of values, but there is data on standard input. \
             Add --stdin to run standard input as a script, with each value as its argument. Or \
             add -n to ignore standard input and run each value as a shell command"
        );

        let Some(program) = self.program() else { return Ok(()) };
        if !stdin::has_own_data()? {
            ensure!(
                !stdin::is_offered_script(&self.command),
                "`{program}` would get no script; add --stdin to send standard input to it"
            );
            return Ok(());
        }

        let has_list = self.lists.file(&self.command).is_some() || lists::has_lists(&self.command);
        ensure!(
            self.array.is_none() && !has_list && self.lists.each_folder.is_none(),
            "there is data on standard input, but the job has several tasks; add --stdin to give \
             each task all of it, or -n to ignore it. `:::: -` after the command runs a task for \
             each line"
        );
        self.stdin = true;
        Ok(())
    }
}

impl TaskTemplate {
    pub(in crate::submit) fn shell(&self) -> Shell {
        Shell::for_job(self.has_image)
    }

    /// Reads standard input if it is the script or the command's input.
    pub(in crate::submit) fn read_input(&self) -> anyhow::Result<Option<Vec<u8>>> {
        if self.source == CommandSource::Script {
            ensure!(
                !(self.command.is_empty() && std::io::stdin().is_terminal()),
                "there is nothing to run: give a command after the options, or pass a script on \
                 standard input"
            );
            let script = stdin::read()?;
            ensure!(
                !script.trim_ascii().is_empty(),
                "there is nothing to run: the script on standard input is empty"
            );
            return Ok(Some(script));
        }

        let input = if self.takes_input { stdin::read()? } else { Vec::new() };
        Ok((!input.is_empty()).then_some(input))
    }

    /// Puts the shell and the line of `--shell` before the command's lists.
    pub(in crate::submit) fn add_shell(&mut self) -> anyhow::Result<()> {
        let Some(line) = &self.shell_line else { return Ok(()) };
        if let Some(word) = self.command.first().filter(|word| !lists::is_list_separator(word)) {
            bail!(
                "--shell takes the whole line as one argument, but `{word}` follows it; put the \
                 line in single quotes"
            );
        }

        // After a blank line, a list's values are appended, and name the programs.
        let has_values = self.is_sweep() && self.array.is_none();
        ensure!(
            !is_empty_command(line) || (has_values && line.trim().is_empty()),
            "there is nothing to run: the --shell argument contains no command"
        );

        let words = self.shell().command(line);
        self.command.splice(..0, words);
        Ok(())
    }
}
