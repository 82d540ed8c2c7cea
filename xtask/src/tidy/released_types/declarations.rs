//! Finds the workspace's public structs, enums and arrays by their paths, without compiling.
//!
//! The reader relies on rustfmt's layout, and does not expand macros. A test compares its results
//! with rustdoc's. `docs/development/dependencies.md` explains why it does not use `syn`.

use crate::sources::SourceFile;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of re-exports that a path may lead through. Glob imports can form cycles.
const REEXPORTS_MAX: usize = 6;

#[derive(Debug, Default)]
pub struct Declaration {
    /// The file and the line.
    pub location: String,
    /// Each is `field`, `Variant`, `Variant.field`, or an array's `[length]`.
    pub members: Vec<String>,
    pub has_private_fields: bool,
    pub is_non_exhaustive: bool,
}

#[derive(Debug, Default)]
pub struct Declarations {
    by_path: BTreeMap<String, Declaration>,
    modules: BTreeSet<String>,
    /// The targets of `module::Name` or `module::*`, as that module spells them.
    reexports: BTreeMap<String, Vec<String>>,
}

impl Declarations {
    pub fn read(files: &[SourceFile]) -> Declarations {
        let mut declarations = Declarations::default();
        for (folder, crate_name) in files.iter().filter_map(source_folder) {
            for file in files {
                let relative_path = file.path.strip_prefix(&folder);
                let module = match relative_path.and_then(|path| path.strip_suffix(".rs")) {
                    Some("lib") => crate_name.clone(),
                    Some(path) => format!("{crate_name}::{}", path.replace('/', "::")),
                    None => continue,
                };
                declarations.read_file(file, module);
            }
        }
        declarations
    }

    /// Finds the declaration that a public path leads to.
    pub fn find(&self, path: &str) -> Option<&Declaration> {
        self.by_path.get(&self.resolve("", path, REEXPORTS_MAX)?)
    }

    fn resolve(&self, module: &str, path: &str, steps_left: usize) -> Option<String> {
        let mut current = module.to_owned();
        for (index, segment) in path.split("::").enumerate() {
            current = match segment {
                "self" => current,
                "crate" => module.split("::").next()?.to_owned(),
                "super" => current.rsplit_once("::")?.0.to_owned(),
                name if index == 0 && self.modules.contains(name) => name.to_owned(),
                name => self.resolve_name(&current, name, steps_left)?,
            };
        }
        Some(current)
    }

    fn resolve_name(&self, module: &str, name: &str, steps_left: usize) -> Option<String> {
        let path = format!("{module}::{name}");
        if self.by_path.contains_key(&path) || self.modules.contains(&path) {
            return Some(path);
        }

        let steps_left = steps_left.checked_sub(1)?;
        let targets = self.reexports.get(&path).or(self.reexports.get(&format!("{module}::*")))?;
        targets
            .iter()
            .find_map(|target| self.resolve(module, &target.replace('*', name), steps_left))
    }

    fn read_file(&mut self, file: &SourceFile, module: String) {
        let lines: Vec<&str> = file.text.lines().collect();
        // The inline modules and `impl` blocks around the current line, with their indentations.
        let mut scopes: Vec<(usize, String)> = Vec::new();

        for (index, line) in lines.iter().enumerate() {
            let code = line.trim_start();
            if code == "}" {
                scopes.pop_if(|(depth, _)| *depth == indentation(line));
            }
            let scope = scopes.last().map_or(&module, |(_, path)| path);

            if let Some(name) = opened_scope(code) {
                let path = format!("{scope}::{name}");
                if !code.starts_with("impl") {
                    self.modules.insert(path.clone());
                }
                scopes.push((indentation(line), path));
            } else if is_reexport(code) {
                let text = item_text(&lines[index..]);
                let tree = text.split_once("use ").map_or("", |(_, tree)| tree);
                self.read_reexports(scope, "", tree.trim_end_matches(';'));
            } else if let Some((name, mut declaration)) = read_declaration(&lines[index..]) {
                let mut preamble = lines[..index].iter().rev().take_while(|line| !line.is_empty());
                declaration.is_non_exhaustive =
                    preamble.any(|line| line.trim() == "#[non_exhaustive]");
                declaration.location = format!("{}:{}", file.path, index + 1);
                self.by_path.insert(format!("{scope}::{name}"), declaration);
            }
        }
        self.modules.insert(module);
    }

