//! Refuses a job that names a file which `.loteignore` keeps from its tasks. Such a task may well
//! succeed with a wrong result, as `cat missing | wc -l` does. Blocking.

use super::ignore_rules::{Exclusion, IGNORE_FILE};
use super::python_environments::normalize;
use super::scan::FolderScan;
use super::warnings::uncommented_words;
use super::{abbreviated_list, display_path};
use anyhow::ensure;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The word after one of these names a result, whose earlier version a task does not need.
const OUTPUT_MARKERS: [&str; 5] = [REDIRECTION, "tee", "-o", "--out", "--output"];
/// Stands for `>`, which would disappear between two words.
const REDIRECTION: &str = "\0";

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
            names.insert(entry.name.clone());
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
    let text = command.join(" ").replace('>', &format!(" {REDIRECTION} "));
    let words = uncommented_words(&text).filter(|word| !word.is_empty());
    let arguments = command.iter().map(String::as_str);
    without_results(arguments).chain(without_results(words)).map(str::to_owned).collect()
}

fn without_results<'a>(words: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    let mut previous = "";
    words.filter(move |word| !OUTPUT_MARKERS.contains(&std::mem::replace(&mut previous, word)))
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
        ] {
            let words: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(input_words(&words).contains(&file.to_owned()), is_input, "{command:?}");
        }
    }
}
