//! The inputs of a list of tasks: the lines of `--each`, the rows of `--table`, or the arguments
//! after `:::`, by the rules of GNU parallel.

mod list_file;
pub mod table_rows;

pub use self::list_file::STDIN;
use self::list_file::{ListFormat, check_row_count, display_name, read_bytes, read_text};
use anyhow::{Context, ensure};
use lote_api::job_control::size_limits::{LIST_ROWS_MAX, LIST_TASKS_MAX};
use lote_sweeps::table::{self, Header, InputTable};
use lote_terminal::note;
use lote_terminal::output::one_line;
pub use lote_types::parse::parallel_placeholders::SweepList;
use lote_types::spec::table_row::TableVersion;
use std::ffi::OsStr;
use std::path::Path;

/// Maximum total number of values in all tasks.
const VALUES_MAX: usize = 20_000_000;
/// GNU parallel has its own `:::` lists, so its command line is passed on unchanged.
const PARALLEL: &str = "parallel";
const WORKBOOK_EXTENSIONS: [&str; 3] = ["xlsx", "ods", "numbers"];

/// The lines of a file; `-` is standard input. With a separator they have columns.
pub(crate) fn read_each_file(
    file: &Path,
    separator: Option<&str>,
    header: Header,
    templates: &[&str],
    rows_max: usize,
) -> anyhow::Result<Vec<Vec<String>>> {
    let text = read_text(file, header.known_lines(), rows_max).context("--each")?;
    let option = format!("--each {}", file.display());
    let (rows, warnings) =
        table::parse(&text, separator, header, templates).context(option.clone())?;

    for warning in warnings {
        note!("{option}: {}", one_line(&warning));
    }
    Ok(rows)
}

/// Reads the file of `--table`. `templates` are the texts that may name its columns.
pub(in crate::submit) fn read_table_file(
    file: &Path,
    separator: Option<&str>,
    header: Option<Header>,
    templates: &[&str],
    rows_max: usize,
) -> anyhow::Result<(InputTable, Option<TableVersion>)> {
    let option = format!("--table {}", file.display());
    let is_workbook = |extension: &OsStr| {
        WORKBOOK_EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
    };
    ensure!(
        !file.extension().is_some_and(is_workbook),
        "{option}: the file is a spreadsheet workbook; save the sheet as CSV"
    );

    let header_lines = header.unwrap_or(Header::Present).known_lines();
    let text = read_text(file, header_lines, rows_max).context("--table")?;
    let sheet = InputTable::parse(&text, separator, header, templates)
        .map_err(|error| table::explain_json(&text).unwrap_or(error))
        .context(option.clone())?;
    for warning in &sheet.warnings {
        note!("{option}: {}", one_line(warning));
    }
    Ok((sheet, table_rows::version_of(file, &text)))
}

/// All lines of a file, including the empty ones.
pub(in crate::submit) fn read_lines(file: &Path) -> anyhow::Result<Vec<String>> {
    let text = read_text(file, 0, LIST_ROWS_MAX)?;
    // Empty lines were not counted while reading, but they take memory here.
    check_row_count(&display_name(file), text.lines().count(), LIST_ROWS_MAX)?;
    ensure!(!text.trim().is_empty(), "{} has no lines", display_name(file));
    Ok(text.lines().map(str::to_owned).collect())
}

/// The lines of a file that are not empty.
fn read_values(file: &Path) -> anyhow::Result<Vec<String>> {
    let mut lines = read_lines(file)?;
    let line_count = lines.len();
    lines.retain(|line| !line.trim().is_empty());

    if lines.len() < line_count {
        let skipped_count = line_count - lines.len();
        let noun = if skipped_count == 1 { "line" } else { "lines" };
        note!(
            "skipped {skipped_count} empty {noun} in {}; to give a task an empty value, use `::: \
             ''`",
            display_name(file)
        );
    }
    Ok(lines)
}

/// The values of a file for `-0`. They stay exactly as they are.
pub(in crate::submit) fn read_null_terminated(file: &Path) -> anyhow::Result<Vec<String>> {
    let bytes = read_bytes(file, ListFormat::NullTerminated, LIST_ROWS_MAX)?;
    ensure!(
        bytes.contains(&0) || !bytes.ends_with(b"\n"),
        "-0: {} has lines and no NUL separators; create the file with `find -print0`, or use \
         --each without -0",
        display_name(file)
    );

    let mut values = Vec::new();
    for value in bytes.split(|byte| *byte == 0).filter(|value| !value.is_empty()) {
        let text = str::from_utf8(value)
            .with_context(|| format!("-0: `{}` is not valid UTF-8", value.escape_ascii()))?;
        values.push(text.to_owned());
    }

    ensure!(!values.is_empty(), "-0: {} has no values", display_name(file));
    Ok(values)
}

