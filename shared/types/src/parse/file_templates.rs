//! Fills the placeholders of `--input` and `--store` for each entry of a list.

use super::parallel_placeholders::{SweepEntry, fill_text, fill_with};
use crate::model::files::result_stamp::Digest;
use crate::spec::stored_job::{InputPath, is_folder};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The characters that have a meaning in the pattern of an output file.
const SPECIAL: [char; 4] = ['*', '?', '[', '$'];

/// The inputs and the patterns of results, with their placeholders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTemplates {
    pub inputs: Vec<String>,
    pub patterns: Vec<String>,
}

/// The files of one task, in place of the job's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryFiles {
    /// Identifies the entry in every version of its list.
    pub value: Digest,
    pub inputs: Vec<String>,
    pub patterns: Vec<String>,
}

/// Where the rows of a list come from, which decides what identifies a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowSource<'a> {
    /// All values of the row.
    List,
    /// The first cell if no other row has it, and otherwise all cells.
    Table,
    /// This container, and all values of the row, of which the first is a name in the container.
    Container(&'a str),
}

impl FileTemplates {
    /// Gives each entry the files for its row.
    pub fn fill(&self, entries: &mut [SweepEntry], rows: &[Vec<String>], source: RowSource<'_>) {
        let mut first_cells: BTreeMap<&String, usize> = BTreeMap::new();
        if source == RowSource::Table {
            for cell in rows.iter().filter_map(|row| row.first()) {
                *first_cells.entry(cell).or_default() += 1;
            }
        }

        for ((number, row), entry) in (1..).zip(rows).zip(entries) {
            let value = match (source, row.first()) {
                (RowSource::Container(container), _) => value_in_container(container, row),
                (_, Some(cell)) if first_cells.get(cell) == Some(&1) => Digest::of([cell]),
                _ => Digest::of(row),
            };

            let is_omitted = |template: &str| {
                InputPath::parse(template).is_placed() && lacks_file_name(template, row)
            };
            let inputs = self.inputs.iter().filter(|template| !is_omitted(template));
            let pattern = |template: &String| fill_with(template, row, number, escape);
            entry.files = Some(Box::new(EntryFiles {
                value,
                inputs: inputs.map(|template| fill_input(template, row, number)).collect(),
                patterns: self.patterns.iter().map(pattern).collect(),
            }));
        }
    }
}

/// The value of a row of [`RowSource::Container`].
pub fn value_in_container(container: &str, row: &[impl AsRef<str>]) -> Digest {
    Digest::of([container].into_iter().chain(row.iter().map(AsRef::as_ref)))
}

fn fill_input(template: &str, row: &[String], number: usize) -> String {
    let path = fill_text(template, row, number);
    // `{//}` is `.` for a file without a folder.
    if template.contains("/./") { path } else { path.replace("/./", "/") }
}

/// Whether the input names a folder only because a cell is empty.
fn lacks_file_name(template: &str, row: &[String]) -> bool {
    let names_folder = |fill: fn(String) -> String| {
        is_folder(InputPath::parse(&fill_with(template, row, 1, fill)).name)
    };
    names_folder(|value| value)
        && !names_folder(|value| if value.is_empty() { "name".to_owned() } else { value })
}

/// Makes the pattern that matches only this text.
fn escape(text: String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if SPECIAL.contains(&character) {
            escaped.extend(['[', character, ']']);
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// The path that a pattern names; `None` if it has wildcards or variables, or ends in `/`.
pub fn literal_path(pattern: &str) -> Option<String> {
    if pattern.ends_with('/') {
        return None;
    }

    let mut path = String::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character == '[' {
            path.push(characters.next().filter(|escaped| *escaped != '!')?);
            characters.next().filter(|closing| *closing == ']')?;
        } else if SPECIAL.contains(&character) {
            return None;
        } else {
            path.push(character);
        }
    }

    let parts: Vec<&str> = path.split('/').filter(|part| !["", "."].contains(part)).collect();
    (!parts.is_empty()).then(|| parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parallel_placeholders::SweepList;

    fn filled(rows: &[&[&str]], source: RowSource<'_>) -> Vec<EntryFiles> {
        let to_row = |row: &&[&str]| row.iter().map(|cell| (*cell).to_owned()).collect();
        let rows: Vec<Vec<String>> = rows.iter().map(to_row).collect();
        let list = SweepList { command: Vec::new(), entries: rows.clone(), appends_values: true };
        let templates = FileTemplates {
            inputs: vec!["in/{1//}/{1/}".to_owned()],
            patterns: vec!["{1.}.png".to_owned(), "{1.}-*".to_owned()],
        };

        let mut entries: Vec<SweepEntry> = list.entries().collect();
        templates.fill(&mut entries, &rows, source);
        entries.into_iter().map(|entry| *entry.files.unwrap()).collect()
    }

    #[test]
    fn values_stay_literal_in_patterns() {
        let files = filled(&[&["2025/[a] $HOME*?.jpg"], &["{}.jpg"]], RowSource::List);
        assert_eq!(files[0].inputs, ["in/2025/[a] $HOME*?.jpg"]);
        assert_eq!(literal_path(&files[0].patterns[0]).unwrap(), "2025/[a] $HOME*?.png");
        assert_eq!(literal_path(&files[0].patterns[1]), None);
        assert_eq!(files[1].inputs, ["in/{}.jpg"]);
    }

    #[test]
    fn an_empty_cell_omits_only_an_input_that_is_placed() {
        let rows = ["a", "folder/", ""].map(|cell| vec![cell.to_owned()]).to_vec();
        let list = SweepList { command: Vec::new(), entries: rows.clone(), appends_values: true };
        let inputs = [".=lote:other/{1}", "reads/{1}", "genome/"].map(str::to_owned).to_vec();
        let templates = FileTemplates { inputs, patterns: Vec::new() };

        let mut entries: Vec<SweepEntry> = list.entries().collect();
        templates.fill(&mut entries, &rows, RowSource::Table);
        assert_eq!(entries[1].files.as_ref().unwrap().inputs.len(), 3);
        assert_eq!(entries[2].files.as_ref().unwrap().inputs, ["reads/", "genome/"]);
    }

    #[test]
    fn only_the_path_of_one_file_is_literal() {
        assert_eq!(literal_path("./a//b").as_deref(), Some("a/b"));
        for pattern in ["out/", ".", "a[bc]", "$NAME.txt", "**/x"] {
            assert_eq!(literal_path(pattern), None, "{pattern}");
        }
    }

    #[test]
    fn a_unique_first_cell_identifies_a_row() {
        let before = filled(&[&["a", "1"], &["b", "1"], &["b", "2"]], RowSource::Table);
        let after = filled(&[&["b", "3"], &["b", "1"], &["a", "9"]], RowSource::Table);
        assert_eq!((before[0].value, before[1].value), (after[2].value, after[1].value));
        assert_ne!(before[2].value, after[0].value);

        let in_container = |name| filled(&[&["a"]], RowSource::Container(name))[0].value;
        assert_ne!(in_container("one"), in_container("two"));
    }
}
