//! Finds the patterns for which a line's own shell may list a folder, such as `*.csv`.
//!
//! They may match more names than the shell's do, but not fewer. So quotes are ignored, and whatever
//! the shell computes becomes `*`.

use crate::shell_line::ShellLine;
use std::collections::BTreeSet;

/// After one of these, the shell may expand patterns that the line does not have, or in other ways.
const OPAQUE_COMMANDS: [&str; 8] =
    [".", "compgen", "eval", "mapfile", "read", "readarray", "shopt", "source"];
const WILDCARDS: [char; 3] = ['*', '?', '['];

#[derive(Debug)]
pub struct NamePatterns {
    /// One for each part of a path that has a wildcard.
    pub patterns: Vec<String>,
    /// False if the shell may get further patterns from a file or from the output of a command.
    pub is_complete: bool,
}

/// `values` are those of the variables that the line reads.
pub fn find(text: &str, values: &[String]) -> NamePatterns {
    let line = ShellLine::parse_filled(text);
    let is_opaque = |command: &Vec<String>| {
        let program = command.iter().find(|word| !word.contains('=') && !is_prefix(word));
        program.is_some_and(|program| OPAQUE_COMMANDS.contains(&program.as_str()))
    };
    let has_substitution = text.contains("$(") || text.contains('`');
    let is_complete =
        line.has_known_structure() && !has_substitution && !line.commands().iter().any(is_opaque);

    let mut patterns = BTreeSet::new();
    let words = line.words().chain(values);
    for word in words.filter(|word| word.contains(WILDCARDS)) {
        // An assignment may give several patterns to a variable.
        let assigned = word.split_once('=').map_or(word.as_str(), |(_, value)| value);
        let listed = assigned.split(|letter: char| letter.is_whitespace() || "()".contains(letter));
        for text in listed.chain([word.as_str()]) {
            patterns.extend(patterns_of(text));
        }
    }
    NamePatterns { patterns: patterns.into_iter().collect(), is_complete }
}

/// Whether the shell runs the rest of a command with this first word itself.
fn is_prefix(word: &str) -> bool {
    matches!(word, "builtin" | "command" | "time") || word.starts_with('-')
}

fn patterns_of(word: &str) -> Vec<String> {
    let mut patterns = Vec::new();
    let mut pattern = String::new();
    let mut has_wildcard = false;

    let mut letters = word.chars().chain(['/']).peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '/' if std::mem::take(&mut has_wildcard) => patterns.push(std::mem::take(&mut pattern)),
            '/' => pattern.clear(),
            '*' | '?' | '[' | '{' | '$' => {
                has_wildcard |= WILDCARDS.contains(&letter);
                // `$?` is a number.
                if letter == '$' && letters.next_if_eq(&'?').is_none() {
                    while letters.next_if(|it| it.is_ascii_alphanumeric() || *it == '_').is_some() {
                    }
                }
                let closing = match letter {
                    '[' => Some(']'),
                    '{' => Some('}'),
                    _ => None,
                };
                if let Some(closing) = closing
                    && letters.clone().any(|it| it == closing)
                {
                    let inside =
                        String::from_iter(letters.by_ref().take_while(|it| *it != closing));
                    has_wildcard |= inside.contains(WILDCARDS) && !pattern.ends_with('*');
                }
                if !pattern.ends_with('*') {
                    pattern.push('*');
                }
            }
            _ => pattern.push(letter),
        }
    }
    patterns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patterns_cover_what_the_shell_may_expand() {
        for (line, expected) in [
            ("cat out/*.n > total.txt", "*.n"),
            ("s=a; cat fq/${s}_R?.fq runs/*/x$s > $s.both", "* *_R*.fq"),
            ("for f in data/a[0-9].{csv,tsv}; do wc $f < b*; done", "a*.* b*"),
            ("p='*.a *.b'; ls $p", "*.a *.b p=*.a *.b"),
            ("x=$(cat year=20*/part)", "20* year=20*"),
            ("cat ${f%.*}.idx *.bam", "*.bam"),
            ("cat *.n; echo $?", "*.n"),
            ("cat a b", ""),
            (". ./steps.sh; cat *.n", "*.n"),
        ] {
            assert_eq!(find(line, &[]).patterns.join(" "), expected, "{line}");
        }
        assert_eq!(find("cat $FILES", &["in/*.txt".to_owned()]).patterns, ["*.txt"]);
    }

    #[test]
    fn the_patterns_are_complete_unless_the_shell_may_get_others() {
        for (line, expected) in [
            ("cat *.idx $FILES", true),
            ("grep -l read *.idx", true),
            ("cat *.idx $(cat patterns)", false),
            ("cat *.idx `cat patterns`", false),
            ("IFS= read -r more <patterns; cat *.idx $more", false),
            ("time -p read -r more <patterns; cat *.idx $more", false),
            (". ./steps.sh; cat *.idx", false),
        ] {
            assert_eq!(find(line, &[]).is_complete, expected, "{line}");
        }
    }
}
