//! Scripts that run once for each value of a list. Values are passed literally, so the shell never
//! interprets them.

mod arithmetic;
mod commands;
mod value_rules;

pub use commands::{SHELLS, find_shell_script, program_name};
pub use value_rules::ValueRules;

use super::braces::find_braced;
use super::parallel_placeholders::{self, Placeholder, unescape};
use super::shell;
use std::borrow::Cow;

/// A line of shell with placeholders.
#[derive(Debug)]
pub struct ShellLine<'a>(Vec<ShellToken<'a>>);

impl<'a> ShellLine<'a> {
    pub fn parse(line: &'a str) -> ShellLine<'a> {
        let mut tokens = tokens(line);
        // `${1}` and `${#}` belong to the shell.
        for index in 1..tokens.len() {
            tokens[index].is_placeholder &= tokens[index - 1].text != "$";
        }
        ShellLine(tokens)
    }

    pub fn has_placeholder(&self) -> bool {
        self.0.iter().any(|token| token.is_placeholder)
    }

    /// The tokens after the first `<<`.
    fn after_document_operator(&self) -> impl Iterator<Item = &ShellToken<'a>> {
        let runs = self.0.chunk_by(|one, next| one.is_operator("<") && next.is_operator("<"));
        runs.skip_while(|run| run.len() != 2).skip(1).flatten()
    }

    /// The placeholders that may be inside a here-document, where no quoting keeps a value as it
    /// is.
    fn placeholders_in_document(&self) -> Vec<&'a str> {
        let body = self.after_document_operator().skip_while(|token| token.text != "\n");
        body.filter(|token| token.is_placeholder).map(|token| token.text).collect()
    }

    /// Whether the shell expands no variables in the here-document, as after `<<'EOF'`.
    fn has_quoted_delimiter(&self) -> bool {
        let first = self.after_document_operator().find(|token| !token.is_operator(" -"));
        first.is_some_and(|token| token.text.starts_with(['\'', '"', '\\']))
    }

    /// Whether the line has a pipe outside of brackets, which hides the failure of the command
    /// before it.
    pub fn has_pipe(&self) -> bool {
        let is_bar = |token: &ShellToken<'_>| token.is_operator("|") && token.depth == 0;
        let mut runs = self.0.chunk_by(|one, next| one.is_operator("|>") && is_bar(next));
        runs.any(|run| matches!(run, [only] if is_bar(only)))
    }

    /// Fills in the values of the task `number`, so that the shell takes each as text.
    ///
    /// Inside quotes and substitutions a value comes from a variable, because their rules for
    /// escapes differ and nest.
    pub fn fill(&self, values: &[String], number: usize) -> String {
        let mut assignments = Vec::new();
        let mut line = String::new();
        for token in &self.0 {
            if !token.is_placeholder {
                line += &token.unescaped();
                continue;
            }

            let mut words = Vec::new();
            for value in parallel_placeholders::fill(token.text, values, number) {
                let quoted = shell::quote_for_shell(std::slice::from_ref(&value));
                if quoted == value || (token.quoting == Quoting::Words && token.depth == 0) {
                    words.push(quoted);
                } else {
                    assignments.push(format!("value_{}={quoted}; ", assignments.len() + 1));
                    words.push(token.quoting.variable(assignments.len()));
                }
            }
            line += &words.join(" ");
        }

        assignments.concat() + &line
    }

    /// The files that `>` replaces, with their placeholders. Leaves out names that the shell
    /// computes.
    pub fn replaced_files(&self) -> Vec<String> {
        let mut files = Vec::new();
        for (index, _) in self
            .0
            .iter()
            .enumerate()
            .filter(|(_, token)| token.is_operator(">") && token.depth == 0)
        {
            let appends = self.0[..index].last().is_some_and(|before| before.is_operator(">"));
            // `>|` replaces the file even if the shell's `noclobber` is set.
            let word: String = self.0[index + 1..]
                .iter()
                .skip_while(|token| token.is_operator("| "))
                .take_while(|token| !token.is_operator(" \t\n;&|<>()"))
                .map(|token| token.text)
                .collect();
            if !appends && !word.contains(['$', '`']) {
                files.extend(shell::split(&word).unwrap_or_default());
            }
        }
        files
    }
}

