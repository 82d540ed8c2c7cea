//! The parts that all of Slurm's commands share: option parsing, calls to the cluster, and error
//! messages.

use crate::VERSION;
use anyhow::anyhow;
use lote_client::local_cluster::hidden_queue;
use lote_client::reporting::api_error;
use lote_client::{Client, UnansweredKind, unanswered_kind};
use lote_jobs::submit::options::getopt;
use lote_jobs::submit::options::getopt::{OptionSpec, OptionSupport, ParsedArgument, ValueKind};
use lote_terminal::{Output, errln};
use std::process::ExitCode;

/// A command with its options.
#[derive(Debug)]
pub struct SlurmCommand {
    pub name: &'static str,
    pub options: &'static [OptionSpec],
    /// The operands that follow the options in the usage line.
    pub operands: &'static str,
}

/// How a command was called.
#[derive(Debug, Clone, Default)]
pub struct SlurmInvocation {
    options: Vec<(&'static str, String)>,
    pub operands: Vec<String>,
}

/// Why a command exits early.
#[derive(Debug)]
pub enum EarlyExit {
    /// The command only prints this text.
    Printed(String),
    /// The command fails with this message on standard error.
    Failed(String),
    /// The job cannot be submitted for this reason. `sbatch`, `salloc` and `srun` share these
    /// failures, and each prints them after its own name.
    NotSubmitted(String),
}

impl EarlyExit {
    /// Puts the name of the command before each line of the reason why a job was not submitted.
    pub fn attribute_to(self, command: &str) -> EarlyExit {
        let EarlyExit::NotSubmitted(reason) = self else { return self };
        let lines: Vec<String> =
            reason.lines().map(|line| format!("{command}: error: {line}")).collect();
        EarlyExit::Failed(lines.join("\n"))
    }
}

impl From<anyhow::Error> for EarlyExit {
    fn from(error: anyhow::Error) -> EarlyExit {
        EarlyExit::Failed(format_error(&error))
    }
}

const CONNECT_FAILURE: &str = "Unable to contact slurm controller (connect failure)";

/// Formats an error as Slurm does, because programs match the text.
pub fn format_error(error: &anyhow::Error) -> String {
    let text = api_error::format_error(error);
    match unanswered_kind(error) {
        Some(UnansweredKind::Late) => format!("Socket timed out on send/recv operation: {text}"),
        Some(UnansweredKind::Absent) => format!("{CONNECT_FAILURE}: {text}"),
        None => text,
    }
}

impl SlurmCommand {
    /// Parses the command's arguments. With `stops_at_operand`, option parsing ends at the first
    /// operand.
    pub fn parse(
        &self,
        arguments: &[String],
        stops_at_operand: bool,
    ) -> Result<SlurmInvocation, EarlyExit> {
        let mut invocation = SlurmInvocation::default();
        for parsed in getopt::parse(self.options, arguments, stops_at_operand) {
            match parsed {
                ParsedArgument::Option { name, value } => invocation.options.push((name, value)),
                ParsedArgument::Operand(word) => invocation.operands.push(word),
                ParsedArgument::Wrong { why: reason, .. } => {
                    let name = self.name;
                    return Err(EarlyExit::Failed(format!(
                        "{name}: {reason}\nTry \"{name} --help\" for more information"
                    )));
                }
            }
        }

        if invocation.has("version") {
            return Err(EarlyExit::Printed(format!("slurm {VERSION}\n")));
        }
        if invocation.has("help") || invocation.has("usage") {
            return Err(EarlyExit::Printed(self.render_help()));
        }

        self.check_options(invocation.options.iter().map(|(name, value)| (*name, value.as_str())))?;
        Ok(invocation)
    }

    /// Refuses options that would give another result than in Slurm, and tells an interactive user
    /// about ignored options.
    pub fn check_options<'a>(
        &self,
        options: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), EarlyExit> {
        let mut ignored = Vec::new();
        for (name, _) in options {
            let Some(spec) = self.options.iter().find(|spec| spec.name == name) else {
                continue;
            };
            match spec.does {
                OptionSupport::Refused => {
                    return Err(EarlyExit::Failed(format!(
                        "{}: error: --{name} is not supported: {}",
                        self.name, spec.note
                    )));
                }
                OptionSupport::Nothing => ignored.push(format!("--{name} ({})", spec.note)),
                OptionSupport::Warns => {
                    errln!("{}: warning: --{name} has no effect: {}", self.name, spec.note)
                }
                _ => {}
            }
        }

        if !ignored.is_empty() && Output::Stderr.is_terminal() {
            errln!("{}: these options have no effect in Lote: {}", self.name, ignored.join(", "));
        }
        Ok(())
    }

