//! Finds the commands, pipelines and redirections of a statement.
//!
//! The grammar groups these wrongly: it makes `a && b | c > f` the first part of the pipeline in
//! `a && b | c > f | d`, and may continue a command on the next line. But its tokens are right, so
//! this module puts them in a row and divides them at the operators.

use super::Reader;
use crate::shell_line::words::{children, has_unescaped, is_literal, unquote};
use crate::shell_line::{
    Context, PipeWriter, Quoting, Redirection, RedirectionKind, UnclearSyntax,
};
use tree_sitter::Node;

/// The nodes that only group the tokens of statements.
const GROUPS: [&str; 8] = [
    "command",
    "declaration_command",
    "list",
    "negated_command",
    "pipeline",
    "redirected_statement",
    "unset_command",
    "variable_assignments",
];
/// The nodes that contain whole commands, or are conditions.
const COMPOUND_COMMANDS: [&str; 9] = [
    "c_style_for_statement",
    "case_statement",
    "compound_statement",
    "for_statement",
    "function_definition",
    "if_statement",
    "subshell",
    "test_command",
    "while_statement",
];
/// If one of these is read as a program, the grammar has missed a compound command, as it does
/// after `time` and `!`.
const RESERVED_WORDS: [&str; 18] = [
    "!", "[[", "case", "coproc", "do", "done", "elif", "else", "esac", "fi", "for", "function",
    "if", "then", "until", "while", "{", "}",
];
/// After a command with one of these words, a `>` may lead elsewhere, or may not run.
const DIVERTING_WORDS: [&str; 6] = ["cd", "eval", "exec", "exit", "pushd", "source"];
const LIST_OPERATORS: [&str; 2] = ["&&", "||"];
const PIPE_OPERATORS: [&str; 2] = ["|", "|&"];

pub(super) fn is_statement(kind: &str) -> bool {
    GROUPS.contains(&kind) || kind == "variable_assignment"
}

impl Reader<'_, '_> {
    pub(super) fn read_statement(
        &mut self,
        statement: Node<'_>,
        context: Context,
        is_top_level: bool,
    ) -> Result<(), UnclearSyntax> {
        let mut tokens = Vec::new();
        flatten(statement, &mut tokens);

        let mut part: Vec<Node<'_>> = Vec::new();
        for token in tokens {
            if part.last().is_some_and(|last| self.has_line_end(*last, token)) {
                self.read_part(&std::mem::take(&mut part), context, is_top_level)?;
            }

            match token.kind() {
                "comment" => self.read_node(token, context)?,
                "!" | ";" | "&" if part.is_empty() => {}
                kind if LIST_OPERATORS.contains(&kind) => {
                    self.read_part(&std::mem::take(&mut part), context, is_top_level)?;
                    self.is_certain &= !is_top_level;
                }
                kind if PIPE_OPERATORS.contains(&kind) => {
                    let writer = std::mem::take(&mut part);
                    self.read_writer(&writer, token.start_byte(), context, is_top_level)?;
                }
                _ => part.push(token),
            }
        }
        self.read_part(&part, context, is_top_level)
    }

    fn has_line_end(&self, token: Node<'_>, next: Node<'_>) -> bool {
        let between = self.masked.get(token.end_byte()..next.start_byte());
        between.is_some_and(|text| has_unescaped(text, &['\n']))
    }

