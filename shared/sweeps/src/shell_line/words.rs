//! Turns the nodes of words into the text that a program receives.

use tree_sitter::Node;

/// Stands for the output of a command, whose placeholders are not part of the surrounding word.
const COMMAND_OUTPUT: &str = "$_";

pub(super) fn children(node: Node<'_>) -> Vec<Node<'_>> {
    node.children(&mut node.walk()).collect()
}

/// Removes the quotes of a word. Variables and placeholders stay as they are.
pub(super) fn unquote(node: Node<'_>, line: &str) -> String {
    let text = &line[node.byte_range()];
    match node.kind() {
        "word" => remove_backslashes(text, |_| true),
        "raw_string" => text[1..text.len() - 1].to_owned(),
        "ansi_c_string" => {
            remove_backslashes(&text[2..text.len() - 1], |escaped| "'\"\\".contains(escaped))
        }
        "string" => unquote_string(node, line),
        "command_substitution" | "process_substitution" => COMMAND_OUTPUT.to_owned(),
        "array" => {
            Vec::from_iter(children(node).into_iter().map(|child| unquote(child, line))).join(" ")
        }
        "command_name" | "concatenation" | "translated_string" | "variable_assignment" => {
            children(node).into_iter().map(|child| unquote(child, line)).collect()
        }
        _ => text.to_owned(),
    }
}

fn unquote_string(node: Node<'_>, line: &str) -> String {
    let mut text = String::new();
    let mut copied = node.start_byte();
    for child in children(node).iter().filter(|child| child.kind() == "command_substitution") {
        text += &line[copied..child.start_byte()];
        text += COMMAND_OUTPUT;
        copied = child.end_byte();
    }
    text += &line[copied..node.end_byte()];

    let inside = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(&text);
    remove_backslashes(inside, |escaped| "\"\\$`".contains(escaped))
}

fn remove_backslashes(text: &str, is_escapable: impl Fn(char) -> bool) -> String {
    let mut result = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let escaped = characters.next_if(|next| character == '\\' && is_escapable(*next));
        result.push(escaped.unwrap_or(character));
    }
    result
}

/// Whether the shell computes no part of a word.
pub(super) fn is_literal(node: Node<'_>, masked: &str) -> bool {
    match node.kind() {
        "word" => !masked[node.byte_range()].contains(['*', '?', '[', '{', '~', '$']),
        "\"" | "raw_string" | "string_content" => true,
        "concatenation" | "number" | "string" => {
            children(node).into_iter().all(|child| is_literal(child, masked))
        }
        _ => false,
    }
}

/// Whether one of the characters appears in the text without a backslash that escapes it.
pub(super) fn has_unescaped(text: &str, characters: &[char]) -> bool {
    text.match_indices(characters).any(|(position, _)| !super::is_escaping(&text[..position]))
}
