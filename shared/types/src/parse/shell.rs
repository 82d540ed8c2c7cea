//! Commands as people type them, and as nodes run them.

use crate::format::is_terminal_control;

/// Builds a task's command line. Nodes understand only quotes, so a command with other shell syntax
/// is wrapped in a shell.
pub fn command_line(command: &str) -> String {
    if needs_shell(command) {
        shell_words::join(["/bin/sh", "-c", command])
    } else {
        command.to_owned()
    }
}

/// Splits a task's command line into words, with shell quoting but no other shell syntax
/// (`task-execution.md` §5). Returns `None` if a quote is not closed.
pub fn split(line: &str) -> Option<Vec<String>> {
    // Hide `#` behind an unused character, or `shell_words` would treat it as the start of a
    // comment.
    let stand_in = ('\u{E000}'..='\u{F8FF}')
        .find(|character| !line.contains(*character))
        .unwrap_or('#')
        .to_string();
    let words = shell_words::split(&line.replace('#', &stand_in)).ok()?;
    Some(words.into_iter().map(|word| word.replace(&stand_in, "#")).collect())
}

/// Quotes and joins words into a command line for nodes.
pub fn join(words: &[String]) -> String {
    shell_words::join(words)
}

/// Formats a command as a user would type it, without the shell wrapper that [`command_line`] adds.
pub fn display_command(words: &[String]) -> String {
    match words {
        [shell, option, script] if shell == "/bin/sh" && option == "-c" && needs_shell(script) => {
            script.clone()
        }
        _ => join(words),
    }
}

