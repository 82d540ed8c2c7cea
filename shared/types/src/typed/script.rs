//! Scripts that run once for each value of a list. Values are passed literally, so the shell never
//! interprets them.

use super::{lists, shell};

/// A line of shell with placeholders.
#[derive(Debug)]
pub struct ShellLine<'a>(Vec<Token<'a>>);

impl<'a> ShellLine<'a> {
    pub fn parse(line: &'a str) -> ShellLine<'a> {
        let mut tokens = tokens(line);
        // `${1}` and `${#}` belong to the shell.
        for at in 1..tokens.len() {
            tokens[at].is_placeholder &= tokens[at - 1].text != "$";
        }
        ShellLine(tokens)
    }

    pub fn has_placeholder(&self) -> bool {
        self.0.iter().any(|token| token.is_placeholder)
    }

    /// Whether a placeholder may be inside a here-document, where no quoting keeps a value as it
    /// is.
    pub fn has_placeholder_in_document(&self) -> bool {
        let runs = self.0.chunk_by(|one, next| one.is_operator("<") && next.is_operator("<"));
        let after_operator = runs.skip_while(|run| run.len() != 2).flatten();
        after_operator.skip_while(|token| token.text != "\n").any(|token| token.is_placeholder)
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
                line += token.text;
                continue;
            }

            let mut words = Vec::new();
            for value in lists::fill(token.text, values, number) {
                let quoted = shell::pasted(std::slice::from_ref(&value));
                if quoted == value || (token.place == Place::Words && !token.is_nested) {
                    words.push(quoted);
                } else {
                    assignments.push(format!("value_{}={quoted}; ", assignments.len() + 1));
                    words.push(token.place.variable(assignments.len()));
                }
            }
            line += &words.join(" ");
        }

        assignments.concat() + &line
    }

    /// Finds a value that the shell would split or interpret, if it were filled in without quotes.
    pub fn unsafe_value(&self, values: &[String]) -> Option<String> {
        self.0.iter().filter(|token| token.is_placeholder).find_map(|token| {
            let is_special = |letter: char| token.place.special_letters().contains(letter);
            lists::fill(token.text, values, 1).into_iter().find(|value| value.contains(is_special))
        })
    }

    /// The files that `>` replaces, with their placeholders. Leaves out names that the shell
    /// computes.
    pub fn replaced_files(&self) -> Vec<String> {
        let mut files = Vec::new();
        for (at, _) in self
            .0
            .iter()
            .enumerate()
            .filter(|(_, token)| token.is_operator(">") && !token.is_nested)
        {
            let appends = self.0[..at].last().is_some_and(|before| before.is_operator(">"));
            let rest = self.0[at + 1..].iter().skip_while(|token| token.is_operator(" "));
            let word: String = rest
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
/// Returns `None` to leave the command unchanged: if it has no placeholder, if all values are plain
/// words, or if it has a here-document, in which the shell might not expand variables.
pub fn with_arguments(script: &str, values: &[String]) -> Option<Vec<String>> {
    if values.iter().all(|value| shell::is_plain(value)) || script.contains("<<") {
        return None;
    }

    let mut marks = Vec::new();
    let mut changed = String::new();
    for token in tokens(script) {
        if token.is_placeholder {
            marks.push(token.text.to_owned());
            changed += &token.place.variable(marks.len());
        } else {
            changed += token.text;
        }
    }

    // Copy the arguments into variables, because inside a shell function `$1` is the function's own
    // argument.
    let variables = (1..=marks.len()).map(|number| format!("value_{number}=$1; shift; "));
    let script = variables.chain([changed]).collect::<String>();
    let words = ["/bin/sh", "-c", &script, "sh"].map(str::to_owned);
    (!marks.is_empty()).then(|| words.into_iter().chain(marks).collect())
}

/// Whether a script contains a placeholder such as `{}`.
pub fn has_mark(script: &str) -> bool {
    script.match_indices('{').any(|(at, _)| lists::mark(&script[at..]).is_some())
}

/// A placeholder, a character, or a backslash with the character that it escapes.
#[derive(Debug)]
struct Token<'a> {
    text: &'a str,
    is_placeholder: bool,
    place: Place,
    /// Whether the token is inside brackets or backticks.
    is_nested: bool,
}

impl Token<'_> {
    /// Whether this is one of `letters`, without quotes.
    fn is_operator(&self, letters: &str) -> bool {
        self.place == Place::Words && letters.contains(self.text)
    }
}