    /// Whether the command has this option, and the option has an effect.
    pub fn honours(&self, name: &str) -> bool {
        self.options.iter().any(|spec| spec.name == name && spec.does == OptionSupport::Works)
    }

    /// Converts an invocation back into arguments; the inverse of [`SlurmCommand::parse`].
    pub fn to_arguments(&self, invocation: &SlurmInvocation) -> Vec<String> {
        let options = invocation.options().map(|(name, value)| {
            match self.options.iter().find(|spec| spec.name == name).map(|spec| spec.takes) {
                Some(ValueKind::Value) => format!("--{name}={value}"),
                Some(ValueKind::Maybe) if !value.is_empty() => format!("--{name}={value}"),
                _ => format!("--{name}"),
            }
        });
        options.chain(["--".to_owned()]).chain(invocation.operands.iter().cloned()).collect()
    }

    /// Parses the arguments, calls `handler` to query the cluster, and prints the result.
    pub fn run(
        &self,
        arguments: &[String],
        handler: impl AsyncFnOnce(SlurmInvocation) -> anyhow::Result<String>,
    ) -> ExitCode {
        let failed =
            |error| EarlyExit::Failed(format!("{}: error: {}", self.name, format_error(&error)));
        finish(
            self.parse(arguments, false).and_then(|invocation| {
                block_on(async { handler(invocation).await.map_err(failed) })
            }),
        )
    }

    fn render_help(&self) -> String {
        let mut text = format!("Usage: {} [OPTIONS] {}\n\n", self.name, self.operands);
        for spec in self.options.iter().filter(|spec| spec.does == OptionSupport::Works) {
            text += &format!("  {:30} {}\n", option_syntax(spec), spec.note);
        }
        text + "\nSlurm's other options are ignored or refused; see docs/reference/slurm.md for a \
                list.\n"
    }
}

/// An option as the help shows it: `-p, --partition=…`.
pub fn option_syntax(spec: &OptionSpec) -> String {
    let short = spec.short.map_or_else(String::new, |short| format!("-{short}, "));
    let value = match spec.takes {
        ValueKind::Nothing => "",
        ValueKind::Value => "=…",
        ValueKind::Maybe => "[=…]",
    };
    format!("{short}--{}{value}", spec.name)
}

impl SlurmInvocation {
    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(option, _)| *option == name)
    }

    /// Keeps only the options that `is_wanted` accepts.
    #[must_use]
    pub fn retain_options(mut self, is_wanted: impl Fn(&str) -> bool) -> SlurmInvocation {
        self.options.retain(|(name, _)| is_wanted(name));
        self
    }

    /// Adds the options that `variables` stand for, unless they were typed.
    pub fn add_defaults(
        &mut self,
        variables: &[(&str, &'static str)],
        read_variable: impl Fn(&str) -> Option<String>,
    ) {
        for (name, option) in variables {
            let value = read_variable(name).filter(|value| value != "0" && !self.has(option));
            self.options.extend(value.map(|value| (*option, value)));
        }
    }

    /// The value of the option's last occurrence.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.options
            .iter()
            .rev()
            .find(|(option, _)| *option == name)
            .map(|(_, value)| value.as_str())
    }

    /// All values of a repeatable option, split at commas.
    pub fn get_all(&self, name: &str) -> Vec<String> {
        let values = self.options.iter().filter(|(option, _)| *option == name);
        let values = values.flat_map(|(_, value)| value.split(','));
        values.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty()).collect()
    }

    pub fn options(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.options.iter().map(|(name, value)| (*name, value.as_str()))
    }
}

/// A client for the default cluster, for commands that have no `--data-dir`.
pub fn client() -> anyhow::Result<Client> {
    // Programs match the errors of Slurm's commands, so only a terminal gets this note.
    if Output::Stderr.is_terminal() {
        hidden_queue::enable_note();
        hidden_queue::point_out();
    }

    lote_jobs::submit::options::slurm_settings::default_client()
        .map_err(|error| anyhow!("{CONNECT_FAILURE}: {error:#}"))
}

/// Runs a command's async requests to completion.
pub fn block_on<T>(future: impl Future<Output = Result<T, EarlyExit>>) -> Result<T, EarlyExit> {
    lote_client::async_runtime::block_on_current_thread(future)
        .unwrap_or_else(|error| Err(error.into()))
}

/// Prints a command's output or error, and returns its exit code.
pub fn finish(result: Result<String, EarlyExit>) -> ExitCode {
    let text = match result {
        Ok(text) | Err(EarlyExit::Printed(text)) => text,
        Err(EarlyExit::Failed(reason) | EarlyExit::NotSubmitted(reason)) => {
            Output::Stderr.print_message("", &reason);
            return ExitCode::FAILURE;
        }
    };

    Output::Stdout.print(&text);
    ExitCode::SUCCESS
}
