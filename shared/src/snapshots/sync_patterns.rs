//! The patterns of `--sync`, in the syntax of `.gitignore`. Pure.

use super::index::as_path;
use super::sqlite_files;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use lote_types::spec::folder_snapshot::check_sync_size;

#[derive(Debug, Clone)]
pub struct SyncPatterns(Gitignore);

impl SyncPatterns {
    pub fn new(patterns: &[String]) -> Result<SyncPatterns, String> {
        check_sync_size(patterns)?;

        let mut builder = GitignoreBuilder::new("");
        for pattern in patterns {
            if pattern.trim().is_empty()
                || pattern.starts_with(['~', '#'])
                || pattern.split('/').any(|name| name == "..")
            {
                return Err(format!(
                    "`{pattern}` is not a path inside the job's folder; write a pattern like \
                     `runs/` or `*.ckpt`"
                ));
            }

            let line = match pattern.as_str() {
                "." | "./" => "*",
                pattern if pattern.starts_with("./") => &pattern[1..],
                pattern => pattern,
            };
            builder.add_line(None, line).map_err(|error| error.to_string())?;
        }

        builder.build().map(SyncPatterns).map_err(|error| error.to_string())
    }

    /// Whether a pattern names the path, or a folder above it. A pattern that names an SQLite
    /// database also names its journals.
    pub fn matches(&self, path: &[u8], is_folder: bool) -> bool {
        let is_named = |path: &[u8], is_folder| {
            self.0.matched_path_or_any_parents(as_path(path), is_folder).is_ignore()
        };
        is_named(path, is_folder)
            || sqlite_files::database_of(path).is_some_and(|database| is_named(database, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_read_as_people_type_them() {
        let matches = |pattern: &str, path: &str| {
            SyncPatterns::new(&[pattern.to_owned()]).map(|all| all.matches(path.as_bytes(), false))
        };
        for pattern in ["runs/", "runs", "./runs/", "/runs", "*.ckpt", "runs/**", "."] {
            assert_eq!(matches(pattern, "runs/a/last.ckpt"), Ok(true), "{pattern}");
        }
        assert_eq!(matches("*.ckpt", "last.ckpt.tmp"), Ok(false));
        for (path, is_named) in [("a.db-wal", true), ("a.db-journal", true), ("a.db-shm", false)] {
            assert_eq!(matches("*.db", path), Ok(is_named), "{path}");
        }
        for wrong in ["", "../runs", "~/runs", "{a", &"a".repeat(1_001)] {
            assert!(matches(wrong, "a").is_err(), "{wrong}");
        }
    }
}