    fn read_writer(
        &mut self,
        tokens: &[Node<'_>],
        pipe_position: usize,
        context: Context,
        is_top_level: bool,
    ) -> Result<(), UnclearSyntax> {
        let first_command = self.line.commands.len();
        self.read_part(tokens, context, is_top_level)?;

        let start = tokens.first().ok_or(UnclearSyntax)?.start_byte();
        if context.quoting == Quoting::Words {
            self.line.pipe_writers.push(PipeWriter {
                range: start..pipe_position,
                commands: first_command..self.line.commands.len(),
                context,
                has_document: tokens.iter().any(|token| token.kind() == "heredoc_redirect"),
            });
        }
        Ok(())
    }

    /// Reads one simple or compound command with its redirections.
    fn read_part(
        &mut self,
        tokens: &[Node<'_>],
        context: Context,
        is_top_level: bool,
    ) -> Result<(), UnclearSyntax> {
        let mut arguments = Vec::new();
        let mut replaced_files = Vec::new();
        let mut is_compound = false;
        for token in tokens {
            match token.kind() {
                "heredoc_redirect" => self.read_document(*token, context)?,
                "variable_assignment" => self.read_children(*token, context)?,
                _ => self.read_node(*token, context)?,
            }

            match token.kind() {
                "heredoc_redirect" => {}
                "file_redirect" => {
                    // The grammar takes the arguments after a redirection for further targets.
                    let mut cursor = token.walk();
                    let mut targets = token.children_by_field_name("destination", &mut cursor);
                    let target = targets.next();
                    if let Some(target) = target {
                        self.note_redirection(*token, target);
                    }

                    let target = target.filter(|_| self.replaces_output(*token));
                    replaced_files.extend(target.filter(|file| is_literal(*file, self.masked)));
                    arguments.extend(targets);
                }
                kind if COMPOUND_COMMANDS.contains(&kind) => is_compound = true,
                _ => arguments.push(*token),
            }
        }

        let words = self.join_words(&arguments);
        let program = words.iter().find(|word| !["time", "-p"].contains(&word.as_str()));
        self.line.has_known_structure &=
            program.is_none_or(|program| !RESERVED_WORDS.contains(&program.as_str()));

        if is_top_level {
            self.is_certain &= !words.iter().any(|word| DIVERTING_WORDS.contains(&word.as_str()));
            if self.is_certain {
                let files = replaced_files.iter().map(|file| unquote(*file, self.line.text));
                self.line.replaced_files.extend(files);
            }
            self.is_certain &= !is_compound && program.is_none_or(|program| program != ".");
        }

        if !words.is_empty() {
            self.line.commands.push(words);
        }
        Ok(())
    }

    fn note_redirection(&mut self, redirection: Node<'_>, target: Node<'_>) {
        // The masked text has other operators.
        let before_target = &self.line.text[redirection.start_byte()..target.start_byte()];
        let kind = match before_target.trim_start_matches(char::is_numeric).trim() {
            "<" => RedirectionKind::Read,
            ">" | ">|" | "&>" => RedirectionKind::Replace,
            _ => RedirectionKind::Other,
        };

        let target = unquote(target, self.line.text);
        let position = self.line.commands.len();
        self.line.redirections.push(Redirection { target, kind, position });
    }

    /// Whether a redirection replaces a file with standard output or standard error.
    fn replaces_output(&self, redirection: Node<'_>) -> bool {
        let descriptor = redirection.child_by_field_name("descriptor");
        let is_output =
            descriptor.is_none_or(|number| ["1", "2"].contains(&&self.masked[number.byte_range()]));
        let replaces = |part: &Node<'_>| [">", ">|", "&>"].contains(&part.kind());
        is_output && children(redirection).iter().any(replaces)
    }

    /// The grammar divides some words, such as `$a/b$c.d`.
    pub(super) fn join_words(&self, tokens: &[Node<'_>]) -> Vec<String> {
        let words = tokens.chunk_by(|token, next| token.end_byte() == next.start_byte());
        let text_of = |token: &Node<'_>| unquote(*token, self.line.text);
        words.map(|word| word.iter().map(text_of).collect()).collect()
    }
}

fn flatten<'t>(node: Node<'t>, tokens: &mut Vec<Node<'t>>) {
    if GROUPS.contains(&node.kind()) {
        children(node).into_iter().for_each(|child| flatten(child, tokens));
        return;
    }
    tokens.push(node);

    // This node also has the rest of the line in which the document is announced.
    if node.kind() == "heredoc_redirect" {
        let rest = children(node).into_iter().skip_while(|child| child.kind() != "heredoc_start");
        for child in rest.skip(1).take_while(|child| child.kind() != "heredoc_body") {
            flatten(child, tokens);
        }
    }
}
