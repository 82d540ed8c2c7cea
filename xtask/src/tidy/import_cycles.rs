//! Keeps the path of a submission straight: no two modules of its crates may import each other,
//! directly or through others. Only a parent and its children may.
//!
//! It reads the formatted text. With `syn` in this crate, the tests would no longer share their
//! build with `cargo run`.

use super::production_lines;
use crate::sources::SourceFile;
use std::collections::{BTreeMap, BTreeSet};

const SOURCE_DIRS: [&str; 4] =
    ["shared/sweeps/src/", "cli/files/src/", "cli/jobs/src/", "cli/stages/src/"];

/// The segments of a path, such as `["submit", "options"]`.
type Segments = Vec<String>;

/// For each module, the siblings that it or its children import.
type ImportGraph = BTreeMap<Segments, BTreeSet<Segments>>;

pub fn check(files: &[SourceFile]) -> Vec<String> {
    let mut complaints = Vec::new();
    for source_dir in SOURCE_DIRS {
        let graph = Modules::read(files, source_dir).import_graph();
        for (importer, siblings) in &graph {
            for sibling in siblings.iter().filter(|sibling| reaches(&graph, sibling, importer)) {
                complaints.push(format!(
                    "{source_dir}{}.rs: imports `{}`, which leads back to it",
                    importer.join("/"),
                    sibling.join("::")
                ));
            }
        }
    }
    complaints
}

fn reaches(graph: &ImportGraph, start: &Segments, goal: &Segments) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(graph.get(module).into_iter().flatten());
        }
    }
    seen.contains(goal)
}

/// The modules of one crate, with the paths that each mentions.
pub(super) struct Modules(BTreeMap<Segments, Vec<Segments>>);

impl Modules {
    pub(super) fn read(files: &[SourceFile], source_dir: &str) -> Self {
        let modules = files.iter().filter_map(|file| {
            let name = file.path.strip_prefix(source_dir)?.strip_suffix(".rs")?;
            let module: Segments = name.split('/').map(str::to_owned).collect();
            let is_test = module.iter().any(|segment| segment == "tests");
            (!is_test).then(|| (module, mentioned_paths(file)))
        });
        Self(modules.collect())
    }

    /// Each module, with the modules of this crate from which it imports.
    pub(super) fn imports(&self) -> impl Iterator<Item = (&Segments, BTreeSet<Segments>)> {
        self.0.iter().map(|(module, paths)| {
            (module, paths.iter().filter_map(|path| self.defining_module(module, path)).collect())
        })
    }

    fn import_graph(&self) -> ImportGraph {
        let mut graph = ImportGraph::new();
        for (module, targets) in self.imports() {
            for target in targets {
                let first_difference = module.iter().zip(&target).position(|(a, b)| a != b);
                if let Some(depth) = first_difference {
                    let siblings = graph.entry(module[..=depth].to_vec()).or_default();
                    siblings.insert(target[..=depth].to_vec());
                }
            }
        }
        graph
    }

    /// The module of this crate that defines what `module` calls `path`.
    fn defining_module(&self, module: &[String], path: &[String]) -> Option<Segments> {
        let (target, item) = self.resolve(module, path)?;

        // An import through a parent's re-export would otherwise hide a cycle.
        let mut imports = self.0.get(&target).into_iter().flatten();
        let import = imports.find(|path| item.is_some() && path.last() == item);
        let source = import.filter(|_| module.starts_with(&target));
        Some(source.and_then(|path| self.resolve(&target, path)).map_or(target, |(it, _)| it))
    }

    /// The last module of a path into this crate, and the name that follows it.
    fn resolve<'a>(
        &self,
        module: &[String],
        path: &'a [String],
    ) -> Option<(Segments, Option<&'a String>)> {
        let mut target = module.to_vec();
        for segment in path {
            let child = [target.as_slice(), std::slice::from_ref(segment)].concat();
            match segment.as_str() {
                "self" => {}
                "crate" => target.clear(),
                "super" => _ = target.pop(),
                _ if self.0.contains_key(&child) => target = child,
                _ => return (target != module).then_some((target, Some(segment))),
            }
        }
        Some((target, None))
    }
}

/// The paths that a file imports or spells out, apart from those of its comments and tests.
fn mentioned_paths(file: &SourceFile) -> Vec<Segments> {
    let mut paths = Vec::new();
    // The prefixes of the open braces, such as `super::` in `super::{a, b}`.
    let mut prefixes = vec![String::new()];

    for (_, line) in production_lines(file) {
        let code = without_visibility(line.split("//").next().unwrap_or_default());
        for piece in code.split_inclusive(|c| !is_in_path(c)) {
            let word = piece.trim_end_matches(|c| !is_in_path(c));
            let path = format!("{}{word}", prefixes.last().map_or("", String::as_str));

            if piece.ends_with("::{") {
                prefixes.push(path);
            } else if !word.is_empty() && path.contains("::") {
                paths.push(path.split("::").map(str::to_owned).collect());
            }
            if piece.ends_with('}') && prefixes.len() > 1 {
                prefixes.pop();
            }
        }
    }
    paths
}

/// The path in `pub(in crate::state)` imports nothing.
fn without_visibility(code: &str) -> &str {
    let restricted = code.trim_start().strip_prefix("pub(in ");
    restricted.and_then(|rest| rest.split_once(')')).map_or(code, |(_, rest)| rest)
}

fn is_in_path(character: char) -> bool {
    character.is_alphanumeric() || "_:".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(modules: &[(&str, &str)]) -> Vec<String> {
        let file = |(name, text): &(&str, &str)| SourceFile {
            path: format!("cli/jobs/src/{name}.rs"),
            text: (*text).to_owned(),
        };
        check(&modules.iter().map(file).collect::<Vec<_>>())
    }

    #[test]
    fn a_parent_and_its_children_may_import_each_other() {
        let modules = [
            ("submit", "use self::send::post;"),
            ("submit/send", "use super::{Job, options::Options};"),
            ("submit/options", "// Unlike `super::send`, it is pure."),
        ];

        assert_eq!(complaints(&modules), [""; 0]);
    }

    #[test]
    fn a_cycle_is_found_through_children_and_reexports() {
        let modules = [
            ("submit", "pub use send::Receipt;"),
            ("submit/send", "fn post() { super::options::read(); }"),
            ("submit/options", ""),
            ("submit/options/lists", "use crate::submit::Receipt;"),
        ];

        assert_eq!(
            complaints(&modules),
            [
                "cli/jobs/src/submit/options.rs: imports `submit::send`, which leads back to it",
                "cli/jobs/src/submit/send.rs: imports `submit::options`, which leads back to it",
            ]
        );
    }
}