/// Builds a shell command that runs `script` and passes its placeholders (`{}`, `{.}` and so on) as
/// arguments. If values were inserted into the script, the shell would split them at spaces, and
/// execute any text after a `;`.
///
/// Returns `None` to leave the command unchanged: if it has no placeholder, or if all values are
/// plain words. The values have to satisfy [`ValueRules::for_line`].
pub fn with_arguments(script: &str, values: &[String]) -> Option<Vec<String>> {
    if values.iter().all(|value| shell::is_plain(value)) {
        return None;
    }

    let mut placeholders = Vec::new();
    let mut rewritten = String::new();
    for token in ShellLine::parse(script).0 {
        if token.is_placeholder {
            placeholders.push(token.text.to_owned());
            rewritten += &token.quoting.variable(placeholders.len());
        } else {
            rewritten += token.text;
        }
    }

    // Copy the arguments into variables, because inside a shell function `$1` is the function's own
    // argument.
    let variables = (1..=placeholders.len()).map(argument_assignment);
    let script = variables.chain([rewritten]).collect::<String>();
    let words = ["/bin/sh", "-c", &script, "sh"].map(str::to_owned);
    (!placeholders.is_empty()).then(|| words.into_iter().chain(placeholders).collect())
}

fn argument_assignment(number: usize) -> String {
    format!("value_{number}=$1; shift; ")
}

/// Reverses [`with_arguments`] for display: returns the command line with the script as it was
/// typed. `None` for any other command line.
pub fn without_arguments(command_line: &str) -> Option<String> {
    let words = shell::split(command_line)?;
    let [program, option, script, _, placeholders @ ..] = &words[..] else { return None };
    if placeholders.is_empty() {
        return None;
    }

    let variables: String = (1..=placeholders.len()).map(argument_assignment).collect();
    let mut script = script.strip_prefix(&variables)?.to_owned();
    for (index, placeholder) in placeholders.iter().enumerate() {
        // Each of these forms contains the next one.
        for quoting in [Quoting::SingleQuotes, Quoting::Words, Quoting::DoubleQuotes] {
            script = script.replace(&quoting.variable(index + 1), placeholder);
        }
    }
    Some(shell::join(&[program.clone(), option.clone(), script]))
}

/// A placeholder, which may be escaped, a character, or a backslash with the character that it
/// escapes.
#[derive(Debug)]
struct ShellToken<'a> {
    text: &'a str,
    is_placeholder: bool,
    quoting: Quoting,
    /// The number of brackets and backticks around the token.
    depth: usize,
}

impl ShellToken<'_> {
    /// Whether this is one of `characters`, without quotes.
    fn is_operator(&self, characters: &str) -> bool {
        self.quoting == Quoting::Words && characters.contains(self.text)
    }

    /// What a token that is no placeholder becomes in a task's line.
    fn unescaped(&self) -> Cow<'_, str> {
        let text = find_braced(self.text).next().and_then(|braced| unescape(&braced));
        text.map_or(self.text.into(), Cow::Owned)
    }
}

fn tokens(script: &str) -> Vec<ShellToken<'_>> {
    let mut tokens = Vec::new();
    let mut quoting = Quoting::Words;
    let mut outside_brackets = Vec::new();
    let mut outside_backticks = None;
    let mut rest = script;
    let mut placeholders = find_braced(script)
        .filter(|braced| Placeholder::parse(braced.inside).is_some() || unescape(braced).is_some())
        .peekable();

    while let Some(character) = rest.chars().next() {
        let before = &script[..script.len() - rest.len()];
        let next = &rest[character.len_utf8()..];
        let escapes = character == '\\' && quoting.has_escapes();
        let precedes_braces =
            placeholders.peek().filter(|braced| braced.before.len() == before.len() + 1);
        // Drop a backslash before a placeholder, so that it does not escape the quote that replaces
        // the placeholder.
        if escapes && precedes_braces.is_some_and(|braced| !braced.is_escaped()) {
            rest = next;
            continue;
        }

        let escaped = next.chars().next().filter(|_| escapes && precedes_braces.is_none());
        let character_bytes = character.len_utf8() + escaped.map_or(0, char::len_utf8);
        let braced = placeholders.next_if(|braced| braced.before.len() == before.len());
        let (text, tail) =
            rest.split_at(braced.map_or(character_bytes, |braced| braced.text.len()));
        tokens.push(ShellToken {
            text,
            is_placeholder: braced.is_some_and(|braced| !braced.is_escaped()),
            quoting,
            depth: outside_brackets.len() + usize::from(outside_backticks.is_some()),
        });

        quoting = match (quoting, character) {
            // Start a new quoting context: `$(…)` has its own quotes, even inside double quotes.
            (Quoting::Words | Quoting::DoubleQuotes, '(')
                if quoting == Quoting::Words || before.ends_with('$') =>
            {
                outside_brackets.push(quoting);
                Quoting::Words
            }
            (Quoting::Words, ')') => outside_brackets.pop().unwrap_or(quoting),
            (Quoting::Words | Quoting::DoubleQuotes, '`') => {
                outside_backticks.take().unwrap_or_else(|| {
                    outside_backticks = Some(quoting);
                    Quoting::Words
                })
            }
            _ => quoting.after(before, character),
        };
        rest = tail;
    }
    tokens
}

