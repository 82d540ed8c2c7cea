//! The pattern language of output files (`files-and-storage.md` §5).
//!
//! `*` matches any characters within a name, `?` one character, `[a-c]` and `[!a-c]` a set, and
//! `**` any number of directories. Brackets escape special characters. A wildcard never matches a
//! leading dot.

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GlobToken {
    Character(char),
    /// `?`: matches one character.
    AnyCharacter,
    /// `*`: matches any number of characters within a name.
    AnySequence,
    Set {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PatternComponent {
    Name(String),
    Wildcard(Vec<GlobToken>),
    /// `**`: matches any number of directories.
    AnyDirectories,
    /// Matches every file below a folder, hidden ones too. It is always the last component.
    Tree,
}

pub fn parse_component(text: &str) -> PatternComponent {
    if text == "**" {
        return PatternComponent::AnyDirectories;
    }

    let mut tokens = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '?' => tokens.push(GlobToken::AnyCharacter),
            '*' if tokens.last() == Some(&GlobToken::AnySequence) => {}
            '*' => tokens.push(GlobToken::AnySequence),
            '[' => match parse_set(characters.as_str()) {
                Some((token, rest)) => {
                    tokens.push(token);
                    characters = rest.chars();
                }
                None => tokens.push(GlobToken::Character('[')),
            },
            other => tokens.push(GlobToken::Character(other)),
        }
    }

    let literal: Option<String> = tokens
        .iter()
        .map(|token| match token {
            GlobToken::Character(c) => Some(*c),
            _ => None,
        })
        .collect();
    literal.map_or(PatternComponent::Wildcard(tokens), PatternComponent::Name)
}

/// Parses the text after `[`, and returns the set and the text after its `]`. A `]` in first place
/// stands for itself. A set of one character is that character: this is how special characters are
/// escaped.
fn parse_set(text: &str) -> Option<(GlobToken, &str)> {
    let (negated, body) = match text.strip_prefix('!') {
        Some(body) => (true, body),
        None => (false, text),
    };

    let first = body.chars().next()?.len_utf8();
    let end = first + body.get(first..)?.find(']')?;
    let inner = body.get(..end)?;
    let rest = body.get(end + 1..)?;

    let mut ranges = Vec::new();
    let mut characters = inner.chars().peekable();
    while let Some(low) = characters.next() {
        let mut ahead = characters.clone();
        match (ahead.next(), ahead.next()) {
            (Some('-'), Some(high)) => {
                ranges.push((low, high));
                characters = ahead;
            }
            _ => ranges.push((low, low)),
        }
    }

    match ranges.as_slice() {
        [(low, high)] if !negated && low == high => Some((GlobToken::Character(*low), rest)),
        _ => Some((GlobToken::Set { negated, ranges }, rest)),
    }
}

pub fn matches(tokens: &[GlobToken], name: &str) -> bool {
    if name.starts_with('.') && tokens.first() != Some(&GlobToken::Character('.')) {
        return false;
    }

    let name: Vec<char> = name.chars().collect();
    // Greedy matching that backtracks only to the last `*`.
    let mut token = 0;
    let mut position = 0;
    let mut backtrack: Option<(usize, usize)> = None;
    loop {
        let is_match = match (tokens.get(token), name.get(position)) {
            (None, None) => return true,
            (Some(GlobToken::AnySequence), _) => {
                backtrack = Some((token + 1, position));
                token += 1;
                continue;
            }
            (Some(GlobToken::AnyCharacter), Some(_)) => true,
            (Some(GlobToken::Character(expected)), Some(actual)) => expected == actual,
            (Some(GlobToken::Set { negated, ranges }), Some(actual)) => {
                ranges.iter().any(|(low, high)| low <= actual && actual <= high) != *negated
            }
            _ => false,
        };

        if is_match {
            (token, position) = (token + 1, position + 1);
            continue;
        }

        match &mut backtrack {
            Some((resume, from)) if *from < name.len() => {
                *from += 1;
                (token, position) = (*resume, *from);
            }
            _ => return false,
        }
    }
}

/// Whether a path, relative to the pattern's folder, matches.
pub fn matches_path(pattern: &str, path: &str) -> bool {
    let parts = pattern.split('/').filter(|part| !part.is_empty() && *part != ".");
    let parts: Vec<PatternComponent> = parts.map(parse_component).collect();

    // `at[n]` is true if the path so far can match the first `n` parts.
    let mut reachable = vec![false; parts.len() + 1];
    reachable[0] = true;
    for name in path.split('/') {
        let mut next = vec![false; parts.len() + 1];
        for (index, part) in parts.iter().enumerate() {
            // `**` may stand for no directory at all.
            reachable[index + 1] |= reachable[index]
                && *part == PatternComponent::AnyDirectories
                && index + 1 < parts.len();
            if reachable[index] {
                next[index] |= *part == PatternComponent::AnyDirectories && !name.starts_with('.');
                next[index + 1] |= match part {
                    PatternComponent::Name(expected) => expected == name,
                    PatternComponent::Wildcard(tokens) => matches(tokens, name),
                    PatternComponent::AnyDirectories | PatternComponent::Tree => {
                        index + 1 == parts.len() && !name.starts_with('.')
                    }
                };
            }
        }
        reachable = next;
    }

    reachable[parts.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_stars_take_no_exponential_time() {
        let PatternComponent::Wildcard(tokens) = parse_component("*a*a*a*a*a*a*a*a*a*a*b") else {
            panic!("wild")
        };
        assert!(!matches(&tokens, &"a".repeat(2000)));
        assert!(matches(&tokens, &format!("{}b", "a".repeat(2000))));
    }
}
