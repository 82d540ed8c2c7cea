//! Runs tree-sitter on a line, within limits that keep any input from crashing or stalling the
//! caller. The limits count work instead of time, so a line is read in the same way everywhere.

use super::UnclearSyntax;
use std::cell::Cell;
use std::ops::{ControlFlow, Range};
use tree_sitter::{ParseOptions, ParseState, Parser, Tree};

/// Linux starts no program with a longer argument.
const LINE_BYTES_MAX: usize = 128 << 10;
/// The reader recurses to this depth. Each `&&` of a chain adds a level.
const DEPTH_MAX: usize = 250;
/// The parser gets its input in pieces of this size, so that reading again can be counted.
const PIECE_BYTES: usize = 64;
/// The parser may ask for this many pieces, and for one more for each byte of the line.
const PIECES_MIN: usize = 1_000;
const MASK: u8 = b'x';

/// Returns a text of the same length that the grammar reads as bash reads the line. The `hidden`
/// ranges become letters.
pub(super) fn mask(line: &str, hidden: impl Iterator<Item = Range<usize>>) -> String {
    // The grammar takes a carriage return for a blank, and its scanner passes any character to
    // functions of C that are defined only for ASCII.
    let is_kept = |byte: u8| byte.is_ascii_graphic() || b" \t\n".contains(&byte);
    let mut bytes: Vec<u8> =
        line.bytes().map(|byte| if is_kept(byte) { byte } else { MASK }).collect();
    for range in hidden {
        bytes[range].fill(MASK);
    }

    let mut position = 0;
    while position < bytes.len() {
        let previous = bytes[..position].last().copied().unwrap_or(b' ');
        let begins_line = previous == b'\n';
        let continues_word = previous.is_ascii_alphanumeric() || b"{_".contains(&previous);

        let (replacement, length): (&[u8], usize) = match &bytes[position..] {
            // The grammar skips an escaped blank, and joins `\word` to the line before it.
            [b'\\', b' ' | b'\t', ..] => (&[MASK, MASK], 2),
            [b'\\', next, ..] if begins_line && next.is_ascii_alphanumeric() => (&[MASK], 2),
            [b'\\', ..] => (&[], 2),
            // It lacks `<>`, and accepts no `<<<` after another redirection.
            [b'<', b'<', b'<', ..] => (b"<  ", 3),
            [b'<', b'>', ..] => (b"< ", 2),
            // It takes no `$` at the end of a word for text, as in `grep ^a$;`.
            [b'$', b'$', ..] => (&[], 2),
            [b'$', b';' | b'|' | b'&' | b'>' | b')', ..] => (&[MASK], 1),
            // It accepts no variable after the base of a number.
            [b'1', b'0', b'#', b'$', ..] if !continues_word => (b"10+", 3),
            _ => (&[], 1),
        };
        bytes[position..position + replacement.len()].copy_from_slice(replacement);
        position += length;
    }
    bytes.into_iter().map(char::from).collect()
}

pub(super) fn parse(masked: &str) -> Result<Tree, UnclearSyntax> {
    if masked.len() > LINE_BYTES_MAX {
        return Err(UnclearSyntax);
    }

    let mut parser = Parser::new();
    parser.set_language(&tree_sitter_bash::LANGUAGE.into()).map_err(|_| UnclearSyntax)?;

    let pieces_left = Cell::new(PIECES_MIN + masked.len());
    let mut read_piece = |offset: usize, _| {
        pieces_left.set(pieces_left.get().saturating_sub(1));
        let rest = masked.as_bytes().get(offset..).unwrap_or_default();
        let length = if pieces_left.get() == 0 { 0 } else { rest.len().min(PIECE_BYTES) };
        &rest[..length]
    };
    // Recovering from an error is slow, and its result is of no use.
    let mut check_progress = |state: &ParseState| {
        if state.has_error() || pieces_left.get() == 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let options = ParseOptions::new().progress_callback(&mut check_progress);
    let tree = parser.parse_with_options(&mut read_piece, None, Some(options));

    let is_whole = pieces_left.get() > 0;
    tree.filter(|tree| is_whole && !tree.root_node().has_error() && is_shallow(tree))
        .ok_or(UnclearSyntax)
}

fn is_shallow(tree: &Tree) -> bool {
    let mut cursor = tree.walk();
    let mut depth = 0;
    while depth <= DEPTH_MAX {
        if cursor.goto_first_child() {
            depth += 1;
            continue;
        }
        while !cursor.goto_next_sibling() {
            if !cursor.goto_parent() {
                return true;
            }
            depth -= 1;
        }
    }
    false
}
