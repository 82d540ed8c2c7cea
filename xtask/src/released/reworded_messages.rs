//! Updates the messages that a release's tests quote, where their wording has changed since.

use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

const TABLE: &str = include_str!("../../../tests/released/reworded_messages.tsv");

/// One string literal of a test file, and its replacement.
struct Rewording<'a> {
    file: &'a str,
    released: &'a str,
    current: &'a str,
}

/// Replaces the literals in the test files of `tests_dir`.
pub fn update(tests_dir: &Path) -> Result<()> {
    for Rewording { file, released, current } in parse(TABLE)? {
        // Not every release has every file.
        let path = tests_dir.join(file);
        if !path.exists() {
            continue;
        }

        fs::read_to_string(&path)
            .and_then(|text| fs::write(&path, text.replace(released, current)))
            .with_context(|| format!("could not update {}", path.display()))?;
    }
    Ok(())
}

fn parse(table: &str) -> Result<Vec<Rewording<'_>>> {
    let mut rewordings = Vec::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = line.split('\t').collect();
        let [file, released, current] = columns[..] else {
            anyhow::bail!("a line of reworded_messages.tsv does not have three columns: {line}");
        };
        rewordings.push(Rewording { file, released, current });
    }
    Ok(rewordings)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A whole literal cannot match code, so the table can change nothing but texts.
    #[test]
    fn the_table_replaces_only_whole_string_literals() {
        let is_literal = |text: &str| {
            text.trim_start_matches(['r', 'f']).starts_with('"') && text.ends_with('"')
        };

        for Rewording { released, current, .. } in parse(TABLE).unwrap() {
            assert!(is_literal(released) && is_literal(current), "{released}, {current}");
        }
    }
}
