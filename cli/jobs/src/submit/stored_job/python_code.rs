//! Guesses which local environment and modules a Python command needs. Blocking.

use super::local_digest::find_in_search_path;
use crate::find_script::PYTHON;
use crate::snapshot::python_environments::{list_folder, read_text};
use lote_shared::snapshots::is_python_environment;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The environment in which the command would run on this machine. `named` has its words.
pub(super) fn find_environment(named: &BTreeSet<PathBuf>, search_path: &str) -> Option<PathBuf> {
    let locate = |program: &Path| {
        let name = program.to_str()?;
        if name.contains('/') {
            return Some(program.to_owned()).filter(|file| file.is_file());
        }
        find_in_search_path(name, search_path)
    };

    named.iter().find_map(|word| {
        let program = locate(word)?;
        let python = if is_python(&program) { program } else { locate(&python_of(&program)?)? };
        python.ancestors().nth(2).filter(|folder| is_python_environment(folder)).map(Path::to_owned)
    })
}

fn is_python(program: &Path) -> bool {
    program.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PYTHON))
}

/// The Python in a script's `#!` line.
fn python_of(script: &Path) -> Option<PathBuf> {
    let text = read_text(script);
    let line = text.lines().next()?.strip_prefix("#!")?;
    line.split_whitespace().map(PathBuf::from).find(|word| is_python(word))
}

pub(super) fn is_source_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "py") && path.is_file()
}

/// The modules and packages beside a script that it imports, also through those modules.
pub(super) fn find_modules(script: &Path) -> BTreeSet<PathBuf> {
    let mut modules = BTreeSet::new();
    let mut unread = vec![script.to_owned()];

    while let Some(file) = unread.pop() {
        let text = read_text(&file);
        for name in text.lines().flat_map(imported_names) {
            let package = script.with_file_name(name);
            let module = package.with_extension("py");
            if list_folder(package.clone()).any(|path| is_source_file(&path)) {
                modules.insert(package);
            } else if module.is_file() && modules.insert(module.clone()) {
                unread.push(module);
            }
        }
    }
    modules
}

/// The top-level names that a line of Python imports.
fn imported_names(line: &str) -> Vec<&str> {
    let statement = line.split([';', '#']).next().unwrap_or_default();
    let imports: Vec<&str> = match statement.trim().split_once(' ') {
        Some(("import", list)) => list.split(',').collect(),
        Some(("from", rest)) if rest.contains(" import") => vec![rest],
        _ => Vec::new(),
    };

    let ends_name = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let names = imports.into_iter().filter_map(|import| import.trim().split(ends_name).next());
    names.filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_name_their_top_level_modules() {
        for (line, expected) in [
            ("import a, b.c as d  # e, f", "a b"),
            ("    from lib.io import read, write", "lib"),
            ("import a; print(b, c)", "a"),
            ("from . import a", ""),
            ("from here on, a comment", ""),
        ] {
            assert_eq!(imported_names(line).join(" "), expected, "{line}");
        }
    }
}
