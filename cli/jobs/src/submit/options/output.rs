//! The options for a task's output files, and for the warning signal before its time limit.

use crate::submit::options::place_options::PlaceArguments;
use anyhow::{Context, bail, ensure};
use lote_api::job_control::submission::SubmissionTasks;
use lote_client::Client;
use lote_client::identity::run_as_submitter::VouchedSubmitter;
use lote_terminal::note;
use lote_types::model::{OutputTo, WarnBefore, signal_number};
use lote_types::parse::slurm_file_patterns;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The default lead time of `--signal`, as in Slurm.
const DEFAULT_LEAD_TIME_S: u32 = 60;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct OutputArguments {
    /// Write standard output to this file. This works only if the tasks run as your user. In the
    /// path, `{}` is the task's number and `%N` is its machine; `{1}`, `{/.}` and `{sample}` work
    /// as in the command
    #[arg(long, value_name = "PATH")]
    stdout: Option<String>,
    /// Write standard error to this file, which may be the same as for --stdout
    #[arg(long, value_name = "PATH")]
    stderr: Option<String>,
    /// Append to the files of --stdout and --stderr instead of replacing them
    #[arg(long)]
    append: bool,
    /// Signal a task before it is stopped by --time-limit or preemption: `USR1@120` sends USR1 120
    /// seconds in advance [default: 60 seconds]. With `B:`, only the main process gets the signal.
    /// Before a preemption, the signal comes at most 20 seconds in advance
    #[arg(long, value_name = "[B:]SIGNAL[@SECONDS]")]
    signal: Option<WarningSignal>,
    /// The `#SBATCH` line that names the files, unless the command line named them.
    #[arg(skip)]
    directive: Option<String>,
}

/// The values that replace the patterns in a script's output paths.
#[derive(Debug)]
pub struct PatternValues<'a> {
    pub job: &'a str,
    pub name: Option<&'a str>,
    pub is_many: bool,
}

impl PatternValues<'_> {
    /// Expands Slurm's patterns. As in the script's Slurm variables, the job's id stands in for its
    /// number.
    fn fill(&self, path: &str) -> String {
        let PatternValues { job, name, is_many } = self;
        slurm_file_patterns::fill(path, |letter| {
            Some(match letter {
                'j' | 'J' if *is_many => format!("{job}_{{}}"),
                'j' | 'J' | 'A' => (*job).to_owned(),
                'a' => "{}".to_owned(),
                'x' => name.unwrap_or(job).to_owned(),
                'u' => std::env::var("USER").ok()?,
                'n' | 's' | 't' => "0".to_owned(),
                _ => return None,
            })
        })
    }
}

/// The parsed value of `--signal`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WarningSignal(WarnBefore);

impl FromStr for WarningSignal {
    type Err = String;

    fn from_str(text: &str) -> Result<WarningSignal, String> {
        let (flags, rest) = text.split_once(':').unwrap_or(("", text));
        let (signal, seconds) =
            rest.split_once('@').map_or((rest, None), |(signal, time)| (signal, Some(time)));
        let seconds = seconds.map_or(Ok(DEFAULT_LEAD_TIME_S), str::parse);

        match seconds {
            Ok(seconds)
                if ["", "B", "R", "BR", "RB"].contains(&flags)
                    && signal_number(signal).is_some()
                    && seconds <= WarnBefore::SECONDS_MAX =>
            {
                let signal = signal.to_owned();
                Ok(WarningSignal(WarnBefore { signal, seconds, shell_only: flags.contains('B') }))
            }
            _ => Err(format!(
                "`{text}` is not a signal with a number of seconds; write it like USR1@120 or \
                 B:TERM@60"
            )),
        }
    }
}

impl WarningSignal {
    /// The value for the task's spec.
    pub fn to_spec(&self) -> &WarnBefore {
        &self.0
    }

    pub fn is_for_shell(&self) -> bool {
        self.0.shell_only
    }
}

impl OutputArguments {
    pub(crate) fn is_typed(&self) -> bool {
        self.stdout.is_some() || self.stderr.is_some()
    }

    /// Adopts the output files that a script names, unless the command line has named any. Without
    /// an error file, stderr goes to the output file.
    pub(crate) fn adopt_from_script(
        &mut self,
        directive: String,
        stdout: Option<String>,
        stderr: Option<String>,
        append: bool,
    ) {
        if self.is_typed() || (stdout.is_none() && stderr.is_none()) {
            return;
        }

        let stderr = stderr.or_else(|| stdout.clone());
        let append = self.append || append;
        *self =
            OutputArguments { stdout, stderr, append, directive: Some(directive), ..self.clone() };
    }

    /// Sets the warning signal, unless the command line has set it.
    pub(crate) fn set_default_warning(&mut self, warning: WarningSignal) {
        self.signal.get_or_insert(warning);
    }

    pub fn warning(&self, has_time_limit: bool) -> anyhow::Result<Option<&WarnBefore>> {
        ensure!(
            has_time_limit || self.signal.is_none(),
            "--signal warns a task before it is stopped, so it needs --time-limit or \
             --preemptible; add one of these options"
        );
        Ok(self.signal.as_ref().map(|WarningSignal(warning)| warning))
    }

