//! Parses `.env` files as python-dotenv does: quotes, trailing comments, multi-line values and
//! `${NAME}`. The existing crates differ: they refuse `A=b c`, or expand a `$` without braces.
//!
//! python-dotenv skips a line that it cannot parse; this parser reports an error with the line
//! number.

use anyhow::anyhow;
use std::collections::{BTreeMap, BTreeSet};

/// References to variables with this prefix stay unexpanded, because nodes set and expand them.
const NODE_VARIABLE_PREFIX: &str = "AZ_BATCH_";

/// Maximum size of the expanded variables: Linux's limit for a program's variables and arguments.
/// Nested references could expand a short file beyond that.
const BYTES_MAX: usize = 2 * 1024 * 1024;

/// Parses the text of a `.env` file, whose lines end in `\n`. `lookup` looks up the variables that
/// are already set.
pub fn parse(
    text: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    let mut rest = text.trim_start();
    let mut bytes_left = BYTES_MAX;

    while !rest.is_empty() {
        let line_error = |reason: String| {
            let line = text[..text.len() - rest.len()].matches('\n').count() + 1;
            anyhow!("line {line}: {reason}")
        };

        let (entry, after) = parse_entry(rest).map_err(line_error)?;
        if let Some(Entry { name, value, .. }) = entry {
            let resolve = |name: &str| variables.get(name).cloned().or_else(|| lookup(name));
            let value = expand(&value, resolve, bytes_left).ok_or_else(|| {
                line_error(format!(
                    "adding {name} would make the variables larger than {} MiB in total",
                    BYTES_MAX >> 20
                ))
            })?;
            bytes_left -= value.len();
            variables.insert(name.to_owned(), value);
        }

        rest = after.trim_start();
    }
    Ok(variables)
}

/// Finds each `$NAME` that a shell would expand, but [`parse`] keeps as text. Returns those names,
/// each with the first variable that has it. The search ends where `parse` fails.
pub(crate) fn find_unexpanded(text: &str, is_set: impl Fn(&str) -> bool) -> BTreeMap<String, &str> {
    let mut unexpanded = BTreeMap::new();
    let mut earlier_names = BTreeSet::new();
    let mut rest = text.trim_start();

    while let Ok((entry, after)) = parse_entry(rest) {
        rest = after.trim_start();
        let Some(entry) = entry else { continue };

        for name in names_after_dollar(&entry.value) {
            let is_known = earlier_names.contains(name) || is_set(name);
            if is_known && !entry.has_single_quotes && !name.starts_with(NODE_VARIABLE_PREFIX) {
                unexpanded.entry(name.to_owned()).or_insert(entry.name);
            }
        }
        earlier_names.insert(entry.name);
    }
    unexpanded
}

/// The names that follow a `$` without a backslash.
fn names_after_dollar(value: &str) -> impl Iterator<Item = &str> {
    let dollars = value.match_indices('$').filter(|(at, _)| !value[..*at].ends_with('\\'));
    dollars
        .filter_map(|(at, _)| {
            value[at + 1..].split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()
        })
        .filter(|name| !name.is_empty())
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}

struct Entry<'a> {
    name: &'a str,
    value: String,
    has_single_quotes: bool,
}

