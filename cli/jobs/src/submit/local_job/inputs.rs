//! The files that `--each`, `--each-folder` and `--input` give a job's tasks.
//!
//! A local file reaches a task through the job's [mirror](lote_files::local_inputs). It has the
//! same name there, in the current folder, and in its task's folder. A job that could bring no
//! result back from a scratch folder runs in the current folder instead, and has no mirror.

use crate::submit::options::list_options::ListArguments;
use anyhow::{Context, ensure};
use lote_files::local_inputs::listing::check_below_current_folder;
use lote_shared::file_selection::FileSelection;
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::spec::stored_job::{InputPath, STORAGE_PREFIX, split_path, without_prefix};
use std::collections::BTreeSet;
use std::path::Path;

const WILDCARDS: [char; 3] = ['*', '?', '['];

#[derive(Debug, Default)]
pub struct JobInputs {
    selection: Option<Selection>,
    /// The values of `--input`.
    named: Vec<NamedInput>,
    /// The container of the local inputs' copies; empty until the cluster has named it.
    mirror: String,
    /// The local files that the tasks get; empty until the tasks are read.
    pub local_files: BTreeSet<String>,
}

/// The files or folders for each of which the job has a task.
#[derive(Debug)]
struct Selection {
    /// Set if they are local.
    local_pattern: Option<String>,
    /// `CONTAINER/PATTERN`. For local files, the container is empty unless the job has a mirror.
    stored_path: String,
    selects_folders: bool,
}

#[derive(Debug)]
enum NamedInput {
    /// The text as it was typed, with or without `lote:`.
    Stored(String),
    Local {
        /// The folder before `=`.
        folder: Option<String>,
        name: String,
    },
}

impl JobInputs {
    pub(super) fn parse(lists: &ListArguments, inputs: &[String]) -> anyhow::Result<JobInputs> {
        let selection = match (&lists.each_folder, &lists.each) {
            (Some(path), _) => Some(Selection::parse("--each-folder", path)?),
            (None, Some(path)) if selects_files(path) => Some(Selection::parse("--each", path)?),
            _ => None,
        };
        let named = inputs.iter().map(|typed| NamedInput::parse(typed));
        Ok(JobInputs { selection, named: named.collect::<Result<_, _>>()?, ..JobInputs::default() })
    }

    pub fn set_mirror(&mut self, container: &str) {
        container.clone_into(&mut self.mirror);
        if let Some(Selection { local_pattern: Some(pattern), stored_path, .. }) =
            &mut self.selection
        {
            *stored_path = format!("{container}/{pattern}");
        }
    }

    /// It is empty for a job without local inputs.
    pub fn mirror(&self) -> &str {
        &self.mirror
    }

    pub fn has_selection(&self) -> bool {
        self.selection.is_some()
    }

    /// Whether `--each` or `--each-folder` selects local files.
    pub fn has_local_selection(&self) -> bool {
        self.local_pattern().is_some()
    }

    pub fn has_named(&self) -> bool {
        !self.named.is_empty()
    }

    pub fn has_local(&self) -> bool {
        self.has_local_selection()
            || self.named.iter().any(|input| matches!(input, NamedInput::Local { .. }))
    }

    pub fn local_pattern(&self) -> Option<&str> {
        self.selection.as_ref()?.local_pattern.as_deref()
    }

    pub fn selected_path(&self) -> Option<&str> {
        Some(&self.selection.as_ref()?.stored_path)
    }

    pub fn selection(&self) -> Option<FileSelection<'_>> {
        let Selection { stored_path, selects_folders, .. } = self.selection.as_ref()?;
        Some(if *selects_folders {
            FileSelection::subfolders(stored_path)
        } else {
            FileSelection::parse(stored_path)
        })
    }

    /// The values of `--input` in the form of [`InputPath`].
    pub fn paths(&self) -> impl Iterator<Item = String> {
        self.named.iter().map(|input| match input {
            NamedInput::Stored(typed) => without_prefix(typed).to_owned(),
            NamedInput::Local { folder, name } => {
                let folder = folder.as_deref().unwrap_or_default();
                InputPath { folder, container: &self.mirror, name }.to_string()
            }
        })
    }

    /// The values of `--input` that are not local, as they were typed.
    pub fn stored(&self) -> impl Iterator<Item = &String> {
        self.named.iter().filter_map(|input| match input {
            NamedInput::Stored(typed) => Some(typed),
            NamedInput::Local { .. } => None,
        })
    }

    /// The input that is an earlier job's container, if any. It already holds the files that the
    /// command names.
    pub fn earlier_files(&self) -> Option<&String> {
        self.stored().find(|input| input.starts_with(FILES_PREFIX))
    }
}