    /// The output files, relative to the task's working directory. A script's files are ignored if
    /// tasks run as another user, who should not write to the submitter's folders.
    pub async fn files(
        &self,
        client: &Client,
        place: &PlaceArguments,
        person: Option<&VouchedSubmitter>,
        pattern_values: &PatternValues<'_>,
    ) -> anyhow::Result<Option<OutputTo>> {
        if !self.is_typed() {
            ensure!(
                !self.append,
                "--append needs --stdout or --stderr to specify the file to append to"
            );
            return Ok(None);
        }

        if let Some(directive) =
            self.directive.as_ref().filter(|_| person.is_some() && !place.is_shared())
        {
            note!(
                "`{directive}` is ignored without --here; `lote logs` shows the output of the \
                 tasks"
            );
            return Ok(None);
        }

        if person.is_none()
            && let Some(task_users) = VouchedSubmitter::default_task_user(client).await?
            // Machines need no common user ids, because the files of a snapshot come back as the
            // submitter's.
            && !(place.is_here() && VouchedSubmitter::any_host_runs_as_caller(client).await?)
        {
            match &self.directive {
                Some(directive) => {
                    note!(
                        "`{directive}` is ignored, because tasks run as {task_users}; `lote logs` \
                         shows their output. Use --here to run the tasks as your own user"
                    );
                    return Ok(None);
                }
                None => bail!(
                    "--stdout and --stderr write to your own files, but tasks run as {task_users}. \
                     Use --here to run the tasks as your own user, if the workers allow it. \
                     Otherwise, read the output with `lote logs`"
                ),
            }
        }

        let files = if self.directive.is_some() {
            self.paths().map(|path| pattern_values.fill(&path))
        } else {
            self.paths()
        };
        make_absolute(files, &working_directory(place)?).map(Some)
    }

    fn paths(&self) -> OutputTo {
        OutputTo { stdout: self.stdout.clone(), stderr: self.stderr.clone(), append: self.append }
    }

    /// The paths from the command line, with their placeholders.
    pub(in crate::submit) fn templates(&self) -> OutputTo {
        if self.directive.is_some() { OutputTo::default() } else { self.paths() }
    }

    /// Replaces [`OutputArguments::templates`] by their final form.
    pub(in crate::submit) fn with_templates(&self, templates: &OutputTo) -> OutputArguments {
        if self.directive.is_some() {
            return self.clone();
        }
        let OutputTo { stdout, stderr, .. } = templates.clone();
        OutputArguments { stdout, stderr, ..self.clone() }
    }
}

/// Makes the paths of the tasks' own output files absolute.
pub(in crate::submit) fn resolve_entries(
    tasks: &mut SubmissionTasks,
    place: &PlaceArguments,
) -> anyhow::Result<()> {
    let SubmissionTasks::List { entries, .. } = tasks else { return Ok(()) };
    if entries.iter().all(|entry| entry.output.is_none()) {
        return Ok(());
    }

    let folder = working_directory(place)?;
    for files in entries.iter_mut().filter_map(|entry| entry.output.as_deref_mut()) {
        *files = make_absolute(std::mem::take(files), &folder)?;
    }
    Ok(())
}

fn working_directory(place: &PlaceArguments) -> anyhow::Result<PathBuf> {
    match place.folder()? {
        Some(folder) => Ok(folder.into()),
        None => std::env::current_dir().context("could not determine the current folder"),
    }
}

fn make_absolute(mut files: OutputTo, folder: &Path) -> anyhow::Result<OutputTo> {
    for path in files.stdout.iter_mut().chain(&mut files.stderr) {
        let absolute = std::path::absolute(folder.join(&*path))?.into_os_string();
        *path = absolute
            .into_string()
            .ok()
            .context("the paths for --stdout and --stderr must be valid UTF-8")?;
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_scripts_are_ids() {
        let fill = |is_many, path: &str| {
            PatternValues { job: "fit-1", name: Some("fit"), is_many }.fill(path)
        };
        assert_eq!(fill(false, "slurm-%j.%N"), "slurm-fit-1.%N");
        assert_eq!(fill(true, "%x_%A_%a|%j"), "fit_fit-1_{}|fit-1_{}");
    }

    #[test]
    fn signals_are_written_as_for_slurm() {
        let of = |signal: &str, seconds, shell_only| {
            Ok(WarningSignal(WarnBefore { signal: signal.to_owned(), seconds, shell_only }))
        };
        for (text, expected) in [
            ("USR1", of("USR1", 60, false)),
            ("SIGUSR2@90", of("SIGUSR2", 90, false)),
            ("B:10@5", of("10", 5, true)),
        ] {
            assert_eq!(text.parse(), expected, "{text}");
        }
        for wrong in ["", "USR9", "USR1@", "USR1@1m", "X:USR1", "USR1@70000"] {
            assert!(
                wrong.parse::<WarningSignal>().unwrap_err().contains("like USR1@120"),
                "{wrong}"
            );
        }
    }
}