pub fn is_list_separator(word: &str) -> bool {
    [":::", ":::+", "::::", "::::+"].contains(&word)
}

/// Splits a command from its lists; `None` if it has none.
fn split_lists(words: &[String]) -> Option<(&[String], &[String])> {
    let is_parallel =
        |word: &String| Path::new(word).file_name().is_some_and(|name| name == PARALLEL);
    let (command, lists) = words.split_at(words.iter().position(|word| is_list_separator(word))?);
    (!command.iter().any(is_parallel)).then_some((command, lists))
}

pub(in crate::submit) fn has_lists(command: &[String]) -> bool {
    split_lists(command).is_some()
}

/// Whether standard input is among the files after a `::::`.
pub(in crate::submit) fn names_stdin(command: &[String]) -> bool {
    list_files(command).any(|file| file == STDIN)
}

/// The words after each `::::`.
pub fn list_files(command: &[String]) -> impl Iterator<Item = &String> {
    let lists = command.chunk_by(|_, next| !is_list_separator(next));
    lists.filter(|list| list[0].starts_with("::::")).flat_map(|list| &list[1..])
}

/// Reads the lists after `:::` (words) and `::::` (files with one value per line). A list with a
/// `+` is paired with the list just before it; all other lists are combined in every possible way.
/// `None`: the command has no list.
pub fn from_command(command: &[String]) -> anyhow::Result<Option<SweepList>> {
    from_command_with(command, read_values)
}

/// Like [`from_command`], with another way to read the files after `::::`.
pub(in crate::submit) fn from_command_with(
    command: &[String],
    read: fn(&Path) -> anyhow::Result<Vec<String>>,
) -> anyhow::Result<Option<SweepList>> {
    let Some((command, mut rest)) = split_lists(command) else { return Ok(None) };

    // A group is a list with the lists that are paired with it: one row of values for each
    // position.
    let mut groups: Vec<Vec<Vec<String>>> = Vec::new();
    while let Some((separator, following)) = rest.split_first() {
        let end =
            following.iter().position(|word| is_list_separator(word)).unwrap_or(following.len());
        let words = following[..end].to_vec();
        ensure!(!words.is_empty(), "`{separator}` needs at least one argument after it");
        rest = &following[end..];

        let sources = if separator.starts_with("::::") {
            words
                .iter()
                .map(|file| read(Path::new(file)))
                .collect::<anyhow::Result<Vec<_>>>()
                .context("::::")?
        } else {
            vec![words]
        };

        for source in sources {
            let group = match groups.pop_if(|_| separator.ends_with('+')) {
                Some(before) => zip_rows(before, source, separator)?,
                None => source.into_iter().map(|value| vec![value]).collect(),
            };
            groups.push(group);
        }
    }

    Ok(Some(SweepList {
        command: command.to_vec(),
        entries: cartesian_product(&groups)?,
        appends_values: true,
    }))
}

/// Combines each of the rows with the command's lists, if it has any.
pub(in crate::submit) fn combine(
    rows: Vec<Vec<String>>,
    command: &[String],
) -> anyhow::Result<SweepList> {
    let Some(lists) = from_command(command)? else {
        return Ok(SweepList { command: command.to_vec(), entries: rows, appends_values: true });
    };

    let first_separator = &command[lists.command.len()];
    ensure!(
        !first_separator.ends_with('+'),
        "`{first_separator}` cannot pair values with stored files; write the pairs into a --table"
    );
    Ok(SweepList { entries: cartesian_product(&[rows, lists.entries])?, ..lists })
}

/// Combines each row of each group with all rows of the others. The last group changes fastest. No
/// group is empty.
fn cartesian_product(groups: &[Vec<Vec<String>>]) -> anyhow::Result<Vec<Vec<String>>> {
    let count = groups.iter().map(Vec::len).fold(1, usize::saturating_mul);
    ensure!(
        count <= LIST_TASKS_MAX,
        "the lists would create {count} tasks, but a job may have at most {LIST_TASKS_MAX}; split \
         the lists"
    );

    let values = count * groups.iter().map(|rows| rows[0].len()).sum::<usize>();
    ensure!(
        values <= VALUES_MAX,
        "the tasks have {values} values in total, but a job may have at most {VALUES_MAX}; split \
         the lists"
    );

    let entry = |number: usize| {
        let mut repeats = count;
        let rows = groups.iter().map(|rows| {
            repeats /= rows.len();
            &rows[number / repeats % rows.len()]
        });
        rows.flatten().cloned().collect()
    };
    Ok((0..count).map(entry).collect())
}