/// Parses the first entry. Returns its variable (`None` for a comment) and the remaining text.
fn parse_entry(text: &str) -> Result<(Option<Entry<'_>>, &str), String> {
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with(is_blank));
    let text = exported.map_or(text, |rest| rest.trim_start_matches(is_blank));
    let line = text.split('\n').next().unwrap_or_default();
    if text.starts_with('#') {
        return Ok((None, &text[line.len()..]));
    }

    let is_end = |c: char| c == '=' || c == '#' || c.is_whitespace();
    let (name, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
    let rest = rest.trim_start_matches(is_blank).strip_prefix('=');
    let Some(rest) = rest.filter(|_| !name.is_empty()) else {
        return Err(format!("`{line}` does not have the form NAME=VALUE"));
    };
    let name = name.strip_prefix('\'').and_then(|name| name.strip_suffix('\'')).unwrap_or(name);

    let value = rest.trim_start_matches(is_blank);
    let has_single_quotes = value.starts_with('\'');
    let (value, rest) = match value.chars().next() {
        Some('#') if value.len() < rest.len() => (String::new(), value),
        Some(quote @ ('"' | '\'')) => parse_quoted(value, quote)
            .ok_or_else(|| format!("the value of {name} has no closing {quote}"))?,
        _ => {
            let (line, rest) = value.split_at(value.find('\n').unwrap_or(value.len()));
            (strip_comment(line).to_owned(), rest)
        }
    };

    let rest = rest.trim_start_matches(is_blank);
    let trailing = rest.split('\n').next().unwrap_or_default();
    if trailing.is_empty() || trailing.starts_with('#') {
        Ok((Some(Entry { name, value, has_single_quotes }), &rest[trailing.len()..]))
    } else {
        Err(format!("unexpected `{trailing}` after the closing quote of {name}"))
    }
}

/// Strips a trailing comment, which must follow a blank.
fn strip_comment(line: &str) -> &str {
    let comment =
        line.match_indices('#').find(|(at, _)| line[..*at].ends_with(char::is_whitespace));
    line[..comment.map_or(line.len(), |(at, _)| at)].trim_end()
}

/// Parses a value up to the next unescaped quote. Returns the value and the remaining text.
fn parse_quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text[quote.len_utf8()..].chars();
    loop {
        match characters.next()? {
            end if end == quote => return Some((value, characters.as_str())),
            '\\' => {
                let escaped = characters.next()?;
                match (quote, escaped) {
                    (_, '\\' | '\'') | ('"', '"') => value.push(escaped),
                    ('"', 'a') => value.push('\u{7}'),
                    ('"', 'b') => value.push('\u{8}'),
                    ('"', 'f') => value.push('\u{c}'),
                    ('"', 'n') => value.push('\n'),
                    ('"', 'r') => value.push('\r'),
                    ('"', 't') => value.push('\t'),
                    ('"', 'v') => value.push('\u{b}'),
                    _ => value.extend(['\\', escaped]),
                }
            }
            other => value.push(other),
        }
    }
}

/// Expands `${NAME}` and `${NAME:-DEFAULT}`; an unset variable is empty. Returns `None` if the
/// result is longer than `limit`.
fn expand(value: &str, lookup: impl Fn(&str) -> Option<String>, limit: usize) -> Option<String> {
    let mut result = String::new();
    let mut rest = value;
    while let Some((piece, after)) = rest.split_once('}') {
        match split_reference(piece) {
            Some((before, name, default)) if !name.starts_with(NODE_VARIABLE_PREFIX) => {
                result.push_str(before);
                result.push_str(lookup(name).as_deref().unwrap_or(default));
            }
            _ => {
                result.push_str(piece);
                result.push('}');
            }
        }

        rest = after;
        if result.len() > limit {
            return None;
        }
    }

    result.push_str(rest);
    (result.len() <= limit).then_some(result)
}