fn tokens(script: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut place = Place::Words;
    let mut around_brackets = Vec::new();
    let mut around_backticks = None;
    let mut rest = script;

    while let Some(letter) = rest.chars().next() {
        let next = &rest[letter.len_utf8()..];
        let escapes = letter == '\\' && place.has_escapes();
        // Drop a backslash before a placeholder, so that it does not escape the quote that replaces
        // the placeholder.
        if escapes && lists::mark(next).is_some() {
            rest = next;
            continue;
        }

        let mark = lists::mark(rest);
        let escaped_bytes = if escapes { next.chars().next().map_or(0, char::len_utf8) } else { 0 };
        let (text, behind) =
            rest.split_at(mark.map_or(letter.len_utf8() + escaped_bytes, str::len));
        let is_nested = !around_brackets.is_empty() || around_backticks.is_some();
        tokens.push(Token { text, is_placeholder: mark.is_some(), place, is_nested });

        let before = &script[..script.len() - rest.len()];
        place = match (place, letter) {
            // Start a new quoting context: `$(…)` has its own quotes, even inside double quotes.
            (Place::Words | Place::DoubleQuotes, '(')
                if place == Place::Words || before.ends_with('$') =>
            {
                around_brackets.push(place);
                Place::Words
            }
            (Place::Words, ')') => around_brackets.pop().unwrap_or(place),
            (Place::Words | Place::DoubleQuotes, '`') => {
                around_backticks.take().unwrap_or_else(|| {
                    around_backticks = Some(place);
                    Place::Words
                })
            }
            _ => place.after(before, letter),
        };
        rest = behind;
    }
    tokens
}

/// The quoting context of a character in a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Words,
    SingleQuotes,
    DoubleQuotes,
    Comment,
}

impl Place {
    fn has_escapes(self) -> bool {
        matches!(self, Place::Words | Place::DoubleQuotes)
    }

    fn special_letters(self) -> &'static str {
        match self {
            Place::Words => " \t\n'\"\\$`;&|<>()*?[#",
            Place::SingleQuotes => "'",
            Place::DoubleQuotes => "\"\\$`",
            Place::Comment => "\n",
        }
    }

    /// The quoting context after `letter`, which follows the text `before`.
    fn after(self, before: &str, letter: char) -> Place {
        match (self, letter) {
            (Place::Words, '\'') => Place::SingleQuotes,
            (Place::Words, '"') => Place::DoubleQuotes,
            (Place::Words, '#') if before.chars().next_back().is_none_or(char::is_whitespace) => {
                Place::Comment
            }
            (Place::SingleQuotes, '\'') | (Place::DoubleQuotes, '"') | (Place::Comment, '\n') => {
                Place::Words
            }
            _ => self,
        }
    }

    /// Returns a reference to the variable for value `number`, quoted for this context so that the
    /// shell does not split the value.
    fn variable(self, number: usize) -> String {
        match self {
            Place::Words | Place::Comment => format!("\"${{value_{number}}}\""),
            Place::SingleQuotes => format!("'\"${{value_{number}}}\"'"),
            Place::DoubleQuotes => format!("${{value_{number}}}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::typed::lists::List;

    const VALUE: &str = "in/it's  $0; echo \"*\".csv";

    /// Runs the script with [`VALUE`] in a real shell, and returns its output.
    fn written(script: &str) -> String {
        let values = vec![VALUE.to_owned()];
        let command = with_arguments(script, &values).unwrap();
        let list = List { command, entries: vec![values], is_plain: false };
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
        ] {
            assert_eq!(written(script), format!("{VALUE}."), "{script}");
        }
        assert_eq!(written("printf %s, {//} {#}"), "in,1,");
    }

    #[test]
    fn redirections_and_documents_are_found() {
        let line = ShellLine::parse("grep '>' {} >'a b' 2>&1 >>log; x 2> {/.}.err >$OUT");
        assert_eq!(line.replaced_files(), ["a b", "{/.}.err"]);

        for (line, expected) in
            [("cat <<E\n{}\nE", true), ("cat <<E >{}\nE", false), ("cat <<<a\nx {}", false)]
        {
            assert_eq!(ShellLine::parse(line).has_placeholder_in_document(), expected, "{line}");
        }
    }

    #[test]
    fn a_command_stays_as_typed_if_nothing_can_go_wrong() {
        assert_eq!(with_arguments("wc {} > out", &["in/a-1.csv".to_owned()]), None);
        assert_eq!(with_arguments("wc * > out", &[VALUE.to_owned()]), None);
    }
}