    /// Reads a tree such as `a::{b::*, C as D}`.
    fn read_reexports(&mut self, module: &str, prefix: &str, tree: &str) {
        if let Some((parent, branches)) = tree.split_once('{') {
            for branch in list_items(branches) {
                self.read_reexports(module, &format!("{prefix}{parent}"), branch);
            }
            return;
        }

        let import = format!("{prefix}{tree}");
        let (target, alias) = import.split_once(" as ").unwrap_or((&import, &import));
        let name = alias.rsplit("::").find(|segment| *segment != "self").unwrap_or(alias);
        self.reexports.entry(format!("{module}::{name}")).or_default().push(target.to_owned());
    }
}

/// If this file is a crate's manifest, returns the folder of its sources and its name in Rust.
fn source_folder(file: &SourceFile) -> Option<(String, String)> {
    let folder = file.path.strip_suffix("/Cargo.toml")?;
    let name = file.text.lines().find_map(|line| line.strip_prefix("name = "))?;
    Some((format!("{folder}/src/"), name.trim_matches('"').replace('-', "_")))
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Whether a line starts an import that a public path can lead through. Private modules of a group
/// are imported from `self`, and their items are then re-exported.
fn is_reexport(code: &str) -> bool {
    code.starts_with("pub use ") || code.starts_with("use self::")
}

/// The name in `mod name {` or `impl Name {`.
fn opened_scope(code: &str) -> Option<&str> {
    let (keywords, name) = code.strip_suffix(" {")?.rsplit_once(' ')?;
    matches!(keywords.rsplit(' ').next()?, "mod" | "impl").then_some(name)
}

/// Splits a text after the identifier with which it starts.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Reads the public struct, enum or array that starts in the first line, if there is one.
fn read_declaration<'a>(lines: &[&'a str]) -> Option<(&'a str, Declaration)> {
    let (keyword, rest) = lines[0].trim_start().strip_prefix("pub ")?.split_once(' ')?;
    let (name, rest) = split_name(rest);

    let mut declaration = Declaration::default();
    match keyword {
        // This is the template of a macro.
        "struct" | "enum" if item_text(lines).contains('$') => return None,
        "struct" => {
            let text = item_text(lines);
            declaration.members = field_names(&text);
            declaration.has_private_fields =
                body(&text).iter().any(|field| !field.starts_with("pub "));
        }
        "enum" => {
            for variant in body(&item_text(lines)) {
                let (name, rest) = split_name(variant);
                let fields = field_names(rest.split('=').next()?);
                declaration.members.push(name.to_owned());
                declaration.members.extend(fields.iter().map(|field| format!("{name}.{field}")));
            }
        }
        "const" | "static" => {
            let (array_type, _) = rest.strip_prefix(": [")?.split_once("] =")?;
            let (_, length) = array_type.rsplit_once("; ")?;
            declaration.members.push(format!("[{}]", length.replace(' ', "")));
        }
        _ => return None,
    }
    Some((name, declaration))
}

/// Joins the lines of the item that starts in the first line, without comments and attributes.
fn item_text(lines: &[&str]) -> String {
    let mut text = String::new();
    let mut is_in_attribute = false;
    for line in lines {
        if is_in_attribute || line.trim_start().starts_with("#[") {
            is_in_attribute = !line.ends_with(']');
            continue;
        }

        text += line.split("//").next().unwrap_or_default().trim();
        if indentation(line) == indentation(lines[0]) && text.ends_with([';', '}']) {
            break;
        }
    }
    text
}

/// The fields or variants between the first pair of braces or parentheses.
fn body(text: &str) -> Vec<&str> {
    text.split_once(['{', '(']).map(|(_, rest)| list_items(rest)).unwrap_or_default()
}

/// The names of the fields of a struct or variant. Those of a tuple are numbers.
fn field_names(text: &str) -> Vec<String> {
    let name_of = |(position, field): (usize, &str)| match field.split_once(": ") {
        Some((start, _)) => start.rsplit(' ').next().unwrap_or(start).to_owned(),
        None => position.to_string(),
    };
    body(text).into_iter().enumerate().map(name_of).collect()
}

/// Splits the text after an opening bracket at its own commas, up to the closing bracket.
fn list_items(text: &str) -> Vec<&str> {
    let mut items = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (index, character) in text.char_indices() {
        match character {
            '>' if text[..index].ends_with(['-', '=']) => {}
            '(' | '[' | '{' | '<' => depth += 1,
            ')' | ']' | '}' | '>' if depth > 0 => depth -= 1,
            ',' | ')' | '}' if depth == 0 => {
                items.push(text[start..index].trim());
                start = index + 1;
                if character != ',' {
                    break;
                }
            }
            _ => {}
        }
    }

    items.retain(|item| !item.is_empty());
    items
}
