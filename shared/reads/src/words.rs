//! Searches code for the names of variables, modules and endings.

/// What may surround a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edges {
    /// The word is a whole identifier.
    Identifier,
    /// The word is a part of an identifier, in any case: `app` in `APP_RATE`.
    Part,
    /// Compilers of Go and Rust put no separator between the strings of a program.
    Capitals,
    /// The word follows a wildcard or a quote, as an ending does in `*.csv`.
    Pattern,
    /// The word is a whole argument or string, or the last name of a path in one.
    Argument,
    Any,
}

impl Edges {
    fn allow(self, before: u8, after: u8) -> bool {
        let joins: fn(u8) -> bool = match self {
            Edges::Identifier => |byte| byte.is_ascii_alphanumeric() || byte == b'_',
            Edges::Part => |byte| byte.is_ascii_alphanumeric(),
            Edges::Capitals => |byte| byte.is_ascii_uppercase() || byte == b'_',
            Edges::Pattern => return b"*\"'".contains(&before) && !after.is_ascii_alphanumeric(),
            Edges::Argument => {
                return b"\0 \"'/".contains(&before) && b"\0 \"';)|>".contains(&after);
            }
            Edges::Any => return true,
        };
        !joins(before) && !joins(after)
    }
}

/// Returns the first of the words that the text has. It reads the text once, because that may be a
/// library of many megabytes.
pub fn find<'w>(text: &[u8], words: &[&'w str], edges: Edges) -> Option<&'w str> {
    let ignores_case = edges == Edges::Part;
    let mut may_begin = [false; 256];
    for first in words.iter().filter_map(|word| word.bytes().next()) {
        may_begin[usize::from(first)] = true;
        may_begin[usize::from(first.to_ascii_lowercase())] |= ignores_case;
        may_begin[usize::from(first.to_ascii_uppercase())] |= ignores_case;
    }

    let is_at = |start: usize, word: &[u8]| {
        let Some(found) = text.get(start..start + word.len()) else { return false };
        let before = start.checked_sub(1).map_or(0, |before| text[before]);
        let after = text.get(start + word.len()).copied().unwrap_or(0);
        let is_equal = if ignores_case { found.eq_ignore_ascii_case(word) } else { found == word };
        is_equal && !word.is_empty() && edges.allow(before, after)
    };
    for (start, byte) in text.iter().enumerate() {
        if may_begin[usize::from(*byte)]
            && let Some(word) = words.iter().find(|word| is_at(start, word.as_bytes()))
        {
            return Some(word);
        }
    }
    None
}

/// Finds one of these words outside the lines that are comments in a script.
pub fn find_in_statements<'w>(text: &[u8], words: &[&'w str], edges: Edges) -> Option<&'w str> {
    let lines = text.split(|byte| *byte == b'\n');
    let mut statements = lines.filter(|line| !line.trim_ascii_start().starts_with(b"#"));
    statements.find_map(|line| find(line, words, edges))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_no_statement() {
        let script = b"  # Not in HOME.\necho $RATE";
        assert_eq!(find_in_statements(script, &["HOME", "RATE"], Edges::Identifier), Some("RATE"));
    }

    #[test]
    fn the_edges_decide() {
        for (text, word, edges, is_found) in [
            ("$SEED", "SEED", Edges::Identifier, true),
            ("PYTHONHASHSEED SEED_2 seed", "SEED", Edges::Identifier, false),
            ("getenv('app_' + key)", "APP", Edges::Part, true),
            ("append", "APP", Edges::Part, false),
            ("failedSEEDinvalid", "SEED", Edges::Capitals, true),
            ("PYTHONHASHSEED", "SEED", Edges::Capitals, false),
            ("cat *.csv", ".csv", Edges::Pattern, true),
            ("cat a.csv *.csvx", ".csv", Edges::Pattern, false),
        ] {
            assert_eq!(
                find(text.as_bytes(), &["other", word], edges).is_some(),
                is_found,
                "{text}"
            );
        }
    }
}
