//! Walks a syntax tree, and notes the context of each placeholder and the use of variables.

mod documents;
mod statements;

use super::words::{children, has_unescaped};
use super::{Context, LinePlaceholder, Quoting, ShellLine, UnclearSyntax, range_of};
use std::collections::BTreeSet;
use std::ops::Range;
use tree_sitter::Node;

/// The operators of `[[ ]]` that evaluate their operands.
const EVALUATING_OPERATORS: [&str; 7] = ["-eq", "-ge", "-gt", "-le", "-lt", "-ne", "-v"];
/// The operators of `${name:-word}` and its like, whose word is ordinary text.
const DEFAULT_OPERATORS: [&str; 8] = ["-", ":-", "=", ":=", "+", ":+", "?", ":?"];
/// Between backticks, the shell removes these backslashes before it reads the command.
const BACKTICK_ESCAPES: [&str; 4] = ["\\\"", "\\`", "\\$", "\\\\"];

pub(super) struct Reader<'a, 'm> {
    pub line: ShellLine<'a>,
    /// The text that the parser has read.
    pub masked: &'m str,
    /// Whether every run of the line gets this far, and is still in its first folder.
    pub is_certain: bool,
    read_variables: BTreeSet<&'a str>,
}

pub(super) fn read<'a>(
    line: ShellLine<'a>,
    masked: &str,
    program: Node<'_>,
) -> Result<ShellLine<'a>, UnclearSyntax> {
    let mut reader = Reader { line, masked, is_certain: true, read_variables: BTreeSet::new() };
    let context = Context { quoting: Quoting::Words, ..Context::default() };
    reader.line.has_known_structure = true;
    reader.set_context(0..masked.len(), context);

    for statement in children(program) {
        reader.read_statement(statement, context, true)?;
    }

    if !reader.line.has_known_structure {
        reader.line.pipe_writers.clear();
        reader.line.replaced_files.clear();
    }
    Ok(reader.line)
}

