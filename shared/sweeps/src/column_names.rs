//! Placeholders that name a column, such as `{sample}` and `{reads/.}`. They become numbered ones
//! before any value is filled in. Pure.

use anyhow::{bail, ensure};
use lote_types::parse::braces::{Braced, find_braced, replace_braced};
use lote_types::parse::parallel_placeholders::{Placeholder, column_index};
use std::collections::BTreeSet;

/// The endings that select a part of a path. The empty one is first, because a name may itself end
/// in a dot.
const MODIFIERS: [&str; 5] = ["", "/.", "//", "/", "."];
/// From this length on, a name with two typos is still recognised.
const LONG_NAME_BYTES: usize = 8;
/// The words with which a statement of awk begins.
const AWK_STATEMENTS: [&str; 9] =
    ["break", "continue", "delete", "exit", "getline", "next", "nextfile", "print", "printf"];

/// The texts in braces that a template does not escape. `${name}` belongs to a shell.
fn find_active(template: &str) -> impl Iterator<Item = Braced<'_>> {
    find_braced(template).filter(|braced| !braced.is_escaped() && !braced.is_after('$'))
}

/// Whether a text in braces is likely meant as a column's name, and not as code or JSON.
fn is_meant_as_name(braced: &Braced<'_>, names: &[String]) -> bool {
    let name = braced.inside.trim_end_matches(['/', '.']);
    let is_word = name.starts_with(|letter: char| letter.is_alphabetic() || letter == '_')
        && name.chars().all(|letter| letter.is_alphanumeric() || "_-. ".contains(letter));
    let is_statement =
        name.split_whitespace().next().is_some_and(|word| AWK_STATEMENTS.contains(&word));

    !is_statement
        && !braced.is_after('%')
        && !braced.is_after('$')
        && (is_word || find_similar(braced.inside, names).is_some())
}

/// The columns that a text in braces names, and its modifier. Case counts only if it tells columns
/// apart.
fn find_columns(braced: &Braced<'_>, names: &[String]) -> Option<(Vec<usize>, &'static str)> {
    if Placeholder::parse(braced.inside).is_some() || braced.is_after('$') {
        return None;
    }

    MODIFIERS.into_iter().find_map(|modifier| {
        let name = braced.inside.strip_suffix(modifier)?;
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
fn find_similar<'a>(inside: &str, names: &'a [String]) -> Option<&'a str> {
    let typed = letters_and_digits(inside.split(['/', '%', '#']).next()?);
    if !typed.contains(char::is_alphabetic) || inside.contains(['"', '$', '+', '=', ';', ',', ':'])
    {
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

/// A template that has each active text in braces of `templates` once, and nothing else.
pub(crate) fn without_repetitions(templates: &[&str]) -> String {
    let mut seen = BTreeSet::new();
    let active = templates.iter().flat_map(|template| find_active(template));
    let distinct = active.map(|braced| braced.text).filter(|text| seen.insert(*text));
    distinct.collect::<Vec<_>>().join(" ")
}

pub fn count_known(template: &str, names: &[String]) -> usize {
    find_active(template).filter(|braced| find_columns(braced, names).is_some()).count()
}

/// The placeholders that select one of `width` columns, each with its index, or with `None` if
/// there is no such column.
pub fn used_columns<'a>(
    template: &'a str,
    names: &[String],
    width: usize,
) -> anyhow::Result<Vec<(&'a str, Option<usize>)>> {
    let mut used = Vec::new();
    for braced in find_active(template) {
        let text = braced.innermost();
        if let Some((columns, _)) = find_columns(&braced, names) {
            ensure!(
                columns.len() == 1,
                "several columns are called `{text}`; use a number, such as `{{{}}}`",
                columns[0] + 1
            );
            used.push((text, Some(columns[0])));
        } else if let Some(column) = Placeholder::of(&braced).and_then(Placeholder::column) {
            used.push((text, column_index(column, width)));
        }
    }
    Ok(used)
}

/// Refuses a name that is no column. `names` is `None` for columns that do not come from `--table`.
pub fn check_names(template: &str, names: Option<&[String]>) -> anyhow::Result<()> {
    let known = names.unwrap_or_default();
    let is_unknown = |braced: &Braced<'_>| {
        find_columns(braced, known).is_none() && is_meant_as_name(braced, known)
    };
    let Some(unknown) = find_active(template).find(is_unknown) else { return Ok(()) };

    let columns = match names {
        None => "use --table FILE to refer to columns by name.".to_owned(),
        Some([]) => "the table has no header.".to_owned(),
        Some(names) => format!("the table has `{}`.", names.join("`, `")),
    };
    let similar = find_similar(unknown.inside, known);
    let guess = similar.map(|name| format!(" Did you mean `{{{name}}}`?")).unwrap_or_default();
    let text = unknown.innermost();
    bail!(
        "there is no column `{text}`; {columns}{guess} To pass this text to the command, write \
         `{{{text}}}`"
    )
}

/// Replaces each name by the number of its column, and the doubled braces of a name by single ones.
pub fn replace_names_with_numbers(template: &str, names: &[String]) -> String {
    replace_braced(template, |braced| match find_columns(braced, names) {
        Some((columns, modifier)) if !braced.is_escaped() => {
            Some(braced.with_inside(&format!("{}{modifier}", columns[0] + 1)))
        }
        found => {
            let is_name = found.is_some() || is_meant_as_name(braced, names);
            (is_name && braced.is_escaped()).then(|| braced.with_value(""))
        }
    })
}

/// Gives the numbered placeholders in a message the names of their columns again.
pub fn restore_names(message: &str, names: &[String]) -> String {
    replace_braced(message, |braced| {
        let Placeholder::Value(Some(column), modifier) = Placeholder::of(braced)? else {
            return None;
        };
        let name = &names[column_index(column, names.len())?];
        let is_usable =
            !name.is_empty() && names.iter().filter(|other| *other == name).count() == 1;
        let is_replaced = is_usable && !braced.is_escaped();
        is_replaced.then(|| braced.with_inside(&format!("{name}{modifier}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_word_is_refused_unless_it_is_code() {
        let names = ["sample", "n"].map(str::to_owned);
        for word in ["{smaple}.fq", "{genome/.}", "{{{printer}}}"] {
            assert!(check_names(word, Some(&names)).is_err(), "{word}");
        }

        let code = "${word} %{http_code} {print} {print NF} {next} {n++} {a,b} {{.Name}}";
        let template = format!("{code} {}", "{Sample/} {{sample}} {{other}} {{{n}}}");
        check_names(&template, Some(&names)).unwrap();
        let replaced = replace_names_with_numbers(&template, &names);
        assert_eq!(replaced.strip_prefix(code), Some(" {1/} {sample} {other} {{{2}}}"));
        assert_eq!(restore_names("{1/} {2} {3} {{1}} {}", &names), "{sample/} {n} {3} {{1}} {}");
    }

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
            assert_eq!(find_similar(&braced[1..braced.len() - 1], &names), expected, "{braced}");
        }
    }
}
