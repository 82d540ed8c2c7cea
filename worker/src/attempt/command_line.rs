//! Splits a command line into words, with shell quoting but no other shell syntax
//! (`task-execution.md` §5).

/// Splits the line into words; `None` if a quote is not closed.
pub fn split_words(line: &str) -> Option<Vec<String>> {
    // Hide `#` behind an unused character, or `shell_words` would treat it as the start of a
    // comment.
    let stand_in = ('\u{E000}'..='\u{F8FF}')
        .find(|character| !line.contains(*character))
        .unwrap_or('#')
        .to_string();
    let words = shell_words::split(&line.replace('#', &stand_in)).ok()?;
    Some(words.into_iter().map(|word| word.replace(&stand_in, "#")).collect())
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
            assert_eq!(split_words(line).unwrap(), expected, "{line}");
        }
        assert_eq!(split_words("echo 'a"), None);
    }
}
