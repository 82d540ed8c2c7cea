//! The paths of a record. They have no links in them. A path in the user's folder is relative, so
//! that the folder can be copied or moved, and the folder itself is the empty path.

use lote_shared::snapshots::index;
use lote_terminal::output::one_line;
use lote_types::parse::shell;

pub type FilePath = Vec<u8>;

pub fn is_outside(path: &[u8]) -> bool {
    path.starts_with(b"/")
}

/// Whether a path is `folder`, or is somewhere in it.
pub fn is_within(path: &[u8], folder: &[u8]) -> bool {
    if folder.is_empty() {
        return !is_outside(path);
    }
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

pub fn join(folder: &[u8], name: &[u8]) -> FilePath {
    if folder == b"/" { [folder, name].concat() } else { index::join(folder, name) }
}

/// The folders above a path, the outermost first, without the user's folder and the root.
pub fn parents(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    index::parents(path).filter(|parent| !parent.is_empty())
}

pub fn display(path: &[u8]) -> String {
    if path.is_empty() { ".".to_owned() } else { one_line(&String::from_utf8_lossy(path)) }
}

/// The path as an argument that can be pasted into a shell.
pub fn quote(path: &[u8]) -> String {
    let text = String::from_utf8_lossy(path);
    let prefix = if text.starts_with(['-', '$']) { "./" } else { "" };
    shell::quote_on_one_line(&[format!("{prefix}{text}")])
}
