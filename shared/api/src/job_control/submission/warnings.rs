//! The warnings about a submission that both the command and the console's form give.

use super::UnmatchedInput;
use lote_types::model::PackageReference;
use std::collections::BTreeSet;

/// Maximum number of unmatched inputs that are named.
pub const UNMATCHED_SHOWN_MAX: usize = 3;

pub fn unmatched_inputs(unmatched: &[UnmatchedInput], is_stored_job: bool) -> Vec<String> {
    let describe = |UnmatchedInput { container, prefix }: &UnmatchedInput| match prefix {
        Some(name) if is_stored_job => format!(
            "the input `lote:{container}/{name}` does not exist, so its task will fail; `lote \
             storage ls {container}` lists the files"
        ),
        Some(prefix) => format!(
            "--input `{container}/{prefix}` matches no file, so its task will fail; `lote \
             storage ls {container}` lists the files"
        ),
        None => format!(
            "--input: there is no storage container `{container}` that you may read; `lote storage \
             ls` lists the containers, and --file sends local files"
        ),
    };

    let mut warnings = Vec::from_iter(unmatched.iter().take(UNMATCHED_SHOWN_MAX).map(describe));
    if unmatched.len() > UNMATCHED_SHOWN_MAX {
        warnings.push("more values of --input match no file".to_owned());
    }
    warnings
}

/// The warning about a stored file that a pattern would select in another case.
pub fn missed_by_case(name: &str) -> String {
    format!(
        "--each skips files such as `{name}`, because patterns are case-sensitive; `[jJ]` matches \
         both cases of a letter"
    )
}

/// The names after each `$` or `${`.
pub fn find_variables(code: &str) -> BTreeSet<&str> {
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let texts = code.split('$').skip(1).map(|rest| rest.strip_prefix('{').unwrap_or(rest));
    let names = texts.filter_map(|text| text.split(|letter| !is_in_name(letter)).next());
    names.filter(|name| !name.is_empty()).collect()
}

/// Finds the packages with a pinned version for which `code` uses the default version's variable.
pub fn unused_versions(packages: &[PackageReference], code: &str) -> Vec<String> {
    let variables = find_variables(code);
    packages.iter().filter_map(|package| check_version(package, &variables)).collect()
}

fn check_version(pinned: &PackageReference, variables: &BTreeSet<&str>) -> Option<String> {
    pinned.version.as_ref()?;
    let find_used = |package: &PackageReference| {
        package.variables().into_iter().find(|name| variables.contains(name.as_str()))
    };

    let plain = find_used(&PackageReference { version: None, ..pinned.clone() })?;
    find_used(pinned).is_none().then(|| {
        format!(
            "the command does not use the version of --app {pinned}: `${plain}` is the default \
             version; write `${}`",
            pinned.variables()[0]
        )
    })
}
