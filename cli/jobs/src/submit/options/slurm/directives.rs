//! Finds the `#SBATCH` lines of a script, and splits them into options.

use super::OPTIONS;
use crate::submit::options::getopt;
use crate::submit::options::getopt::ParsedArgument;
use anyhow::anyhow;
use std::fmt;
use std::str::FromStr;

const SBATCH_PREFIX: &str = "#SBATCH";
/// Scripts for other schedulers start their directives with these prefixes.
const FOREIGN_PREFIXES: &[&str] = &["#PBS", "#BSUB", "#$", "#COBALT", "#OAR", "#FLUX:"];

/// An option of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directive {
    /// The line number, from 1; 0 for an option from the command line or a variable.
    pub line: usize,
    /// The long name without dashes, or the original text if it is not a known option.
    pub option: String,
    /// The option's value; empty if it has none.
    pub value: String,
}

/// A job's options, in ascending order of precedence.
#[derive(Debug, Clone)]
pub struct Directives(pub Vec<Directive>);

impl Directives {
    /// The occurrence of an option that counts.
    pub fn last(&self, option: &str) -> Option<&Directive> {
        self.last_of(&[option])
    }

    /// The last occurrence of any of these options.
    pub fn last_of(&self, options: &[&str]) -> Option<&Directive> {
        self.0.iter().rfind(|directive| options.contains(&directive.option.as_str()))
    }

    pub fn has(&self, option: &str) -> bool {
        self.last(option).is_some()
    }

    pub fn value(&self, option: &str) -> Option<&str> {
        self.last(option).map(|directive| directive.value.as_str())
    }

    /// The value of an option, unless it is empty, as job templates often leave it.
    pub fn text(&self, option: &str) -> Option<String> {
        self.value(option).filter(|value| !value.is_empty()).map(str::to_owned)
    }

    /// The value of an option, split at its commas.
    pub fn list(&self, option: &str) -> impl Iterator<Item = &str> {
        self.value(option).unwrap_or_default().split(',').filter(|item| !item.is_empty())
    }

    pub fn parsed<T: FromStr<Err: fmt::Display>>(&self, option: &str) -> anyhow::Result<Option<T>> {
        self.last(option).map(|directive| directive.parse(&directive.value)).transpose()
    }

    /// Removes an option, and returns its last occurrence.
    pub fn take(&mut self, option: &str) -> Option<Directive> {
        self.0.extract_if(.., |directive| directive.option == option).last()
    }
}

impl Directive {
    /// Names the directive and its line, for an error message.
    pub fn location(&self) -> String {
        match self.line {
            0 => format!("`{self}`"),
            line => format!("`#SBATCH {self}` on line {line} of the script"),
        }
    }

    /// Parses the value, or a part of it. The error names the directive.
    pub fn parse<T: FromStr<Err: fmt::Display>>(&self, text: &str) -> anyhow::Result<T> {
        text.parse().map_err(|error| anyhow!("{}: {error}", self.location()))
    }
}

impl fmt::Display for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let equals = if self.value.is_empty() { "" } else { "=" };
        write!(f, "--{}{equals}{}", self.option, self.value)
    }
}

/// The script's directives, up to its first command.
pub fn parse_directives(script: &str) -> Vec<Directive> {
    let mut directives = Vec::new();
    for (line, text) in header_lines(script) {
        let is_options = |text: &&str| text.starts_with(|c: char| c.is_whitespace() || c == '-');
        if let Some(text) = text.strip_prefix(SBATCH_PREFIX).filter(is_options) {
            let text = strip_comment(text);
            // If a quote is not closed, split the line at whitespace instead.
            let words = shell_words::split(text)
                .unwrap_or_else(|_| text.split_whitespace().map(str::to_owned).collect());
            directives.extend(parse_options(&words).map(|(option, value)| Directive {
                line,
                option,
                value,
            }));
        }
    }
    directives
}

/// Strips a comment. Unlike in a shell, `#` also starts a comment in the middle of a word.
fn strip_comment(text: &str) -> &str {
    let mut quote = None;
    let mut is_escaped = false;
    for (position, letter) in text.char_indices() {
        match (letter, quote) {
            _ if is_escaped => is_escaped = false,
            ('\\', None | Some('"')) => is_escaped = true,
            ('#', None) => return &text[..position],
            ('"' | '\'', None) => quote = Some(letter),
            (letter, Some(open)) if letter == open => quote = None,
            _ => {}
        }
    }
    text
}