/// Quotes a command for pasting into a shell, which also interprets `{a,b}` and `!`, unlike nodes.
///
/// A word that a terminal cannot show is written as `$'…'`, which not every `/bin/sh` understands.
/// Code that Lote runs itself therefore needs [`quote_for_shell`].
pub fn quote_for_terminal(words: &[String]) -> String {
    let quoted = |word: &String| {
        if word.contains(is_terminal_control) { quote_with_escapes(word) } else { quote(word) }
    };
    words.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Like [`quote_for_terminal`], but escapes line breaks too.
pub fn quote_on_one_line(words: &[String]) -> String {
    let quoted = |word: &String| {
        if word.contains('\n') {
            quote_with_escapes(word)
        } else {
            quote_for_terminal(std::slice::from_ref(word))
        }
    };
    words.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

/// Quotes words for a script that any shell can run. Control characters stay as they are.
pub fn quote_for_shell(words: &[String]) -> String {
    words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ")
}

fn quote(word: &str) -> String {
    if is_plain(word) { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

fn quote_with_escapes(word: &str) -> String {
    let escape = |character: char| match character {
        '\\' | '\'' | '\n' | '\r' | '\t' => character.escape_default().to_string(),
        // Octal bytes mean the same in every locale, and never take in a digit that follows.
        _ if is_terminal_control(character) => {
            character.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect()
        }
        _ => character.to_string(),
    };
    format!("$'{}'", word.chars().map(escape).collect::<String>())
}

/// Whether a shell reads the word as it is, without quotes.
pub fn is_plain(word: &str) -> bool {
    let rest = word.replace("{}", "");
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./,:@+%=".contains(c);
    !word.is_empty() && !word.starts_with(['=', '%']) && rest.chars().all(is_safe)
}

/// Whether the command uses shell syntax, as in `A; B`, `A > file`, `A *.csv` or `"$HOME"/x`. If
/// the command itself starts a shell, its quoted variables are left to that shell.
pub fn needs_shell(command: &str) -> bool {
    let program = command.split_whitespace().next().unwrap_or_default();
    let is_shell = ["sh", "bash", "dash"].contains(&program.rsplit('/').next().unwrap_or_default());
    // A leading variable assignment, as in `A=1 command`, needs a shell.
    if program
        .split_once('=')
        .is_some_and(|(name, _)| !name.is_empty() && !name.contains(['/', '\'', '"']))
    {
        return true;
    }

    let mut quote = None;
    let mut previous = ' ';
    let mut characters = command.chars().peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some('\''), '\'') | (Some('"'), '"') => quote = None,
            (Some('\''), _) => {}
            (_, '\\') => {
                characters.next();
            }
            (None, '\'' | '"') => quote = Some(character),
            (None, ';' | '&' | '|' | '<' | '>' | '`' | '\n') => return true,
            (None, '*' | '?' | '[') => return true,
            (None, '~') if previous.is_whitespace() => return true,
            (_, '$') if quote.is_none() || !is_shell => {
                let starts_expansion =
                    |next: &char| next.is_ascii_alphabetic() || ['_', '{', '('].contains(next);
                if characters.peek().is_some_and(starts_expansion) {
                    return true;
                }
            }
            _ => {}
        }
        previous = character;
    }

    false
}

/// Replaces `$NAME` and `${NAME}`, regardless of quotes. Variables without a value stay.
pub fn expand_variables<'a>(line: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> String {
    let mut pieces = line.split('$');
    let mut expanded = pieces.next().unwrap_or_default().to_owned();

    for piece in pieces {
        let name_end = piece.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let braced = piece.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (name, rest) = braced.unwrap_or(piece.split_at(name_end.unwrap_or(piece.len())));
        match value_of(name) {
            Some(value) => expanded.extend([value, rest]),
            None => expanded.extend(["$", piece]),
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_hold_words_together_and_nothing_is_a_comment() {
        for (line, expected) in [
            (
                "render --color #ff0000 --frames 10",
                &["render", "--color", "#ff0000", "--frames", "10"][..],
            ),
            ("echo a#b '#c d' \"#\" # e", &["echo", "a#b", "#c d", "#", "#", "e"]),
            ("echo \u{E000} #1", &["echo", "\u{E000}", "#1"]),
            ("a 'b  c' d\\ e \"f'g\" ''", &["a", "b  c", "d e", "f'g", ""]),
        ] {
            assert_eq!(split(line).unwrap(), expected, "{line}");
        }
        assert_eq!(split("echo 'a"), None);
    }

    #[test]
    fn a_line_has_a_shell_if_it_needs_one() {
        for (typed, needs) in [
            ("apt-get install -y ffmpeg", false),
            ("echo 'a; b' \"c > d\" e\\;f", false),
            ("/bin/sh -c 'a; b'", false),
            ("bash -c \"echo $HOME | cat\"", false),
            ("sed s/a$/b/ price=5$", false),
            ("find . -name '*.csv' -newer notes~ -o -name \\*", false),
            ("wc -l *.csv", true),
            ("ls frame?.png", true),
            ("ls frame[0-4].png", true),
            ("cp a ~/b", true),
            ("a; b", true),
            ("a && b", true),
            ("a\nb", true),
            ("a 2>/dev/null", true),
            ("mkdir \"$AZ_BATCH_NODE_SHARED_DIR/tools\"", true),
            ("echo $(date)", true),
            ("A=1 b", true),
            ("sh x.sh; b", true),
        ] {
            assert_eq!(needs_shell(typed), needs, "{typed}");
        }
        assert_eq!(command_line("a; b"), "/bin/sh -c 'a; b'");
    }

    #[test]
    fn control_characters_are_escaped_for_pasting_but_not_in_scripts() {
        let words = ["Icon\r", "\u{1b}1 it's\\\n", "ä\u{202e}"].map(str::to_owned);
        assert_eq!(quote_for_terminal(&words), r"$'Icon\r' $'\0331 it\'s\\\n' $'ä\342\200\256'");
        assert_eq!(split(&quote_for_shell(&words)).unwrap(), words);
    }

    #[test]
    fn a_shell_reads_what_is_pasted_as_the_same_words() {
        let words = ["render", "{}.png", "it's", "{a,b}", "*.x", "", "a b", "$HOME!", "-x=1"]
            .map(str::to_owned);
        let line = quote_for_terminal(&words);
        assert_eq!(line, r"render {}.png 'it'\''s' '{a,b}' '*.x' '' 'a b' '$HOME!' -x=1");
        assert_eq!(split(&line).unwrap(), words);
    }
}
