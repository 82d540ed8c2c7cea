//! `--no-observe` and `--ignore`: what a stored job's results are compared by.

use lote_files::snapshot::python_environments::normalize;
use lote_reads::comparison::is_stored_path;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Default, clap::Args)]
pub struct ObserveArguments {
    /// Do not observe what the tasks of a stored job read. Lote then compares only what it sends,
    /// and the programs that the command names. The tasks get PATH and the locale, but not your
    /// other variables
    #[arg(long)]
    pub no_observe: bool,
    /// Do not run a stored job's tasks again because of this file, folder or variable, e.g.
    /// `runs.db` or '$SEED'; can be repeated
    #[arg(long, value_name = "PATH|$NAME", conflicts_with = "no_observe")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    ignore: Vec<String>,
}

impl ObserveArguments {
    pub(in crate::submit) fn is_any_given(&self) -> bool {
        self.no_observe || !self.ignore.is_empty()
    }

    pub fn ignored_variables(&self) -> impl Iterator<Item = String> {
        self.ignore.iter().filter_map(|item| item.strip_prefix('$')).map(str::to_owned)
    }

    /// A list has both a link and its target, so a link stands for both. Blocks.
    pub fn ignored_paths(&self) -> Vec<PathBuf> {
        let typed = self.ignore.iter().filter(|item| !item.starts_with('$')).map(Path::new);
        let forms = |path: &Path| {
            if is_stored_path(path) {
                return [Some(path.to_owned()), None, None];
            }

            let in_real_folder = std::path::absolute(path)
                .ok()
                .and_then(|path| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)));
            [Some(normalize(path)), in_real_folder, path.canonicalize().ok()]
        };

        let mut paths: Vec<PathBuf> = typed.flat_map(forms).flatten().collect();
        paths.dedup();
        paths
    }
}