/// Appends each value to the row with the same index.
fn zip_rows(
    mut rows: Vec<Vec<String>>,
    values: Vec<String>,
    separator: &str,
) -> anyhow::Result<Vec<Vec<String>>> {
    ensure!(
        rows.len() == values.len(),
        "`{separator}` would pair {} values with {}, so some would get no task; give both lists \
         the same length",
        values.len(),
        rows.len()
    );

    for (row, value) in rows.iter_mut().zip(values) {
        row.push(value);
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(line: &str) -> Vec<String> {
        let command: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let list = from_command(&command).unwrap().unwrap();
        list.entries().map(|entry| entry.command.join("|")).collect()
    }

    proptest::proptest! {
        /// `:::` multiplies the tasks, and `:::+` pairs its list with the one before it.
        #[test]
        fn lists_lose_no_task(
            lists in proptest::collection::vec((1..4_usize, proptest::bool::ANY), 1..5)
        ) {
            let (mut line, mut groups) = ("run".to_owned(), Vec::new());
            for (at, (length, pairs)) in lists.iter().enumerate() {
                if !*pairs || groups.is_empty() {
                    groups.push(*length);
                }
                line += if *pairs && at > 0 { " :::+" } else { " :::" };
                line.extend((0..groups[groups.len() - 1]).map(|number| format!(" {at}.{number}")));
            }
            let tasks: std::collections::BTreeSet<String> = all(&line).into_iter().collect();
            proptest::prop_assert_eq!(tasks.len(), groups.iter().product::<usize>(), "{}", line);
            proptest::prop_assert!(
                tasks.iter().all(|task| task.split('|').count() == 1 + lists.len())
            );
        }
    }

    #[test]
    fn words_behind_colons_are_as_with_parallel() {
        for (line, expected) in [
            ("gzip ::: a.txt b", &["gzip|a.txt", "gzip|b"][..]),
            ("convert {} {.}.png ::: in/a.x.jpg", &["convert|in/a.x.jpg|in/a.x.png"]),
            ("x {/} {//} {/.} ::: in/a.jpg b /c", &["x|a.jpg|in|a", "x|b|.|b", "x|c|/|c"]),
            ("x {.} ::: a.b/c", &["x|a.b/c"]),
            ("x {2}-{1} ::: a b ::: 1 2", &["x|1-a", "x|2-a", "x|1-b", "x|2-b"]),
            ("x ::: a b ::: 1", &["x|a|1", "x|b|1"]),
            ("x {} -{}- ::: a ::: 1", &["x|a|1|-a 1-"]),
            ("x {1} {2/.} ::: a b :::+ 1/x.y 2", &["x|a|x", "x|b|2"]),
            ("x {#} {3} ${HOME} {a} ::: a", &["x|1||${HOME}|{a}"]),
            ("x {#} ::: a", &["x|1"]),
            ("x ::: a b ::: 1 2 :::+ p q", &["x|a|1|p", "x|a|2|q", "x|b|1|p", "x|b|2|q"]),
            ("x ::: a b :::+ 1 2 ::: y z", &["x|a|1|y", "x|a|1|z", "x|b|2|y", "x|b|2|z"]),
            ("x :::+ a b", &["x|a", "x|b"]),
            ("x {-1} {0} ::: a ::: b", &["x|b|"]),
            ("x {//} ::: a//b / //a a/b/", &["x|a", "x|/", "x|/", "x|a"]),
            ("x {.} {/} {//} ::: .rc d/ a.", &["x||.rc|.", "x|d/||.", "x|a|a.|."]),
        ] {
            assert_eq!(all(line), expected, "{line}");
        }
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(
            from_command(&words("nice /usr/bin/parallel x ::: a")).unwrap(),
            None,
            "that is its own list"
        );
        assert!(
            from_command(&words("x :::"))
                .unwrap_err()
                .to_string()
                .contains("at least one argument")
        );
        let unequal = from_command(&words("x ::: a b c :::+ 1 2")).unwrap_err();
        assert!(unequal.to_string().contains("2 values with 3"), "{unequal}");
        let wide = format!("x{}{}", " ::: 0 1 2 3 4 5 6 7 8 9".repeat(6), " ::: a".repeat(200));
        assert!(from_command(&words(&wide)).unwrap_err().to_string().contains("values in total"));
    }

    #[test]
    fn lines_of_a_file_are_whole_unless_they_have_columns() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "0.1 42\n\n0.2 43\n").unwrap();
        let rows =
            |separator| read_each_file(file.path(), separator, Header::Absent, &[], 2).unwrap();
        assert_eq!(rows(None), [["0.1 42"], ["0.2 43"]]);
        assert_eq!(rows(Some(" ")), [["0.1", "42"], ["0.2", "43"]]);
    }
}
