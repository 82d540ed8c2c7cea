//! Parses the options of Slurm's commands as `getopt_long` does: a long name may be shortened to a
//! unique prefix, and short options may be combined.

/// Whether an option takes a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    Nothing,
    Value,
    /// An optional value, which must be in the same word: `--exclusive=user`.
    Maybe,
}

/// Tells how Lote treats one of Slurm's options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionSupport {
    Works,
    /// The command ignores the option, which does not affect the result.
    Nothing,
    /// The command ignores the option and always warns, because the result may differ.
    Warns,
    Refused,
    /// An alias of the named option.
    Same(&'static str),
}

/// An option of a command.
#[derive(Debug, Clone, Copy)]
pub struct OptionSpec {
    pub name: &'static str,
    pub short: Option<char>,
    pub takes: ValueKind,
    pub does: OptionSupport,
    /// Explains the option's effect in Lote, or why it is not supported.
    pub note: &'static str,
}

/// `letter` is a space if the option has no short form.
const fn option_spec(
    name: &'static str,
    letter: char,
    value_kind: ValueKind,
    support: OptionSupport,
    note: &'static str,
) -> OptionSpec {
    let short = if letter == ' ' { None } else { Some(letter) };
    OptionSpec { name, short, takes: value_kind, does: support, note }
}

pub const fn works(
    name: &'static str,
    letter: char,
    value_kind: ValueKind,
    note: &'static str,
) -> OptionSpec {
    option_spec(name, letter, value_kind, OptionSupport::Works, note)
}

pub const fn ignored(
    name: &'static str,
    letter: char,
    value_kind: ValueKind,
    note: &'static str,
) -> OptionSpec {
    option_spec(name, letter, value_kind, OptionSupport::Nothing, note)
}

pub const fn warns(
    name: &'static str,
    letter: char,
    value_kind: ValueKind,
    note: &'static str,
) -> OptionSpec {
    option_spec(name, letter, value_kind, OptionSupport::Warns, note)
}

pub const fn refused(
    name: &'static str,
    letter: char,
    value_kind: ValueKind,
    note: &'static str,
) -> OptionSpec {
    option_spec(name, letter, value_kind, OptionSupport::Refused, note)
}

pub const fn alias(
    name: &'static str,
    canonical: &'static str,
    value_kind: ValueKind,
) -> OptionSpec {
    option_spec(name, ' ', value_kind, OptionSupport::Same(canonical), "")
}

/// One parsed item of a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ParsedArgument {
    Option {
        name: &'static str,
        value: String,
    },
    Operand(String),
    /// An invalid option; `why` is the message that `getopt_long` would print.
    Wrong {
        word: String,
        why: String,
    },
}

/// Parses a command line. With `stops_at_operand`, option parsing ends at the first operand.
pub fn parse(
    table: &'static [OptionSpec],
    words: &[String],
    stops_at_operand: bool,
) -> Vec<ParsedArgument> {
    let mut parsed = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            parsed.extend(words.map(|word| ParsedArgument::Operand(word.clone())));
            return parsed;
        }

        if let Some(long) = word.strip_prefix("--") {
            parsed.push(parse_long_option(table, word, long, &mut words));
        } else if let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            parse_short_options(table, word, letters, &mut words, &mut parsed);
        } else {
            parsed.push(ParsedArgument::Operand(word.clone()));
            if stops_at_operand {
                parsed.extend(words.map(|word| ParsedArgument::Operand(word.clone())));
                return parsed;
            }
        }
    }
    parsed
}

/// Names a character that only looks like a hyphen or a blank; empty if the word has none.
pub fn lookalike_hint(word: &str) -> String {
    let lookalike = word.chars().find_map(|letter| match letter {
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some((letter, "a typographic dash", "hyphens")),
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' => {
            Some((letter, "a no-break or other special space", "a plain space"))
        }
        _ => None,
    });

    lookalike.map_or_else(String::new, |(letter, name, replacement)| {
        format!(
            "; the argument contains {name} (U+{:04X}), so retype it with {replacement}",
            u32::from(letter)
        )
    })
}

/// The option's canonical name.
fn canonical_name(option: &OptionSpec) -> &'static str {
    if let OptionSupport::Same(name) = option.does { name } else { option.name }
}

