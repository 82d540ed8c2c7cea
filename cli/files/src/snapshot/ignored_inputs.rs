//! Refuses a job that names a file which `.loteignore` keeps from its tasks. Such a task may well
//! succeed with a wrong result, as `cat missing | wc -l` does. Blocking.

use super::ignore_rules::{Exclusion, IGNORE_FILE};
use super::mentions::uncommented_words;
use super::python_environments::normalize;
use super::scan::FolderScan;
use super::{abbreviated_list, display_path};
use anyhow::ensure;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// These stand for `>` and `>>`, which would disappear between two words.
const REPLACES: &str = "\0";
const APPENDS: &str = "\u{1}";
/// The word after one of these names a file that a task does not read.
const OUTPUT_MARKERS: [&str; 4] = [REPLACES, APPENDS, "tee", "-o"];
/// So does the value of a long option with such a name, as in `--save` or `--save-to`.
const OUTPUT_OPTIONS: [&str; 5] = ["exclude", "out", "outfile", "output", "save"];

/// `scan` lists the folder in which the tasks start. `is_sent` tells whether they get a file there
/// in another way, given its relative path.
pub fn check(
    submission: &Submission,
    scan: &FolderScan,
    is_sent: impl Fn(&Path) -> bool,
) -> anyhow::Result<()> {
    let ignored = scan.excluded.iter().filter(|(_, exclusion)| *exclusion == Exclusion::Ignored);
    let ignored: BTreeSet<PathBuf> = ignored.map(|(path, _)| normalize(path)).collect();
    if ignored.is_empty() {
        return Ok(());
    }

    let root = normalize(&scan.root);
    let is_left_out = |name: &String| {
        let path = normalize(&root.join(name));
        path.ancestors().any(|part| ignored.contains(part))
            && path.is_file()
            && !path.strip_prefix(&root).is_ok_and(&is_sent)
    };

    let mut names = BTreeSet::new();
    if let SubmissionTasks::List { entries, .. } = &submission.tasks {
        for entry in entries {
            names.extend(input_words(&entry.command));
            // As a word of the command, the value has just been judged.
            let is_word = |text: &String| uncommented_words(text).any(|word| word == entry.name);
            if !entry.command.contains(&entry.name) && !entry.command.iter().any(is_word) {
                names.insert(entry.name.clone());
            }
        }
    } else {
        names.extend(input_words(&submission.command));
    }
    names.retain(is_left_out);

    ensure!(
        names.is_empty(),
        "the job names {}, which {IGNORE_FILE} leaves out of the copy of your folder; if tasks \
         read such a file, remove its line there, and if they only write it, move your copy away",
        abbreviated_list(names.into_iter().map(display_path))
    );
    Ok(())
}

/// The arguments and the words inside them, except those that name results.
fn input_words(command: &[String]) -> Vec<String> {
    let text = command.join(" ").replace(">>", &format!(" {APPENDS} "));
    let text = text.replace('>', &format!(" {REPLACES} "));
    let words = uncommented_words(&text).filter(|word| !word.is_empty());
    let arguments = command.iter().map(String::as_str);
    without_results(arguments).chain(without_results(words)).map(str::to_owned).collect()
}

/// Also leaves out a file that the line reads only after it has replaced it.
fn without_results<'a>(words: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    let mut previous = "";
    let mut replaced = BTreeSet::new();
    words.filter(move |&word| {
        let is_option_of_tee = previous == "tee" && ["-a", "--append"].contains(&word);
        let marker =
            std::mem::replace(&mut previous, if is_option_of_tee { APPENDS } else { word });
        if [REPLACES, "tee"].contains(&marker) {
            replaced.insert(word);
        }
        !precedes_result(marker) && !replaced.contains(word)
    })
}

fn precedes_result(word: &str) -> bool {
    let option = word.strip_prefix("--").filter(|name| !name.contains('='));
    let parts: Vec<&str> = option.unwrap_or_default().split(['-', '_']).collect();
    // `--exclude-from` reads its file, and `--save-best` may take no value.
    let names_path = matches!(parts[1..], [] | ["as" | "file" | "path" | "to"]);
    OUTPUT_MARKERS.contains(&word) || (OUTPUT_OPTIONS.contains(&parts[0]) && names_path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_only_written_is_no_input() {
        for (command, file, is_input) in [
            (&["wc", "a b.csv"][..], "a b.csv", true),
            (&["fit", "--data=a.csv"], "a.csv", true),
            (&["sh", "-c", "wc -l <a.csv"], "a.csv", true),
            (&["sh", "-c", "sort -o a.csv a.csv"], "a.csv", true),
            (&["sh", "-c", "fit 2>'a.csv'"], "a.csv", false),
            (&["sh", "-c", "fit | tee a.csv >>b.csv"], "b.csv", false),
            (&["sh", "-c", "date >a.csv; fit >>a.csv"], "a.csv", false),
            (&["fit", "--out", "a.csv"], "a.csv", false),
            (&["fit", "--save", "a.pt"], "a.pt", false),
            (&["fit", "--save_path=a.pt"], "a.pt", false),
            (&["fit", "--save=b.pt", "a.pt"], "a.pt", true),
            (&["tar", "--exclude", "a.pt"], "a.pt", false),
            (&["tar", "--exclude-from", "a.txt"], "a.txt", true),
            (&["sh", "-c", "fit | tee -a a.log"], "a.log", false),
            (&["sh", "-c", "fit >a.log; tail a.log"], "a.log", false),
            (&["sh", "-c", "fit >>a.log; wc a.log"], "a.log", true),
            (&["sh", "-c", "fit | tee -a a.log; wc a.log"], "a.log", true),
            (&["sh", "-c", "tail a.log; fit >a.log"], "a.log", true),
        ] {
            let words: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(input_words(&words).contains(&file.to_owned()), is_input, "{command:?}");
        }
    }
}
