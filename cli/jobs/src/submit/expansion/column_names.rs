//! Placeholders that name a column, such as `{sample}` and `{reads/.}`. They become numbered ones
//! before any value is filled in. Pure.

use anyhow::ensure;
use lote_types::parse::parallel_placeholders::placeholders;

/// The endings that select a part of a path. The empty one is first, because a name may itself end
/// in a dot.
const MODIFIERS: [&str; 5] = ["", "/.", "//", "/", "."];
/// From this length on, a name with two typos is still recognised.
const LONG_NAME_BYTES: usize = 8;

/// The texts in braces, including the braces, with their positions. `${name}` belongs to a shell.
pub fn find_braced(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.match_indices('{').filter(|(position, _)| !text[..*position].ends_with('$')).filter_map(
        |(position, _)| {
            let end = position + 1 + text[position + 1..].find(['{', '}'])?;
            text[end..].starts_with('}').then(|| (position, &text[position..=end]))
        },
    )
}

/// Whether a text in braces is a placeholder that needs no header.
pub fn is_built_in(braced: &str) -> bool {
    placeholders(braced).next().is_some()
}

/// Whether a text in braces is likely meant as a column's name, and not as code or JSON.
pub fn looks_like_name(braced: &str) -> bool {
    let name = braced.trim_matches(['{', '}']).trim_end_matches(['/', '.']);
    name.starts_with(char::is_alphabetic)
        && !name.starts_with("print")
        && name.chars().all(|letter| letter.is_alphanumeric() || "_- ".contains(letter))
}

/// The columns that a text in braces names, and its modifier. Case counts only if it tells columns
/// apart.
fn find_columns(braced: &str, names: &[String]) -> Option<(Vec<usize>, &'static str)> {
    if is_built_in(braced) {
        return None;
    }

    MODIFIERS.into_iter().find_map(|modifier| {
        let name = braced.trim_matches(['{', '}']).strip_suffix(modifier)?;
        let mut columns: Vec<usize> = (0..names.len())
            .filter(|column| names[*column].trim().to_lowercase() == name.to_lowercase())
            .collect();

        if columns.iter().any(|column| names[*column] == name) {
            columns.retain(|column| names[*column] == name);
        }
        (!columns.is_empty()).then_some((columns, modifier))
    })
}

/// The name that a text in braces most likely misspells, as `{Sample.Nmae}` and `{read1}` do, or
/// that it extends by a modifier that does not exist, as `{reads/..}` does.
pub fn find_similar<'a>(braced: &str, names: &'a [String]) -> Option<&'a str> {
    let inside = braced.trim_matches(['{', '}']);
    let typed = letters_and_digits(inside.split(['/', '%', '#']).next()?);
    if !typed.contains(char::is_alphabetic) || inside.contains(['"', '$']) {
        return None;
    }

    let typos_max = if typed.len() < LONG_NAME_BYTES { 1 } else { 2 };
    let count_typos = |name: &String| {
        let known = letters_and_digits(name);
        let is_comparable = known.len().abs_diff(typed.len()) <= typos_max;
        is_comparable.then(|| strsim::osa_distance(&typed, &known))
    };
    let candidates = names.iter().filter_map(|name| Some((count_typos(name)?, name.as_str())));
    let (typos, name) = candidates.min()?;
    (typos <= typos_max && typos < typed.len()).then_some(name)
}

fn letters_and_digits(name: &str) -> String {
    name.chars().filter(|letter| letter.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

pub fn count_known(template: &str, names: &[String]) -> usize {
    find_braced(template).filter(|(_, text)| find_columns(text, names).is_some()).count()
}

/// The placeholders that select one of `width` columns, each with its index, or with `None` if
/// there is no such column.
pub fn used_columns<'a>(
    template: &'a str,
    names: &[String],
    width: usize,
) -> anyhow::Result<Vec<(&'a str, Option<usize>)>> {
    let mut used = Vec::new();
    for (_, text) in find_braced(template) {
        if let Some((columns, _)) = find_columns(text, names) {
            ensure!(
                columns.len() == 1,
                "several columns are called `{text}`; use a number, such as `{{{}}}`",
                columns[0] + 1
            );
            used.push((text, Some(columns[0])));
        } else if let Some((_, Some(number))) = placeholders(text).next() {
            let index = if number < 0 {
                width.checked_add_signed(number)
            } else {
                number.unsigned_abs().checked_sub(1)
            };
            used.push((text, index.filter(|index| *index < width)));
        }
    }
    Ok(used)
}

/// Replaces each name by the number of its column.
pub fn replace_names_with_numbers(template: &str, names: &[String]) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for (position, text) in find_braced(template) {
        if let Some((columns, modifier)) = find_columns(text, names) {
            result += &format!("{}{{{}{modifier}}}", &template[copied..position], columns[0] + 1);
            copied = position + text.len();
        }
    }
    result + &template[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_miss_names_its_column() {
        let names = ["Sample.Name", "read_1", "read_2", "size (MB)", "n"].map(str::to_owned);
        for (braced, expected) in [
            ("{Sample.Nmae}", Some("Sample.Name")),
            ("{ sample name }", Some("Sample.Name")),
            ("{read2}", Some("read_2")),
            ("{read_1/..}", Some("read_1")),
            ("{read_1%.gz}", Some("read_1")),
            ("{size(MB)/.}", Some("size (MB)")),
            ("{print}", None),
            ("{x}", None),
            ("{1,2}", None),
            ("{\"n\": 1}", None),
        ] {
            assert_eq!(find_similar(braced, &names), expected, "{braced}");
        }
    }
}
