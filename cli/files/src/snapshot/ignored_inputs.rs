//! Refuses a job that names a file which `.loteignore` keeps from its tasks. Such a task may well
//! succeed with a wrong result, as `cat missing | wc -l` does. Blocking.

use super::ignore_rules::{Exclusion, IGNORE_FILE};
use super::mentions;
use super::python_environments::normalize;
use super::scan::FolderScan;
use super::{abbreviated_list, display_path};
use anyhow::ensure;
use lote_api::job_control::submission::{Submission, SubmissionTasks};
use lote_sweeps::programs::{find_shell_script, program_name};
use lote_sweeps::shell_line::{RedirectionKind, ShellLine};
use lote_terminal::note;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The names in one task's command, by what the task does with them.
#[derive(Debug, Default)]
struct NamedFiles {
    /// The operands of its programs, and the sources of `<`.
    read: BTreeSet<String>,
    /// The names after an option or inside an argument. Only the program knows what they mean.
    unclear: BTreeSet<String>,
    written: BTreeSet<String>,
    /// The written files whose earlier content is gone, so that the task does not need it.
    replaced: BTreeSet<String>,
}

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

    let (mut read, mut unclear) = find_names(submission);
    read.retain(is_left_out);
    ensure!(
        read.is_empty(),
        "the job names {}, which {IGNORE_FILE} leaves out of the copy of your folder; if tasks \
         read such a file, remove its line there, and if they only write it, move your copy away",
        abbreviated_list(read.into_iter().map(display_path))
    );

    unclear.retain(is_left_out);
    if !unclear.is_empty() {
        note!(
            "warning: the tasks cannot read {}, which {IGNORE_FILE} leaves out of the copy of your \
             folder; if they need such a file, remove its line there",
            abbreviated_list(unclear.into_iter().map(display_path))
        );
    }
    Ok(())
}

/// Returns the names that the job's tasks read, and those that they may read.
fn find_names(submission: &Submission) -> (BTreeSet<String>, BTreeSet<String>) {
    let SubmissionTasks::List { entries, .. } = &submission.tasks else {
        let NamedFiles { read, unclear, .. } = NamedFiles::of(&submission.command);
        return (read, unclear);
    };

    let mut read = BTreeSet::new();
    let mut unclear = BTreeSet::new();
    for entry in entries {
        let names = NamedFiles::of(&entry.command);
        // A value that the command does not show reaches the task in a variable.
        if !names.unclear.contains(&entry.name) && !names.written.contains(&entry.name) {
            read.insert(entry.name.clone());
        }
        read.extend(names.read);
        unclear.extend(names.unclear);
    }
    (read, unclear)
}

impl NamedFiles {
    fn of(command: &[String]) -> NamedFiles {
        let mut names = NamedFiles::default();
        let line = find_shell_script(command).map(|code| (code, ShellLine::parse(code)));
        match line.filter(|(_, line)| line.has_known_structure()) {
            Some((code, line)) => {
                let mut around = command.to_vec();
                around.iter_mut().filter(|word| *word == code).for_each(String::clear);
                names.add_command(&around);
                names.add_line(&line);
            }
            None => names.add_command(command),
        }
        names
    }

    fn add_line(&mut self, line: &ShellLine<'_>) {
        self.read.extend(line.loop_words().iter().cloned());

        // A redirection of a compound command may follow the last simple one.
        for position in 0..=line.commands().len() {
            if let Some(words) = line.commands().get(position) {
                self.add_command(words);
            }

            for redirection in line.redirections().iter().filter(|it| it.position == position) {
                let name = &redirection.target;
                match redirection.kind {
                    RedirectionKind::Read => self.add_read(name),
                    kind => self.add_written(name, kind == RedirectionKind::Replace),
                }
            }
        }
    }

    fn add_command(&mut self, words: &[String]) {
        let is_option = |word: &String| word.starts_with('-');
        if let [program, arguments @ ..] = words
            && program_name(program) == "tee"
        {
            let replaces = !arguments.iter().any(is_option);
            arguments.iter().for_each(|name| self.add_written(name, replaces));
            return;
        }

        let mut follows_option = false;
        for word in words {
            if !follows_option && !is_option(word) {
                self.add_read(word);
            }
            let mut parts = mentions::words(word);
            parts.push(word.clone());
            self.unclear.extend(parts.into_iter().filter(|name| !self.replaced.contains(name)));
            follows_option = is_option(word) && !word.contains('=');
        }
    }

    fn add_read(&mut self, name: &str) {
        if !self.replaced.contains(name) {
            self.read.insert(name.to_owned());
        }
    }

    fn add_written(&mut self, name: &str, replaces: bool) {
        self.written.insert(name.to_owned());
        if replaces {
            self.replaced.insert(name.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operands_and_the_sources_of_redirections_count_as_read() {
        for (command, expected) in [
            (&["wc", "a"][..], "read"),
            (&["fit", "--save=b", "a"], "read"),
            (&["sh", "-c", "wc -l <'a'"], "read"),
            (&["sh", "-c", "sort -o a a"], "read"),
            (&["sh", "-c", "for f in a b; do wc $f; done"], "read"),
            (&["sh", "-c", "while read x; do :; done <a"], "read"),
            (&["sh", "-c", "wc $1", "sh", "a"], "read"),
            (&["sh", "-c", "fit >>a; wc a"], "read"),
            (&["sh", "-c", "fit | tee -a a; wc a"], "read"),
            (&["sh", "-c", "tail a; fit >a"], "read"),
            (&["fit", "--data=a"], "unclear"),
            (&["fit", "--save", "a"], "unclear"),
            (&["python3", "-c", "open('a')"], "unclear"),
            (&["sh", "-c", "wc a; if"], "unclear"),
            (&["sh", "-c", "fit 2>'a'"], ""),
            (&["sh", "-c", "fit | tee a >>b"], ""),
            (&["sh", "-c", "date >a; fit >>a; tail a"], ""),
            (&["sh", "-c", "cat <<< a # wc a"], ""),
        ] {
            let words: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
            let NamedFiles { read, unclear, .. } = NamedFiles::of(&words);
            let kinds = [("read", read), ("unclear", unclear)];
            let found = kinds.iter().find(|(_, names)| names.contains("a"));
            assert_eq!(found.map_or("", |(kind, _)| kind), expected, "{command:?}");
        }
    }
}
