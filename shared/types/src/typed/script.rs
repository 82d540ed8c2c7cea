//! Scripts that run once for each value of a list. Values are passed literally, so the shell never interprets them.

use super::{lists, shell};

/// Builds a shell command that runs `script` and passes its placeholders (`{}`, `{.}` and so on) as arguments. If values were inserted into
/// the script, the shell would split them at spaces, and execute any text after a `;`.
///
/// Returns `None` to leave the command unchanged: if it has no placeholder, if all values are plain words, or if it has a here-document, in
/// which the shell might not expand variables.
pub fn with_arguments(script: &str, values: &[String]) -> Option<Vec<String>> {
    if values.iter().all(|value| shell::is_plain(value)) || script.contains("<<") {
        return None;
    }
    let (mut marks, mut changed) = (Vec::new(), String::new());
    let (mut place, mut outer, mut rest) = (Place::Words, Vec::new(), script);
    let mut around_backticks = None;
    while let Some(letter) = rest.chars().next() {
        if let Some(mark) = lists::mark(rest) {
            marks.push(mark.to_owned());
            changed += &place.variable(marks.len());
            rest = &rest[mark.len()..];
            continue;
        }
        let (next, escapes) = (&rest[letter.len_utf8()..], letter == '\\' && place.has_escapes());
        // Drop a backslash before a placeholder, so that it does not escape the variable that replaces the placeholder.
        if escapes && lists::mark(next).is_some() {
            rest = next;
            continue;
        }
        let escaped = next.chars().next().filter(|_| escapes);
        let (taken, behind) = rest.split_at(letter.len_utf8() + escaped.map_or(0, char::len_utf8));
        place = match (place, letter) {
            // Start a new quoting context: `$(…)` has its own quotes, even inside double quotes.
            (Place::Words | Place::DoubleQuotes, '(') if place == Place::Words || changed.ends_with('$') => {
                outer.push(place);
                Place::Words
            }
            (Place::Words, ')') => outer.pop().unwrap_or(place),
            (Place::Words | Place::DoubleQuotes, '`') => around_backticks.take().unwrap_or_else(|| {
                around_backticks = Some(place);
                Place::Words
            }),
            _ => place.after(&changed, letter),
        };
        changed += taken;
        rest = behind;
    }
    // Copy the arguments into variables, because inside a shell function `$1` is the function's own argument.
    let variables = (1..=marks.len()).map(|number| format!("value_{number}=$1; shift; "));
    let script = variables.chain([changed]).collect::<String>();
    let words = ["/bin/sh", "-c", &script, "sh"].map(str::to_owned);
    (!marks.is_empty()).then(|| words.into_iter().chain(marks).collect())
}

/// Whether a script contains a placeholder such as `{}`.
pub fn has_mark(script: &str) -> bool {
    script.match_indices('{').any(|(at, _)| lists::mark(&script[at..]).is_some())
}

/// The quoting context of a character in a script.
#[derive(Clone, Copy, PartialEq, Eq)]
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

    /// The quoting context after `letter`, which follows the text `before`.
    fn after(self, before: &str, letter: char) -> Place {
        match (self, letter) {
            (Place::Words, '\'') => Place::SingleQuotes,
            (Place::Words, '"') => Place::DoubleQuotes,
            (Place::Words, '#') if before.chars().next_back().is_none_or(char::is_whitespace) => {
                Place::Comment
            }
            (Place::SingleQuotes, '\'') | (Place::DoubleQuotes, '"') | (Place::Comment, '\n') => Place::Words,
            _ => self,
        }
    }

    /// Returns a reference to the variable for value `number`, quoted for this context so that the shell does not split the value.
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
    fn a_command_stays_as_typed_if_nothing_can_go_wrong() {
        assert_eq!(with_arguments("wc {} > out", &["in/a-1.csv".to_owned()]), None);
        assert_eq!(with_arguments("wc * > out", &[VALUE.to_owned()]), None);
    }
}