/// The script's first directive for a scheduler other than Slurm.
pub fn find_foreign_directive(script: &str) -> Option<(usize, &str)> {
    let is_foreign = |text: &str| {
        let mut remainders = FOREIGN_PREFIXES.iter().filter_map(|prefix| text.strip_prefix(prefix));
        remainders
            .any(|rest| rest.trim_start().starts_with('-') && rest.starts_with([' ', '\t', '-']))
    };
    header_lines(script).find(|(_, text)| is_foreign(text))
}

/// Finds the line with which a script for PBS, Grid Engine or LSF asks for an array.
pub fn find_foreign_array(script: &str) -> Option<(usize, &str)> {
    header_lines(script).find(|(_, text)| {
        let words: Vec<&str> = text.split_whitespace().collect();
        words.windows(2).any(|pair| match (words[0], pair[0]) {
            ("#PBS", "-J" | "-t") | ("#$", "-t") => true,
            ("#BSUB", "-J") => pair[1].contains('['),
            _ => false,
        })
    })
}

/// The lines before the first command.
fn header_lines(script: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(script.lines());
    lines.take_while(|(_, line)| line.trim().is_empty() || line.trim_start().starts_with('#'))
}

/// Parses words into options. Unknown options are returned as written.
fn parse_options(words: &[String]) -> impl Iterator<Item = (String, String)> {
    getopt::parse(OPTIONS, words, false).into_iter().map(|argument| match argument {
        ParsedArgument::Option { name, value } => (name.to_owned(), value),
        ParsedArgument::Operand(word) => (word, String::new()),
        ParsedArgument::Wrong { word, .. } => {
            let long = word.strip_prefix("--").unwrap_or(&word);
            let (name, value) = long.split_once('=').unwrap_or((long, ""));
            (name.to_owned(), value.to_owned())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::parse::duration::slurm_seconds;

    #[test]
    fn lines_are_read_as_by_sbatch() {
        for (line, expected) in [
            ("--job-name=fit", "job-name=fit"),
            ("--job-name fit --time 10", "job-name=fit time=10"),
            ("-J 'a b' -c4 -N1", "job-name=a b cpus-per-task=4 nodes=1"),
            ("--array=1-9%3   # nine", "array=1-9%3"),
            ("--exclusive --mem=4G", "exclusive= mem=4G"),
            ("-H -p long", "hold= partition=long"),
            ("--job=x --tasks-per-node=2", "job-name=x ntasks-per-node=2"),
            ("--gpus=1 --gpus-per-t 2", "gpus=1 gpus-per-task=2"),
            ("hetjob", "hetjob="),
            ("--comment=it's", "comment=it's"),
        ] {
            let found = parse_directives(&format!(
                "#!/bin/bash\n\n#SBATCH {line}\necho\n#SBATCH --late=1\n"
            ));
            let found: Vec<String> = found
                .iter()
                .map(|Directive { line, option, value }| {
                    assert_eq!(*line, 3);
                    format!("{option}={value}")
                })
                .collect();
            assert_eq!(found.join(" "), expected, "{line}");
        }
        assert!(
            parse_directives("#!/bin/sh\n##SBATCH --x=1\n#SBATCHES --x=1\n# SBATCH --x=1\n")
                .is_empty()
        );
    }

    #[test]
    fn lines_for_other_systems_are_known() {
        for (line, is_known) in [
            ("#PBS -l walltime=1:00", true),
            ("#BSUB -J x", true),
            ("#$ -N x", true),
            ("#$-cwd", true),
            ("#$HOME is needed", false),
            ("# PBS", false),
            ("#SBATCH --array=1", false),
        ] {
            assert_eq!(
                find_foreign_directive(&format!("#!/bin/sh\n{line}\n")).is_some(),
                is_known,
                "{line}"
            );
        }
    }

    #[test]
    fn times_are_those_of_slurm() {
        for (text, expected) in [
            ("10", Some(600)),
            ("1:30", Some(90)),
            ("01:30:00", Some(5_400)),
            ("2-12", Some(216_000)),
            ("1-0:30", Some(88_200)),
            ("1-00:00:10", Some(86_410)),
            ("0", Some(0)),
            ("unlimited", Some(0)),
            ("10m", None),
            ("1:2:3:4", None),
            ("", None),
        ] {
            assert_eq!(slurm_seconds(text), expected, "{text}");
        }
    }
}
