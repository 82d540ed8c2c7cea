//! The parts that all of Slurm's commands share: option parsing, calls to the cluster, and error
//! messages.

use crate::VERSION;
use anyhow::anyhow;
use lote_client::{Client, Silence, refused, silence};
use lote_jobs::submit::getopt::{self, Does, OptionSpec, ParsedArgument, Takes};
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// A command with its options.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    pub options: &'static [OptionSpec],
    /// The operands that follow the options in the usage line.
    pub operands: &'static str,
}

/// How a command was called.
#[derive(Debug, Clone, Default)]
pub struct Call {
    options: Vec<(&'static str, String)>,
    pub operands: Vec<String>,
}

/// Why a command exits early.
#[derive(Debug)]
pub enum End {
    /// The command only prints this text.
    Printed(String),
    /// The command fails with this message on standard error.
    Failed(String),
}

impl From<anyhow::Error> for End {
    fn from(error: anyhow::Error) -> End {
        End::Failed(said(&error))
    }
}

const SILENT: &str = "Unable to contact slurm controller (connect failure)";

/// Formats an error as Slurm does, because programs match the text.
pub fn said(error: &anyhow::Error) -> String {
    let text = refused::text(error);
    match silence(error) {
        Some(Silence::Late) => format!("Socket timed out on send/recv operation: {text}"),
        Some(Silence::Absent) => format!("{SILENT}: {text}"),
        None => text,
    }
}

impl Command {
    /// Parses the command's arguments. With `stops`, option parsing ends at the first operand.
    pub fn read(&self, words: &[String], stops: bool) -> Result<Call, End> {
        let mut call = Call::default();
        for part in getopt::read(self.options, words, stops) {
            match part {
                ParsedArgument::Option { name, value } => call.options.push((name, value)),
                ParsedArgument::Operand(word) => call.operands.push(word),
                ParsedArgument::Wrong { why, .. } => {
                    let name = self.name;
                    return Err(End::Failed(format!(
                        "{name}: {why}\nTry \"{name} --help\" for more information"
                    )));
                }
            }
        }

        if call.has("version") {
            return Err(End::Printed(format!("slurm {VERSION}\n")));
        }
        if call.has("help") || call.has("usage") {
            return Err(End::Printed(self.help()));
        }

        self.judge(call.options.iter().map(|(name, value)| (*name, value.as_str())))?;
        Ok(call)
    }

    /// Refuses options that would give another result than in Slurm, and tells an interactive user
    /// about ignored options.
    pub fn judge<'a>(&self, options: impl Iterator<Item = (&'a str, &'a str)>) -> Result<(), End> {
        let mut idle = Vec::new();
        for (name, _) in options {
            let Some(known) = self.options.iter().find(|known| known.name == name) else {
                continue;
            };
            match known.does {
                Does::Refused => {
                    return Err(End::Failed(format!(
                        "{}: error: --{name} has no equal here: {}",
                        self.name, known.note
                    )));
                }
                Does::Nothing => idle.push(format!("--{name} ({})", known.note)),
                Does::Warns => {
                    eprintln!("{}: warning: --{name} has no effect: {}", self.name, known.note)
                }
                _ => {}
            }
        }

        if !idle.is_empty() && std::io::stderr().is_terminal() {
            eprintln!("{}: no effect here: {}", self.name, idle.join(", "));
        }
        Ok(())
    }

    /// Whether the command has this option, and the option has an effect.
    pub fn follows(&self, name: &str) -> bool {
        self.options.iter().any(|known| known.name == name && known.does == Does::Works)
    }

    /// Converts a call back into arguments; the inverse of [`Command::read`].
    pub fn words(&self, call: &Call) -> Vec<String> {
        let options = call.options().map(|(name, value)| {
            match self.options.iter().find(|known| known.name == name).map(|known| known.takes) {
                Some(Takes::Value) => format!("--{name}={value}"),
                Some(Takes::Maybe) if !value.is_empty() => format!("--{name}={value}"),
                _ => format!("--{name}"),
            }
        });
        options.chain(["--".to_owned()]).chain(call.operands.iter().cloned()).collect()
    }

    /// Parses the arguments, calls `answer` to query the cluster, and prints the result.
    pub fn run(
        &self,
        words: &[String],
        answer: impl AsyncFnOnce(Call) -> anyhow::Result<String>,
    ) -> ExitCode {
        let failed = |error| End::Failed(format!("{}: error: {}", self.name, said(&error)));
        end(self
            .read(words, false)
            .and_then(|call| talk(async { answer(call).await.map_err(failed) })))
    }

    fn help(&self) -> String {
        let mut text = format!("Usage: {} [OPTIONS] {}\n\n", self.name, self.operands);
        for known in self.options.iter().filter(|known| known.does == Does::Works) {
            text += &format!("  {:30} {}\n", written(known), known.note);
        }
        text + "\nOther options of Slurm have no effect or are refused; docs/reference/slurm.md \
                lists them.\n"
    }
}

/// An option as the help shows it: `-p, --partition=…`.
pub fn written(known: &OptionSpec) -> String {
    let short = known.short.map_or_else(String::new, |short| format!("-{short}, "));
    let value = match known.takes {
        Takes::Nothing => "",
        Takes::Value => "=…",
        Takes::Maybe => "[=…]",
    };
    format!("{short}--{}{value}", known.name)
}

impl Call {
    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(option, _)| *option == name)
    }

    /// Keeps only the options that `is_wanted` accepts.
    #[must_use]
    pub fn only(mut self, is_wanted: impl Fn(&str) -> bool) -> Call {
        self.options.retain(|(name, _)| is_wanted(name));
        self
    }

    /// Adds the options that `variables` stand for, unless they were typed.
    pub fn add_defaults(
        &mut self,
        variables: &[(&str, &'static str)],
        variable: impl Fn(&str) -> Option<String>,
    ) {
        for (name, option) in variables {
            let value = variable(name).filter(|value| value != "0" && !self.has(option));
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
    pub fn all(&self, name: &str) -> Vec<String> {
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
    lote_jobs::submit::batch::client().map_err(|error| anyhow!("{SILENT}: {error:#}"))
}

/// Runs a command's async requests to completion.
pub fn talk<T>(work: impl Future<Output = Result<T, End>>) -> Result<T, End> {
    lote_client::runtime::block_on_one(work).unwrap_or_else(|error| Err(error.into()))
}

/// Prints a command's output or error, and returns its exit code.
pub fn end(result: Result<String, End>) -> ExitCode {
    let text = match result {
        Ok(text) | Err(End::Printed(text)) => text,
        Err(End::Failed(why)) => {
            eprintln!("{why}");
            return ExitCode::FAILURE;
        }
    };

    let mut out = std::io::stdout().lock();
    // A reader that closes the pipe early is not an error.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    ExitCode::SUCCESS
}