impl<'a> Reader<'a, '_> {
    /// Gives a context to all placeholders in a range. Inner nodes may then replace it.
    pub(super) fn set_context(&mut self, range: Range<usize>, context: Context) {
        for placeholder in self.placeholders_in(range) {
            placeholder.context = context;
        }
    }

    fn placeholders_in(&mut self, range: Range<usize>) -> &mut [LinePlaceholder<'a>] {
        let all = &mut self.line.placeholders;
        let first = all.partition_point(|each| range_of(&each.braced).end <= range.start);
        let count = all[first..].partition_point(|each| each.braced.before.len() < range.end);
        &mut all[first..first + count]
    }

    pub(super) fn read_node(
        &mut self,
        node: Node<'_>,
        outer: Context,
    ) -> Result<(), UnclearSyntax> {
        self.check_plausible(node)?;
        let context = self.context_inside(node, outer);
        self.set_context(node.byte_range(), context);

        match node.kind() {
            kind if statements::is_statement(kind) => {
                self.read_statement(node, context, false)?;
            }
            "if_statement" | "elif_clause" | "while_statement" => {
                self.read_conditional(node, context)?;
            }
            "c_style_for_statement" => self.read_arithmetic_loop(node, context)?,
            "test_command" => self.read_test(node, context)?,
            "ansi_c_string" if context.quoting == Quoting::SingleQuotes => {
                self.read_dollar_quotes(node);
            }
            _ => self.read_children(node, context)?,
        }
        Ok(())
    }

    pub(super) fn read_children(
        &mut self,
        node: Node<'_>,
        context: Context,
    ) -> Result<(), UnclearSyntax> {
        let variable = self.variable_of(node);
        match node.kind() {
            "simple_expansion" | "expansion" => self.read_variables.extend(variable),
            "for_statement" => {
                self.note_assignment(variable);
                let values = Vec::from_iter(node.children_by_field_name("value", &mut node.walk()));
                self.line.loop_words.extend(self.join_words(&values));
            }
            _ => {}
        }

        for child in children(node) {
            self.read_node(child, context)?;
        }

        // The value comes first, so `A=$A` reads the variable of the environment.
        if node.kind() == "variable_assignment" {
            self.note_assignment(variable);
        }
        Ok(())
    }

    fn variable_of(&self, node: Node<'_>) -> Option<&'a str> {
        let name = node.named_child(0).filter(|name| name.kind() == "variable_name")?;
        self.line.text.get(name.byte_range())
    }

    fn note_assignment(&mut self, variable: Option<&'a str>) {
        let unread = variable.filter(|name| !self.read_variables.contains(name));
        self.line.own_variables.extend(unread);
    }

    /// Finds the tokens with which the grammar misreads a line without reporting an error.
    fn check_plausible(&mut self, node: Node<'_>) -> Result<(), UnclearSyntax> {
        let text = &self.masked[node.byte_range()];
        let before = &self.masked[..node.start_byte()];
        let is_plausible = match node.kind() {
            "word" => !has_unescaped(text, &['\'', '"', '`', '\n']),
            "comment" => {
                let begins_word = before.is_empty()
                    || before.ends_with([' ', '\t', '\n', ';', '&', '|', '(', ')', '`']);
                begins_word && !before.ends_with("\\\n")
            }
            // The grammar ends `$'…'` at the wrong quote after an escaped backslash.
            "ansi_c_string" => {
                let inside = &text[2..text.len() - 1];
                !has_unescaped(inside, &['\'']) && !super::is_escaping(inside)
            }
            _ => true,
        };

        // Two substitutions with only blanks between their backticks are read as one.
        self.line.has_known_structure &= node.kind() != "``";
        if is_plausible { Ok(()) } else { Err(UnclearSyntax) }
    }

    fn context_inside(&self, node: Node<'_>, outer: Context) -> Context {
        let text = &self.masked[node.byte_range()];
        let with_quoting = |quoting| Context { quoting, ..outer };
        let unknown = with_quoting(Quoting::Unknown);
        let nested = Context { is_nested: true, ..outer };
        let is_in_words = outer.quoting == Quoting::Words;

        match node.kind() {
            "comment" if is_in_words => with_quoting(Quoting::Comment),
            "raw_string" | "ansi_c_string" if is_in_words => with_quoting(Quoting::SingleQuotes),
            "string" if is_in_words || outer.quoting == Quoting::DoubleQuotes => {
                with_quoting(Quoting::DoubleQuotes)
            }
            "comment" | "raw_string" | "ansi_c_string" | "string" | "subscript" => unknown,

            "arithmetic_expansion" => Context { is_arithmetic: true, ..nested },
            "compound_statement" if text.starts_with("((") => {
                Context { is_arithmetic: true, ..nested }
            }
            // The grammar takes arithmetic for a command in some places.
            "command_substitution" | "subshell"
                if text.trim_start_matches('$').starts_with("((") =>
            {
                Context { is_arithmetic: true, ..unknown }
            }
            "command_substitution" => context_in_substitution(text, outer),
            "process_substitution" | "subshell" | "array" => nested,

            "expansion" if !keeps_quoting(node, is_in_words) => unknown,
            // The grammar does not divide a pattern into its parts.
            "regex" | "extglob_pattern" => {
                if text.contains(['\'', '"', '\\', '`']) || text.contains("$(") {
                    unknown
                } else if text.contains('(') {
                    nested
                } else {
                    outer
                }
            }
            _ => outer,
        }
    }

    fn read_conditional(&mut self, node: Node<'_>, context: Context) -> Result<(), UnclearSyntax> {
        let mut is_before_body = true;
        for child in children(node) {
            is_before_body &= !["then", "do_group"].contains(&child.kind());
            let is_in_condition = context.is_in_condition || is_before_body;
            self.read_node(child, Context { is_in_condition, ..context })?;
        }
        Ok(())
    }

    fn read_arithmetic_loop(
        &mut self,
        node: Node<'_>,
        context: Context,
    ) -> Result<(), UnclearSyntax> {
        let arithmetic = Context { is_arithmetic: true, is_nested: true, ..context };
        let mut is_in_head = true;
        for child in children(node) {
            is_in_head &= child.kind() != "))";
            self.read_node(child, if is_in_head { arithmetic } else { context })?;
        }
        Ok(())
    }

    /// Reads `[ ]` or `[[ ]]` token by token, because the grammar's precedence is not that of bash.
    fn read_test(&mut self, node: Node<'_>, context: Context) -> Result<(), UnclearSyntax> {
        let masked = self.masked;
        let mut tokens = Vec::new();
        flatten_expression(node, &mut tokens);

        let is_double = masked[node.byte_range()].starts_with("[[");
        let evaluates = |index: usize| {
            let operator = tokens.get(index).map(|token| &masked[token.byte_range()]);
            is_double && operator.is_some_and(|text| EVALUATING_OPERATORS.contains(&text))
        };

        let mut open_brackets = 0;
        for (index, token) in tokens.iter().enumerate() {
            open_brackets += i32::from(token.kind() == "(") - i32::from(token.kind() == ")");
            let is_compared = evaluates(index.saturating_sub(1)) || evaluates(index + 1);
            let inner = Context {
                is_arithmetic: context.is_arithmetic || is_compared,
                is_nested: context.is_nested || open_brackets > 0,
                ..context
            };
            self.read_node(*token, inner)?;
        }
        Ok(())
    }

    fn read_dollar_quotes(&mut self, node: Node<'_>) {
        let last_escape = self.line.text[node.byte_range()].rfind('\\');
        let Some(last_escape) = last_escape.map(|offset| node.start_byte() + offset) else {
            return;
        };

        for LinePlaceholder { braced, context } in self.placeholders_in(node.byte_range()) {
            if super::is_escaping(braced.before) {
                context.quoting = Quoting::Unknown;
            } else if braced.before.len() < last_escape {
                context.quoting = Quoting::DollarQuotes;
            }
        }
    }
}

/// A substitution has its own quotes, even inside double quotes.
fn context_in_substitution(text: &str, outer: Context) -> Context {
    let has_backticks = text.trim_start_matches([' ', '$']).starts_with('`');
    let is_read_twice =
        has_backticks && BACKTICK_ESCAPES.iter().any(|escape| text.contains(escape));
    let is_known = outer.quoting != Quoting::Unknown && !is_read_twice;

    Context {
        quoting: if is_known { Quoting::Words } else { Quoting::Unknown },
        is_nested: true,
        is_in_backticks: outer.is_in_backticks || has_backticks,
        is_arithmetic: false,
        ..outer
    }
}

/// Whether a value inside `${…}` can be quoted as it is around it. That is not so in an offset,
/// which is evaluated, or in a pattern, which ignores the double quotes around the expansion.
fn keeps_quoting(expansion: Node<'_>, is_in_words: bool) -> bool {
    let parts = children(expansion);
    let mut after_name = parts.iter().skip_while(|part| !part.is_named()).skip(1);
    let operator = after_name.next().map_or("}", Node::kind);
    DEFAULT_OPERATORS.contains(&operator) || (is_in_words && ![":", "}"].contains(&operator))
}

fn flatten_expression<'t>(node: Node<'t>, tokens: &mut Vec<Node<'t>>) {
    for child in children(node) {
        if child.kind().ends_with("_expression") && child.kind() != "brace_expression" {
            flatten_expression(child, tokens);
        } else {
            tokens.push(child);
        }
    }
}
