use super::*;
use crate::workspace::root;
use crate::{released, sources};
use std::collections::BTreeSet;
use std::fs;

const LIBRARY: &str = r#"
pub use inner::{Mode, Settings as Options};

pub mod old {
    pub use crate::inner::*;
}
"#;

const INNER: &str = r#"
pub struct Settings<T> {
    /// A comment, with a comma.
    pub sizes: BTreeMap<u8, fn(T, T) -> u8>,
}

pub enum Mode {
    #[error(
        "{0}, (see http://example)"
    )]
    Fast(u8),
    Slow { delay: u8 },
}

impl Mode {
    pub const ALL: [Mode; 2] = [FAST, SLOW];
}
"#;

const RELEASED: &str = "a_b::Options = sizes\n\
                        a_b::old::Mode = Fast Fast.0 Slow Slow.delay\n\
                        a_b::Mode::ALL = [2]\n";

fn complaints_after(old: &str, new: &str, page: &str) -> String {
    let files = [
        ("a/Cargo.toml", "name = \"a-b\""),
        ("a/src/lib.rs", LIBRARY),
        ("a/src/inner.rs", &INNER.replace(old, new)),
        (RECORD, RELEASED),
        (CHANGES_PAGE, page),
    ];
    let files = files.map(|(path, text)| SourceFile { path: path.into(), text: text.into() });
    check_members(&files).join("\n")
}

#[test]
fn growth_fails_until_the_suggested_line_is_added_with_a_reason() {
    let cases = [
        ("pub sizes", "pub a: u8,\n    b: u8,\n    pub sizes", "`a_b::Options` | `a`, `b`"),
        ("Fast(u8)", "Fast(u8, u8)", "`a_b::old::Mode` | `Fast.1`"),
        ("delay: u8", "delay: u8, more: u8", "`a_b::old::Mode` | `Slow.more`"),
        ("Slow {", "Idle { since: u8 },\n    Slow {", "`a_b::old::Mode` | `Idle`"),
        ("; 2]", "; 3]", "`a_b::Mode::ALL` | `[3]`"),
    ];
    for (old, new, cells) in cases {
        let line = format!("| {cells} | {REASON_PLACEHOLDER} |");
        let complaint = complaints_after(old, new, "");
        assert_eq!(complaint.lines().last(), Some(line.as_str()));

        assert_eq!(complaints_after(old, new, &line), complaint);
        assert_eq!(complaints_after(old, new, &format!("| {cells} | |")), complaint);
        assert_eq!(complaints_after(old, new, &format!("| {cells} | it is stored |")), "");
    }
}

#[test]
fn a_released_type_stays_exhaustive_and_findable() {
    assert_eq!(
        complaints_after("pub enum", "#[non_exhaustive]\npub enum", ""),
        "a/src/inner.rs:8: `a_b::old::Mode` is released; remove `#[non_exhaustive]`"
    );
    assert!(complaints_after("Settings", "Other", "").contains("no declaration of `a_b::Options`"));
}

fn rustdoc_list(commit: &str) -> String {
    fs::read_to_string(root().join(format!("tests/released/{commit}/rust-paths.in"))).unwrap()
}

/// The path and the names of each line of the form `kind!(path: names);`.
fn entries<'a>(list: &'a str, kind: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    list.lines().filter_map(move |line| {
        line.strip_prefix(kind)?.strip_prefix("!(")?.strip_suffix(");")?.split_once(": ")
    })
}

#[test]
fn the_reader_finds_the_members_that_rustdoc_found() {
    let declarations = Declarations::read(&sources::read_all().unwrap());
    let list = rustdoc_list(released::commits().next_back().unwrap());

    let mut missed = Vec::new();
    for (path, names) in entries(&list, "fields").chain(entries(&list, "variants")) {
        let members = declarations.find(path).into_iter().flat_map(|found| &found.members);
        let found: BTreeSet<&str> = members.flat_map(|member| member.split('.')).collect();
        if !names.split([' ', '(', ')']).all(|name| name.is_empty() || found.contains(name)) {
            missed.push(path);
        }
    }

    let declared_by_macros = "Counts AccountId Attempt BootId HostKey JobKey NodeKey PoolKey \
                              ScheduleKey TaskKey CommandCode Code Operation Sabotage CopiesBug \
                              Bug";
    let missed: Vec<&str> = missed.iter().filter_map(|path| path.rsplit("::").next()).collect();
    assert_eq!(missed.join(" "), declared_by_macros);
}

fn record_heading(commit: &str) -> String {
    format!("# The types of release {commit}; see xtask/src/tidy/released_types.rs.\n")
}

fn record(commit: &str) {
    let declarations = Declarations::read(&sources::read_all().unwrap());
    let list = rustdoc_list(commit);
    let paths = entries(&list, "names")
        .chain(entries(&list, "methods"))
        .flat_map(|(parent, names)| names.split(' ').map(move |name| format!("{parent}::{name}")));

    let mut text = record_heading(commit);
    let mut seen = BTreeSet::new();
    for path in paths {
        let Some(declaration) = declarations.find(&path) else { continue };
        let can_grow_safely = declaration.has_private_fields || declaration.is_non_exhaustive;
        if !can_grow_safely && seen.insert(&declaration.location) {
            text += format!("{path} = {}", declaration.members.join(" ")).trim_end();
            text += "\n";
        }
    }
    fs::write(root().join(RECORD), text).unwrap();
}

#[test]
fn the_record_is_that_of_the_last_release() {
    if let Ok(commit) = std::env::var("LOTE_RECORD_RELEASE") {
        record(&commit);
    }

    let commit = released::commits().next_back().unwrap();
    let text = fs::read_to_string(root().join(RECORD)).unwrap();
    assert!(text.starts_with(&record_heading(commit)), "set LOTE_RECORD_RELEASE={commit} once");
}
