//! Finds the words of a command that may be paths. A project leaves out the Python environments
//! that none of them names.

use super::split_words;
use lote_types::parse::shell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Stands for `>`, which [`split_words`] drops. No path can contain it.
const REDIRECTION_MARK: &str = "\0";
/// These surround a path inside a word, as in `--model=/x/m` or `load('/x/m')`.
const PATH_DELIMITERS: [char; 4] = ['=', ',', '\'', '"'];
/// These begin a placeholder, a variable or a wildcard.
const PATTERN_STARTS: [char; 5] = ['{', '$', '*', '?', '['];

/// `code` has the words of a command, or lines of shell. A pattern stands for the folder in which
/// it begins. The targets of output redirections are left out.
pub fn find(code: &[String], variables: &BTreeMap<String, String>) -> BTreeSet<PathBuf> {
    let lines = code.iter().flat_map(|text| text.lines());
    let mut read = BTreeSet::new();
    let mut written = BTreeSet::new();
    // The task's shell sets `PWD`.
    let value_of = |name: &str| variables.get(name).filter(|_| name != "PWD").map(String::as_str);

    for line in lines.filter(|line| !line.trim_start().starts_with('#')) {
        let line =
            shell::expand_variables(line, value_of).replace('>', &format!(" {REDIRECTION_MARK} "));
        let mut is_target = false;
        for word in split_words(&line) {
            let words = if is_target { &mut written } else { &mut read };
            is_target = word == REDIRECTION_MARK;
            if !is_target {
                words.insert(word);
            }
        }
    }
    read.difference(&written).flat_map(|word| paths_in(word)).collect()
}

fn paths_in(word: &str) -> Vec<PathBuf> {
    if Path::new(word).exists() {
        return vec![PathBuf::from(word)];
    }
    let parts = word.split(PATH_DELIMITERS).map(fixed_part);
    parts.filter(|part| !part.is_empty()).map(PathBuf::from).collect()
}

fn fixed_part(path: &str) -> &str {
    match path.split_once(PATTERN_STARTS) {
        Some((start, _)) => start.rsplit_once('/').map_or("", |(folder, _)| folder),
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_a_command_may_read() {
        let variables = BTreeMap::from([("TOOLS".to_owned(), "/x".to_owned())]);
        for (line, expected) in [
            ("awk -f /x/t.awk", "/x/t.awk"),
            (". /x/t.sh", "/x/t.sh"),
            ("/x/step-{}.sh", "/x"),
            ("$TOOLS/a \"${TOOLS}/b\" $TOOLS_2/c", "/x/a /x/b"),
            ("/x/../tools/tool", "/x/../tools/tool"),
            ("cd /x; ./tool", "/x"),
            ("fit --model=/x/m </x/in >/x/out 2>> '/x/log'; cat /x/out", "/x/in /x/m"),
            ("/x/{}.sh >/x/{}.log", "/x"),
            ("# see /x\ncat {//}/*.page", ""),
        ] {
            let found = find(&[line.to_owned()], &variables);
            let absolute = found.iter().filter(|path| path.is_absolute());
            let texts: Vec<&str> = absolute.map(|path| path.to_str().unwrap()).collect();
            assert_eq!(texts.join(" "), expected, "{line}");
        }
    }
}
