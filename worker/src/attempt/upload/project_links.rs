//! Refuses the results of a task with a project if they depend on symbolic links. The worker reads
//! results outside the task's mounts, where a link into the project dangles, or reaches the user's
//! live files, or only the files that the task has added to a folder.

use super::store_rules::{may_name_folder, nothing_stored};
use super::{SearchScope, UploadContext, shortened};
use crate::attempt::environment::expand;
use crate::spans::blocking;
use lote_types::model::{FailureInfo, OutputFile};
use std::path::{Path, PathBuf};

pub(crate) async fn check(
    files: &[OutputFile],
    context: &UploadContext,
) -> Result<(), FailureInfo> {
    for file in files {
        let text = expand(&file.pattern, |name| context.environment.get(name).map(String::as_str));
        let context = context.clone();
        let search =
            move || context.as_task(|| Ok(find_link(&text, &context.directories.working())));

        let reason = match blocking(search).await {
            Ok(None) => continue,
            Ok(Some(link)) => format!(
                "`{}` is a symbolic link, and with --with a result may only be a relative link to \
                 a file that the task has made; store a copy instead",
                shortened(&link)
            ),
            Err(error) => error.to_string(),
        };
        return Err(nothing_stored(file, &reason));
    }
    Ok(())
}

/// Finds a link on the way to a match, unless it leads to a file in the scratch folder.
fn find_link(pattern: &str, working_dir: &Path) -> Option<PathBuf> {
    let real_dir = working_dir.canonicalize().ok()?;
    let is_own_file = |target: PathBuf| target.starts_with(&real_dir) && target.is_file();
    let is_refused = |path: &Path| path.is_symlink() && !path.canonicalize().is_ok_and(is_own_file);

    let scope = if may_name_folder(pattern) { SearchScope::Folders } else { SearchScope::Files };
    let pattern = scope.parse(pattern, working_dir);
    let matches = pattern.find_within(&is_refused).matches;

    let paths = pattern.base.ancestors().chain(matches.iter().map(|found| found.path.as_path()));
    let mut links = paths.filter(|path| is_refused(path));
    links.find_map(|link| Some(link.strip_prefix(working_dir).ok()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_may_link_only_to_a_file_of_its_task() {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(scratch.path().join("lib/sub")).unwrap();
        std::fs::write(scratch.path().join("lib/sub/made"), "").unwrap();
        for (link, target) in
            [("own", "lib/sub/made"), ("lib/m.npy", "model"), ("live", "/bin/sh"), ("out", "lib")]
        {
            std::os::unix::fs::symlink(target, scratch.path().join(link)).unwrap();
        }

        for (pattern, expected) in [
            ("own", None),
            ("lib/sub/", None),
            ("lib", Some("lib/m.npy")),
            ("**/*.npy", Some("lib/m.npy")),
            ("live", Some("live")),
            ("out/", Some("out")),
            ("out/sub/*", Some("out")),
        ] {
            assert_eq!(
                find_link(pattern, scratch.path()),
                expected.map(PathBuf::from),
                "{pattern}"
            );
        }
    }
}
