//! Names of files with patterns, as Slurm's commands take them: `%j`, `%4a`. Pure.

/// The maximum width to which a number is padded with zeros.
const WIDTH_MAX: usize = 10;

/// Replaces each pattern with its value, and pads numbers to the pattern's width. Patterns without
/// a value stay unchanged. A leading `\\` disables replacement.
pub fn fill(text: &str, lookup: impl Fn(char) -> Option<String>) -> String {
    if let Some(plain) = text.strip_prefix("\\\\") {
        return plain.to_owned();
    }

    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(offset) = rest.find('%') {
        filled.push_str(&rest[..offset]);
        let after = &rest[offset + 1..];
        let digits = after.len() - after.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (width, tail) = after.split_at(digits);
        let letter = tail.chars().next();

        let replacement = match letter {
            Some('%') => Some("%".to_owned()),
            Some(letter) => lookup(letter),
            None => None,
        };

        let pattern_length = digits + letter.map_or(0, char::len_utf8);
        match replacement {
            Some(lookup) if lookup.bytes().all(|byte| byte.is_ascii_digit()) => {
                let width = width.parse().unwrap_or(0).min(WIDTH_MAX);
                filled += &format!("{lookup:0>width$}");
            }
            Some(lookup) => filled += &lookup,
            None => filled += &rest[offset..=offset + pattern_length],
        }
        rest = &after[pattern_length..];
    }

    filled + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_replaced_as_by_slurm() {
        let value = |letter| match letter {
            'j' => Some("12".to_owned()),
            'x' => Some("fit".to_owned()),
            _ => None,
        };
        for (text, expected) in [
            ("slurm-%j.out", "slurm-12.out"),
            ("%5j_%3x_%N-100%%", "00012_fit_%N-100%"),
            ("\\\\%j.out", "%j.out"),
            ("%99j|%4é|%4", "0000000012|%4é|%4"),
            ("ü%", "ü%"),
            ("", ""),
        ] {
            assert_eq!(fill(text, value), expected, "{text}");
        }
    }
}
