//! Parses the options of Slurm's commands as `getopt_long` does: a long name may be shortened to a
//! unique prefix, and short options may be combined.

/// Whether an option takes a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    Nothing,
    Value,
    /// An optional value, which must be in the same word: `--exclusive=user`.
    Maybe,
}

/// Tells how Lote treats one of Slurm's options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Does {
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
    pub takes: Takes,
    pub does: Does,
    /// Explains the option's effect in Lote, or why it is not supported.
    pub note: &'static str,
}

/// `letter` is a space if the option has no short form.
const fn known(
    name: &'static str,
    letter: char,
    takes: Takes,
    does: Does,
    note: &'static str,
) -> OptionSpec {
    let short = if letter == ' ' { None } else { Some(letter) };
    OptionSpec { name, short, takes, does, note }
}

pub const fn works(
    name: &'static str,
    letter: char,
    takes: Takes,
    note: &'static str,
) -> OptionSpec {
    known(name, letter, takes, Does::Works, note)
}

pub const fn ignored(
    name: &'static str,
    letter: char,
    takes: Takes,
    note: &'static str,
) -> OptionSpec {
    known(name, letter, takes, Does::Nothing, note)
}

pub const fn warns(
    name: &'static str,
    letter: char,
    takes: Takes,
    note: &'static str,
) -> OptionSpec {
    known(name, letter, takes, Does::Warns, note)
}

pub const fn refused(
    name: &'static str,
    letter: char,
    takes: Takes,
    note: &'static str,
) -> OptionSpec {
    known(name, letter, takes, Does::Refused, note)
}

pub const fn same(name: &'static str, as_this: &'static str, takes: Takes) -> OptionSpec {
    known(name, ' ', takes, Does::Same(as_this), "")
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

/// Parses a command line. With `stops`, option parsing ends at the first operand.
pub fn read(table: &'static [OptionSpec], words: &[String], stops: bool) -> Vec<ParsedArgument> {
    let mut parts = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            parts.extend(words.map(|word| ParsedArgument::Operand(word.clone())));
            return parts;
        }

        if let Some(long) = word.strip_prefix("--") {
            parts.push(of_long(table, word, long, &mut words));
        } else if let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            of_letters(table, word, letters, &mut words, &mut parts);
        } else {
            parts.push(ParsedArgument::Operand(word.clone()));
            if stops {
                parts.extend(words.map(|word| ParsedArgument::Operand(word.clone())));
                return parts;
            }
        }
    }
    parts
}

/// Names a character that only looks like a hyphen or a blank; empty if the word has none.
pub fn pasted_letter(word: &str) -> String {
    let named = word.chars().find_map(|letter| match letter {
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some((letter, "a typographic dash", "hyphens")),
        '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' => {
            Some((letter, "a no-break or other special space", "a plain blank"))
        }
        _ => None,
    });

    named.map_or_else(String::new, |(letter, name, instead)| {
        format!("; it has {name} (U+{:04X}), so type {instead} there", u32::from(letter))
    })
}

/// The option's canonical name.
fn name(option: &OptionSpec) -> &'static str {
    if let Does::Same(name) = option.does { name } else { option.name }
}

fn of_long<'a>(
    table: &'static [OptionSpec],
    word: &str,
    long: &str,
    words: &mut impl Iterator<Item = &'a String>,
) -> ParsedArgument {
    let wrong = |why: String| ParsedArgument::Wrong { word: word.to_owned(), why };
    let (begin, value) =
        long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
    let found = match find(table, begin) {
        Ok(found) => found,
        Err(why) => return wrong(why),
    };

    let value = match (found.takes, value) {
        (Takes::Nothing, Some(_)) => {
            return wrong(format!("option '--{}' doesn't allow an argument", found.name));
        }
        (Takes::Value, None) => match words.next() {
            Some(next) => next.clone(),
            None => return wrong(format!("option '--{}' requires an argument", found.name)),
        },
        (_, value) => value.unwrap_or_default().to_owned(),
    };
    ParsedArgument::Option { name: name(found), value }
}

fn find(table: &'static [OptionSpec], begin: &str) -> Result<&'static OptionSpec, String> {
    if let Some(exact) = table.iter().find(|option| option.name == begin) {
        return Ok(exact);
    }

    let candidates: Vec<&OptionSpec> =
        table.iter().filter(|option| option.name.starts_with(begin)).collect();
    match candidates.as_slice() {
        [] => Err(format!("unrecognized option '--{begin}'{}", pasted_letter(begin))),
        [first, others @ ..] if others.iter().all(|other| name(other) == name(first)) => Ok(first),
        all => {
            let names: Vec<String> =
                all.iter().map(|option| format!("'--{}'", option.name)).collect();
            Err(format!("option '--{begin}' is ambiguous; possibilities: {}", names.join(" ")))
        }
    }
}

fn of_letters<'a>(
    table: &'static [OptionSpec],
    word: &str,
    letters: &str,
    words: &mut impl Iterator<Item = &'a String>,
    parts: &mut Vec<ParsedArgument>,
) {
    for (at, letter) in letters.char_indices() {
        let wrong = |why: String| ParsedArgument::Wrong { word: word.to_owned(), why };
        let Some(found) = table.iter().find(|option| option.short == Some(letter)) else {
            parts.push(wrong(format!("invalid option -- '{letter}'")));
            return;
        };

        let rest = &letters[at + letter.len_utf8()..];
        let value = match found.takes {
            Takes::Nothing => {
                parts.push(ParsedArgument::Option { name: name(found), value: String::new() });
                continue;
            }
            Takes::Value if rest.is_empty() => match words.next() {
                Some(next) => next.clone(),
                None => {
                    parts.push(wrong(format!("option requires an argument -- '{letter}'")));
                    return;
                }
            },
            _ => rest.to_owned(),
        };

        parts.push(ParsedArgument::Option { name: name(found), value });
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[OptionSpec] = &[
        works("jobs", 'j', Takes::Value, ""),
        works("noheader", 'h', Takes::Nothing, ""),
        works("nodes", 'N', Takes::Value, ""),
        works("exclusive", ' ', Takes::Maybe, ""),
        works("ntasks-per-node", ' ', Takes::Value, ""),
        same("tasks-per-node", "ntasks-per-node", Takes::Value),
    ];

    fn told(line: &str, stops: bool) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let told = read(TABLE, &words, stops).into_iter().map(|part| match part {
            ParsedArgument::Option { name, value } => format!("{name}={value}"),
            ParsedArgument::Operand(word) => word,
            ParsedArgument::Wrong { why, .. } => format!("<{why}>"),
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
