//! Reads here-documents, and checks that the grammar has found the end that the shell finds.

use super::Reader;
use crate::shell_line::words::{children, has_unescaped};
use crate::shell_line::{Context, HereDocument, Quoting, UnclearSyntax, is_escaping};
use std::ops::Range;
use tree_sitter::Node;

const QUOTING_CHARACTERS: [char; 3] = ['\'', '"', '\\'];

impl Reader<'_, '_> {
    pub(super) fn read_document(
        &mut self,
        redirection: Node<'_>,
        outer: Context,
    ) -> Result<(), UnclearSyntax> {
        let parts = children(redirection);
        let find = |kind: &str| parts.iter().copied().find(|part| part.kind() == kind);
        let start = find("heredoc_start").ok_or(UnclearSyntax)?;
        let content = find("heredoc_body").ok_or(UnclearSyntax)?;
        let end = find("heredoc_end").ok_or(UnclearSyntax)?;

        let text = self.line.text;
        let word = &text[start.byte_range()];
        let delimiter = word.replace(QUOTING_CHARACTERS, "");
        let is_literal = word.contains(QUOTING_CHARACTERS);
        let is_delimiter = |line: &str| {
            delimiter == if find("<<-").is_some() { line.trim_start_matches('\t') } else { line }
        };

        // The grammar leaves blanks out of the body, and ends it at any line that begins with the
        // delimiter.
        let body = line_start(text, content.start_byte())..line_start(text, end.start_byte());
        let last_line = text[body.end..].split('\n').next().unwrap_or_default();
        let body_text = text.get(body.clone()).ok_or(UnclearSyntax)?;
        let is_continued = !is_literal && is_escaping(body_text.trim_end_matches('\n'));
        if body.start < start.end_byte()
            || !is_delimiter(last_line)
            || body_text.split('\n').any(is_delimiter)
            || is_continued
        {
            return Err(UnclearSyntax);
        }

        let quoting = if outer.quoting != Quoting::Words || outer.is_in_backticks {
            Quoting::Unknown
        } else if is_literal {
            Quoting::LiteralDocument
        } else if self.has_unread_substitution(content, body.clone()) {
            Quoting::Unknown
        } else {
            Quoting::Document
        };
        let context = Context { quoting, ..outer };
        let in_delimiter = Context { quoting: Quoting::Unknown, ..outer };
        self.set_context(start.byte_range(), in_delimiter);
        self.set_context(end.byte_range(), in_delimiter);
        self.set_context(body.clone(), context);

        self.line.documents.push(HereDocument { body, delimiter });
        self.read_children(content, context)
    }

    /// The grammar misses backticks in a document, and substitutions at the start of some lines.
    fn has_unread_substitution(&self, content: Node<'_>, body: Range<usize>) -> bool {
        let mut unread = String::new();
        let mut position = body.start;
        for part in children(content).iter().filter(|part| part.kind() != "heredoc_content") {
            unread += self.masked.get(position..part.start_byte()).unwrap_or_default();
            position = part.end_byte();
        }
        unread += self.masked.get(position..body.end).unwrap_or_default();

        let opens_bracket = |(position, _): (usize, &str)| {
            unread[position + 1..].starts_with(['(', '{', '[']) && !is_escaping(&unread[..position])
        };
        has_unescaped(&unread, &['`']) || unread.match_indices('$').any(opens_bracket)
    }
}

fn line_start(text: &str, position: usize) -> usize {
    text.as_bytes()[..position].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1)
}