/// Splits a piece that ends in a reference into the preceding text, the variable's name and its
/// default.
fn split_reference(piece: &str) -> Option<(&str, &str, &str)> {
    let mut from = 0;
    loop {
        let at = from + piece[from..].find("${")?;
        let inside = &piece[at + 2..];
        match inside.split_once(':') {
            None => return Some((&piece[..at], inside, "")),
            Some((name, default)) => match default.strip_prefix('-') {
                Some(default) => return Some((&piece[..at], name, default)),
                None => from = at + 2 + name.len(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value(text: &str) -> String {
        let here = |name: &str| (name == "HOME").then(|| "/home/ada".to_owned());
        let found = parse(text, here).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        found.get("A").cloned().unwrap_or_else(|| panic!("{text:?}: {found:?}"))
    }

    /// The expected values come from python-dotenv 1.2.4.
    #[test]
    fn values_are_those_of_python_dotenv() {
        for (text, expected) in [
            ("A=4 # of the small machine\n", "4"),
            ("A=\"Plate 7\" # left", "Plate 7"),
            ("A=\"Plate 7\"# left", "Plate 7"),
            ("A=\"#fff # white\"", "#fff # white"),
            ("A=#fff", "#fff"),
            ("A= # nothing", ""),
            ("A=https://lab.example/a#b", "https://lab.example/a#b"),
            ("# A=1\n\n  export\tA = 4 \n", "4"),
            ("A=\nB=1", ""),
            ("A=1\nA=2", "2"),
            (
                "A=\"-----BEGIN KEY-----\nab+c/d==\n-----END KEY-----\"\nB=1",
                "-----BEGIN KEY-----\nab+c/d==\n-----END KEY-----",
            ),
            ("A=it's \"his\"", "it's \"his\""),
            (r#"A="a\tb\\n\"c\" C:\data""#, "a\tb\\n\"c\" C:\\data"),
            (r"A='a\tb \'c\''", r"a\tb 'c'"),
            ("B=/data\nA=${B}/in:${HOME}:${NO_SUCH:-x}${NO_SUCH}", "/data/in:/home/ada:x"),
            ("A=$HOME p4$$w0rd ${ ${a:b}", "$HOME p4$$w0rd ${ ${a:b}"),
            ("'A'=1", "1"),
        ] {
            assert_eq!(value(text), expected, "{text:?}");
        }
        assert_eq!(
            value("A=${AZ_BATCH_TASK_DIR}/x${AZ_BATCH_A:-}"),
            "${AZ_BATCH_TASK_DIR}/x${AZ_BATCH_A:-}"
        );
    }

    #[test]
    fn a_name_that_a_shell_would_expand_is_found() {
        for (text, expected) in [
            ("# $HOME\nexport TMPDIR=$HOME/tmp", "HOME in TMPDIR"),
            ("A=1\nB=\"$A:$HOME\"\nC=$A", "A in B, HOME in B"),
            ("A=${HOME} $HOMES p4$$w0rd $ \\$HOME $B\nB='$HOME'", ""),
            ("A=$AZ_BATCH_TASK_DIR", ""),
            ("", ""),
        ] {
            let found = find_unexpanded(text, |name| ["HOME", "AZ_BATCH_TASK_DIR"].contains(&name));
            let found: Vec<String> =
                found.iter().map(|(name, variable)| format!("{name} in {variable}")).collect();
            assert_eq!(found.join(", "), expected, "{text:?}");
        }
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        for (text, why) in [
            ("A=1\n\nB", "line 3: `B` does not have the form NAME=VALUE"),
            ("=1", "line 1: `=1` does not have the form NAME=VALUE"),
            ("A=1\nB='it", "line 2: the value of B has no closing '"),
            ("A=\"1\n2\"\nB=\"x\" y", "line 3: unexpected `y` after the closing quote of B"),
            // Each variable is twice as long as the previous one.
            (
                &format!("A=12345678\n{}", "A=${A}${A}\n".repeat(60)),
                "line 19: adding A would make the variables larger than 2 MiB in total",
            ),
        ] {
            assert_eq!(parse(text, |_| None).unwrap_err().to_string(), why);
        }
    }

    proptest! {
        /// Any text is allowed between double quotes, as long as it is escaped.
        #[test]
        fn quoted_values_come_back(wanted in "[^$\r]{0,40}", remark in "( #\\PC{0,9})?") {
            let escaped = wanted.replace('\\', r"\\").replace('"', "\\\"");
            prop_assert_eq!(value(&format!("A=\"{escaped}\"{remark}\nB=1")), wanted);
        }

        #[test]
        fn nothing_makes_it_panic(
            parts in proptest::collection::vec(
                proptest::sample::select(vec![
                    "A", "=", " ", "\n", "'", "\"", "\\", "#", "${", "}", ":-", "export ", "é",
                    "\u{a0}", "$",
                ]),
                0..24,
            )
        ) {
            let _ = parse(&parts.concat(), |_| None);
        }
    }
}
