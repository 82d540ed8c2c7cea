//! Checks that a released Rust type grows only with a reason in `rust-changes.md`.
//!
//! A new field breaks users' literals, a new variant their matches, and a longer array their type
//! annotations. Members that disappear are found by the compiler (`tests/released/rust_paths.rs`).
//!
//! To record a release, list its paths first, and then run this module's tests on its sources with
//! `LOTE_RECORD_RELEASE=COMMIT`.

mod declarations;

use super::SourceFile;
use declarations::Declarations;

/// Each public type of the last release that can break a program by growing, with its members.
const RECORD: &str = "tests/released/rust-members.txt";
const CHANGES_PAGE: &str = "docs/development/rust-changes.md";
const REASON_PLACEHOLDER: &str = "WHY THE FORMAT MUST GROW";

pub(super) fn check_members(files: &[SourceFile]) -> Vec<String> {
    let text_of = |path| files.iter().find(|file| file.path == path).map(|file| &file.text);
    let (Some(record), Some(page)) = (text_of(RECORD), text_of(CHANGES_PAGE)) else {
        return vec![format!("{RECORD} or {CHANGES_PAGE} is missing")];
    };

    let declarations = Declarations::read(files);
    let types = record.lines().filter_map(|line| line.split_once(" ="));
    types.filter_map(|(path, members)| check_type(&declarations, page, path, members)).collect()
}

fn check_type(
    declarations: &Declarations,
    page: &str,
    path: &str,
    released_members: &str,
) -> Option<String> {
    let Some(declaration) = declarations.find(path) else {
        return Some(format!(
            "{RECORD}: found no declaration of `{path}`; keep its path with `pub use`"
        ));
    };
    let location = &declaration.location;
    if declaration.is_non_exhaustive {
        return Some(format!("{location}: `{path}` is released; remove `#[non_exhaustive]`"));
    }

    let is_released = |member: &str| released_members.split(' ').any(|known| known == member);
    let unexplained: Vec<String> = declaration
        .members
        .iter()
        .filter(|member| !is_released(member))
        // The fields of a new variant need no entries of their own.
        .filter(|member| member.split_once('.').is_none_or(|(variant, _)| is_released(variant)))
        .map(|member| format!("`{member}`"))
        .filter(|member| !is_explained(page, path, member))
        .collect();
    if unexplained.is_empty() {
        return None;
    }

    Some(format!(
        "{location}: a released type has grown. Use a new, private type instead. If this one is a \
         stored or transmitted format, add this line to the first table of {CHANGES_PAGE}:\n\
         | `{path}` | {} | {REASON_PLACEHOLDER} |",
        unexplained.join(", ")
    ))
}

fn is_explained(page: &str, path: &str, quoted_member: &str) -> bool {
    let first_cell = format!("| `{path}` |");
    let mut rows = page.lines().filter_map(|line| line.strip_prefix(&first_cell)?.split_once('|'));
    rows.any(|(members, reason)| {
        let reason = reason.trim_matches([' ', '|']);
        members.contains(quoted_member) && !reason.is_empty() && reason != REASON_PLACEHOLDER
    })
}

#[cfg(test)]
mod tests;