impl Selection {
    fn parse(option: &str, path: &Path) -> anyhow::Result<Selection> {
        let typed = path.to_str().with_context(|| format!("{option}: the path is not UTF-8"))?;
        let selects_folders = option == "--each-folder";
        if let Some(stored) = typed.strip_prefix(STORAGE_PREFIX) {
            return Ok(Selection {
                local_pattern: None,
                stored_path: stored.to_owned(),
                selects_folders,
            });
        }

        let pattern = local_name(typed).with_context(|| format!("{option} {typed}"))?;
        let stored_path = format!("/{pattern}");
        Ok(Selection { local_pattern: Some(pattern), stored_path, selects_folders })
    }
}

impl NamedInput {
    fn parse(typed: &str) -> anyhow::Result<NamedInput> {
        let placed = typed.split_once('=').filter(|(folder, _)| !folder.contains('/'));
        let (folder, path) = placed.map_or((None, typed), |(folder, path)| (Some(folder), path));
        let is_local = !InputPath::is_stored(typed) && is_local_path(path);

        let has_invalid_folder = match folder {
            Some(folder) if is_local => ["", ".."].contains(&folder) || folder.contains('{'),
            _ => InputPath::has_invalid_folder(typed),
        };
        ensure!(
            !has_invalid_folder,
            "--input `{typed}`: the folder before `=` must be one name or `.`, without `/` and \
             placeholders, as in 'masks={STORAGE_PREFIX}masks/{{}}'"
        );

        if !is_local {
            return Ok(NamedInput::Stored(typed.to_owned()));
        }
        let name = local_name(path).with_context(|| format!("--input {path}"))?;
        Ok(NamedInput::Local { folder: folder.map(str::to_owned), name })
    }
}

/// Whether a path cannot begin with the name of a container.
pub fn is_local_path(path: &str) -> bool {
    ["", ".", ".."].contains(&split_path(path).0) && !path.is_empty()
}

/// Whether `--each` names files, and not a list. Any existing file is a list.
fn selects_files(each: &Path) -> bool {
    let text = each.to_string_lossy();
    let is_pattern = (text.contains(WILDCARDS) || text.ends_with('/')) && !text.contains("://");
    each.is_dir() || (!each.exists() && (is_pattern || text.starts_with(STORAGE_PREFIX)))
}

/// The name of a typed path in the mirror. That of a folder ends in `/`, or is empty.
fn local_name(typed: &str) -> anyhow::Result<String> {
    check_below_current_folder(typed)?;

    let parts = typed.split('/').filter(|part| !["", "."].contains(part));
    let mut name = Vec::from_iter(parts).join("/");
    if !name.is_empty() && (typed.ends_with('/') || Path::new(typed).is_dir()) {
        name.push('/');
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unit tests run in the crate's folder.
    fn stored_paths(each: &str, input: &str) -> anyhow::Result<String> {
        let lists = ListArguments { each: Some(each.into()), ..ListArguments::default() };
        let mut inputs = JobInputs::parse(&lists, &[input.to_owned()])?;
        inputs.set_mirror("m");
        Ok(format!(
            "{} {}",
            inputs.selected_path().unwrap_or("list"),
            String::from_iter(inputs.paths())
        ))
    }

    #[test]
    fn only_local_paths_are_in_the_mirror() {
        for (each, input, expected) in [
            ("src", "./src", "m/src/ m/src/"),
            ("./src//*.rs", "./Cargo.toml", "m/src/*.rs m/Cargo.toml"),
            (".", "ref=./{r1}", "m/ ref=lote:m/{r1}"),
            ("Cargo.toml", "src/lib.rs", "list src/lib.rs"),
            ("lote:a/*", ".=lote:b/{}", "a/* .=lote:b/{}"),
            ("-", "./a=b", "list m/a=b"),
        ] {
            assert_eq!(stored_paths(each, input).unwrap(), expected);
        }

        for (each, input) in [("../jobs/", "lote:a"), ("-", "/etc/hosts"), ("-", "./a/../../b")] {
            assert!(format!("{:#}", stored_paths(each, input).unwrap_err()).contains("ln -s"));
        }
    }
}