fn parse_long_option<'a>(
    table: &'static [OptionSpec],
    word: &str,
    long: &str,
    words: &mut impl Iterator<Item = &'a String>,
) -> ParsedArgument {
    let invalid = |message: String| ParsedArgument::Wrong { word: word.to_owned(), why: message };
    let (prefix, value) =
        long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
    let option = match find_by_prefix(table, prefix) {
        Ok(option) => option,
        Err(message) => return invalid(message),
    };

    let value = match (option.takes, value) {
        (ValueKind::Nothing, Some(_)) => {
            return invalid(format!("option '--{}' doesn't allow an argument", option.name));
        }
        (ValueKind::Value, None) => match words.next() {
            Some(next) => next.clone(),
            None => return invalid(format!("option '--{}' requires an argument", option.name)),
        },
        (_, value) => value.unwrap_or_default().to_owned(),
    };
    ParsedArgument::Option { name: canonical_name(option), value }
}

fn find_by_prefix(
    table: &'static [OptionSpec],
    prefix: &str,
) -> Result<&'static OptionSpec, String> {
    if let Some(exact) = table.iter().find(|option| option.name == prefix) {
        return Ok(exact);
    }

    let candidates: Vec<&OptionSpec> =
        table.iter().filter(|option| option.name.starts_with(prefix)).collect();
    match candidates.as_slice() {
        [] => Err(format!("unrecognized option '--{prefix}'{}", lookalike_hint(prefix))),
        [first, others @ ..]
            if others.iter().all(|other| canonical_name(other) == canonical_name(first)) =>
        {
            Ok(first)
        }
        ambiguous => {
            let names: Vec<String> =
                ambiguous.iter().map(|option| format!("'--{}'", option.name)).collect();
            Err(format!("option '--{prefix}' is ambiguous; possibilities: {}", names.join(" ")))
        }
    }
}

fn parse_short_options<'a>(
    table: &'static [OptionSpec],
    word: &str,
    letters: &str,
    words: &mut impl Iterator<Item = &'a String>,
    parsed: &mut Vec<ParsedArgument>,
) {
    for (position, letter) in letters.char_indices() {
        let invalid =
            |message: String| ParsedArgument::Wrong { word: word.to_owned(), why: message };
        let Some(option) = table.iter().find(|option| option.short == Some(letter)) else {
            parsed.push(invalid(format!("invalid option -- '{letter}'")));
            return;
        };

        let rest = &letters[position + letter.len_utf8()..];
        let value = match option.takes {
            ValueKind::Nothing => {
                parsed.push(ParsedArgument::Option {
                    name: canonical_name(option),
                    value: String::new(),
                });
                continue;
            }
            ValueKind::Value if rest.is_empty() => match words.next() {
                Some(next) => next.clone(),
                None => {
                    parsed.push(invalid(format!("option requires an argument -- '{letter}'")));
                    return;
                }
            },
            _ => rest.to_owned(),
        };

        parsed.push(ParsedArgument::Option { name: canonical_name(option), value });
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[OptionSpec] = &[
        works("jobs", 'j', ValueKind::Value, ""),
        works("noheader", 'h', ValueKind::Nothing, ""),
        works("nodes", 'N', ValueKind::Value, ""),
        works("exclusive", ' ', ValueKind::Maybe, ""),
        works("ntasks-per-node", ' ', ValueKind::Value, ""),
        alias("tasks-per-node", "ntasks-per-node", ValueKind::Value),
    ];

    fn told(line: &str, stops: bool) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let told = parse(TABLE, &words, stops).into_iter().map(|part| match part {
            ParsedArgument::Option { name, value } => format!("{name}={value}"),
            ParsedArgument::Operand(word) => word,
            ParsedArgument::Wrong { why: message, .. } => format!("<{message}>"),
        });
        told.collect::<Vec<_>>().join("|")
    }

    #[test]
    fn options_are_read_as_by_getopt() {
        for (line, expected) in [
            ("-hj 1,2 x -N1", "noheader=|jobs=1,2|x|nodes=1"),
            ("--job 7 --noh --exclusive 3", "jobs=7|noheader=|exclusive=|3"),
            ("--exclusive=user --tasks=2", "exclusive=user|ntasks-per-node=2"),
            ("--jobs -1 - -- -h", "jobs=-1|-|-h"),
            ("--no=1", "<option '--no' is ambiguous; possibilities: '--noheader' '--nodes'>"),
            ("--what", "<unrecognized option '--what'>"),
            ("-h1", "noheader=|<invalid option -- '1'>"),
            ("--noheader=1", "<option '--noheader' doesn't allow an argument>"),
            ("-j", "<option requires an argument -- 'j'>"),
            ("--jobs", "<option '--jobs' requires an argument>"),
        ] {
            assert_eq!(told(line, false), expected, "{line}");
        }
        assert_eq!(told("-h run.sh -h --x", true), "noheader=|run.sh|-h|--x");
    }
}
