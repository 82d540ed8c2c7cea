//! The options that give a job one task for each line, row, value or stored file.

use crate::submit::lists;
use std::path::{Path, PathBuf};

#[derive(Debug, Default, clap::Args)]
pub struct ListArguments {
    /// Run one task for each file of a folder or pattern, or for each line of a file. The files may
    /// be local, as in `texts/` and 'reads/*.fq', or stored, as in 'lote:photos/**/*.jpg'; `-` is
    /// the lines of standard input. The file's path or the line replaces `{}` in the command, and
    /// is also in LOTE_ENTRY. With local files, and without --store, --collect or --image, the
    /// tasks run as with --here. A folder includes its subfolders, but not its hidden files, and a
    /// local one needs a relative path
    #[arg(long, value_name = "PATH", group = "rows", conflicts_with = "array")]
    pub each: Option<PathBuf>,
    /// Run one task for each subfolder of this local or stored folder, or for each folder that
    /// wildcards match, e.g. 'lote:run/barcode*'. The task gets all files of its folder, whose path
    /// replaces `{}` in the command
    #[arg(long, value_name = "FOLDER", group = "rows", conflicts_with = "array")]
    pub each_folder: Option<PathBuf>,
    /// Run one task for each row of this CSV or TSV file. In the command, `{sample}` stands for the
    /// column named sample, and `{2}` for the second column. Lote detects the separator (comma,
    /// semicolon, tab or `|`), and takes the row that has the command's column names for the
    /// header. The file must be UTF-8 or UTF-16. Cells reach the command as text, so 007 stays 007
    #[arg(long, value_name = "FILE", group = "rows", conflicts_with = "array")]
    pub table: Option<PathBuf>,
    /// Run one task for each NUL-terminated value, as printed by `find -print0`. The values are
    /// read from standard input, or from the files of --each and `::::`
    #[arg(short = '0', long, conflicts_with_all = ["array", "table", "colsep", "header"])]
    pub null: bool,
    /// Split the lines of --each or --table at this separator into the columns `{1}`, `{2}` and so
    /// on. Cells may be quoted as in CSV, and '\t' means a tab
    #[arg(long, value_name = "TEXT", requires = "rows")]
    pub colsep: Option<String>,
    /// Skip the header line of the --each or --table file, and any title lines above it. With
    /// --header=N, skip exactly N non-empty lines. --header=0 means that a table has no header
    #[arg(long, value_name = "N", requires = "rows", require_equals = true)]
    pub header: Option<Option<usize>>,
}

impl ListArguments {
    /// The file that has a line, row or value for each task of this command.
    pub fn file(&self, command: &[String]) -> Option<&Path> {
        let implies_stdin = self.null && !lists::has_lists(command);
        self.each
            .as_deref()
            .or(self.each_folder.as_deref())
            .or(self.table.as_deref())
            .or(implies_stdin.then(|| Path::new(lists::STDIN)))
    }
}