/// The quoting context of a character in a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quoting {
    Words,
    SingleQuotes,
    DoubleQuotes,
    Comment,
}

impl Quoting {
    fn has_escapes(self) -> bool {
        matches!(self, Quoting::Words | Quoting::DoubleQuotes)
    }

    /// The quoting context after `character`, which follows the text `before`.
    fn after(self, before: &str, character: char) -> Quoting {
        match (self, character) {
            (Quoting::Words, '\'') => Quoting::SingleQuotes,
            (Quoting::Words, '"') => Quoting::DoubleQuotes,
            (Quoting::Words, '#') if before.chars().next_back().is_none_or(char::is_whitespace) => {
                Quoting::Comment
            }
            (Quoting::SingleQuotes, '\'')
            | (Quoting::DoubleQuotes, '"')
            | (Quoting::Comment, '\n') => Quoting::Words,
            _ => self,
        }
    }

    /// Returns a reference to the variable for value `number`, quoted for this context so that the
    /// shell does not split the value.
    fn variable(self, number: usize) -> String {
        match self {
            Quoting::Words | Quoting::Comment => format!("\"${{value_{number}}}\""),
            Quoting::SingleQuotes => format!("'\"${{value_{number}}}\"'"),
            Quoting::DoubleQuotes => format!("${{value_{number}}}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parallel_placeholders::SweepList;

    const VALUE: &str = "in/it's  $0; echo \"*\".csv";

    /// Runs the script with [`VALUE`] in a real shell, and returns its output.
    fn written(script: &str) -> String {
        let values = vec![VALUE.to_owned()];
        let command = with_arguments(script, &values).unwrap();
        let list = SweepList { command, entries: vec![values], appends_values: true };
        let words = list.entries().next().unwrap().command;
        let output = std::process::Command::new(&words[0]).args(&words[1..]).output().unwrap();

        let line = ShellLine::parse(script).fill(&list.entries[0], 1);
        assert_eq!(
            std::process::Command::new("sh").args(["-c", &line]).output().unwrap(),
            output,
            "{line}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn a_script_is_shown_as_it_was_typed() {
        let script = "convert {} -label 'of {/}' \"out/{.}.png\" > log";
        let typed = ["/bin/sh", "-c", script].map(str::to_owned);
        let rewritten = with_arguments(script, &[VALUE.to_owned()]).unwrap();

        assert_eq!(without_arguments(&shell::join(&rewritten)), Some(shell::join(&typed)));
        assert_eq!(without_arguments("/bin/sh -c 'echo $1' sh {}"), None);
    }

    #[test]
    fn a_value_stays_one_word_wherever_its_mark_stands() {
        for script in [
            "printf %s. {}",
            "printf %s. \"{}\"",
            "printf %s '{}.'",
            "printf %s. \"$(printf %s {})\"",
            "printf %s. \"$(printf %s \"{}\")\"",
            "printf %s. \"`printf %s \"{}\"`\"",
            "printf %s. \\{}",
            "# don't\nprintf %s. {}",
            ": \\\" '\\' \"it's (\"; printf %s. {}",
            "show() { printf %s. {}; }; show other",
            "printf %s {.} .csv.",
            "cat <<END >/dev/null; printf %s. {}\nEND",
        ] {
            assert_eq!(written(script), format!("{VALUE}."), "{script}");
        }
        assert_eq!(written("printf %s, {//} {#}"), "in,1,");
        assert_eq!(written("printf %s, '{{3}}' {{{//}}}"), "{3},{in},");
    }

    #[test]
    fn redirections_and_documents_are_found() {
        let line = ShellLine::parse("grep '>' {} >'a b' 2>&1 >>log; x 2> {/.}.err >$OUT >| c");
        assert_eq!(line.replaced_files(), ["a b", "{/.}.err", "c"]);

        for (line, expected) in
            [("cat <<E\n{}\nE", true), ("cat <<E >{}\nE", false), ("cat <<<a\nx {}", false)]
        {
            let found = ShellLine::parse(line).placeholders_in_document();
            assert_eq!(found == ["{}"], expected, "{line}");
        }
    }

    #[test]
    fn a_pipe_is_a_single_bar_without_quotes() {
        for line in ["a | b", "a 2>&1|b", "a |& b", "a || b | c"] {
            assert!(ShellLine::parse(line).has_pipe(), "{line}");
        }
        for line in ["a || b", "a '|' \"|\" \\|", "a >| b", "a $(b | c)", "a # b | c"] {
            assert!(!ShellLine::parse(line).has_pipe(), "{line}");
        }
    }

    #[test]
    fn a_command_stays_as_typed_if_nothing_can_go_wrong() {
        assert_eq!(with_arguments("wc {} > out", &["in/a-1.csv".to_owned()]), None);
        assert_eq!(with_arguments("wc * > out", &[VALUE.to_owned()]), None);
    }
}
