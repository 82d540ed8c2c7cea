//! Text in columns, as the formats of `squeue`, `sinfo` and `sacct` ask for it. Pure.

use lote_terminal::output::one_line;

/// A piece of a format: literal text, or a field with its width and alignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FormatPiece<T> {
    Text(String),
    Field { field: T, width: usize, is_right: bool },
}

/// Pads or truncates text to `width`; 0 leaves it unchanged. `%.8j` aligns right, `%8j` left.
pub fn fit(text: &str, width: usize, is_right: bool) -> String {
    if width == 0 {
        return text.to_owned();
    }
    let truncated: String = text.chars().take(width).collect();
    if is_right { format!("{truncated:>width$}") } else { format!("{truncated:<width$}") }
}

/// Parses a format such as `%.18i %t|%10j`. The error holds the letter of an unknown field.
pub fn parse_letter_format<T>(
    format: &str,
    find_field: impl Fn(char) -> Option<T>,
) -> Result<Vec<FormatPiece<T>>, char> {
    let mut pieces = Vec::new();
    let mut text = String::new();
    let mut letters = format.chars().peekable();

    while let Some(letter) = letters.next() {
        if letter != '%' {
            text.push(letter);
            continue;
        }

        let is_right = letters.next_if_eq(&'.').is_some();
        let mut width = 0_usize;
        while let Some(digit) = letters.peek().and_then(|letter| letter.to_digit(10)) {
            letters.next();
            width = width.saturating_mul(10).saturating_add(digit as usize).min(WIDTH_MAX);
        }

        match letters.next() {
            None => text.push('%'),
            Some('%') => text.push('%'),
            Some(letter) => {
                if !text.is_empty() {
                    pieces.push(FormatPiece::Text(std::mem::take(&mut text)));
                }
                pieces.push(FormatPiece::Field {
                    field: find_field(letter).ok_or(letter)?,
                    width,
                    is_right,
                });
            }
        }
    }

    if !text.is_empty() {
        pieces.push(FormatPiece::Text(text));
    }
    Ok(pieces)
}

const WIDTH_MAX: usize = 10_000;
/// The default width of a column of `-O`.
const DEFAULT_WIDTH: usize = 20;

/// Parses a format such as `JobArrayID,State:.10,Name:|`. If the format names an unknown field, the
/// error holds that name.
pub fn parse_name_format<T>(
    format: &str,
    find_field: impl Fn(&str) -> Option<T>,
) -> Result<Vec<FormatPiece<T>>, String> {
    let mut pieces = Vec::new();
    for part in format.split(',').filter(|part| !part.is_empty()) {
        let (name, layout) =
            part.split_once(':').map_or((part, None), |(name, rest)| (name, Some(rest)));
        let rest = layout.unwrap_or_default();
        let (is_right, rest) = rest.strip_prefix('.').map_or((false, rest), |rest| (true, rest));
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (width, suffix) = rest.split_at(digits);

        // With a colon and no number, a field is as wide as its value.
        let default_width = if layout.is_none() { DEFAULT_WIDTH } else { 0 };
        let width = width.parse::<usize>().unwrap_or(default_width).min(WIDTH_MAX);

        pieces.push(FormatPiece::Field {
            field: find_field(name.trim()).ok_or_else(|| name.to_owned())?,
            width,
            is_right,
        });
        if !suffix.is_empty() {
            pieces.push(FormatPiece::Text(suffix.to_owned()));
        }
    }
    Ok(pieces)
}

/// The value of a field as it is sorted: numbers by their size, so `9:59` comes before `10:00`, and
/// `n9` before `n10`.
fn sort_key(text: &str) -> Vec<(Option<u64>, Vec<u8>)> {
    let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    runs.map(|run| (str::from_utf8(run).ok().and_then(|run| run.parse().ok()), run.to_vec()))
        .collect()
}

/// Sorts by a list of field letters or names, such as `P,-t`. The error holds an unknown field.
pub fn sort<R, T>(
    rows: &mut [R],
    order: &str,
    find_field: impl Fn(&str) -> Option<T>,
    value: impl Fn(&R, &T) -> String,
) -> Result<(), String> {
    // The sort is stable, so sorting by the keys in reverse gives the first key precedence.
    for key in order.split(',').filter(|key| !key.is_empty()).rev() {
        let field = find_field(key.trim_start_matches(['+', '-', '#', '%']))
            .ok_or_else(|| key.to_owned())?;
        if key.starts_with('-') {
            rows.sort_by_cached_key(|row| std::cmp::Reverse(sort_key(&value(row, &field))))
        } else {
            rows.sort_by_cached_key(|row| sort_key(&value(row, &field)))
        }
    }
    Ok(())
}

/// A line of fields, without blanks at its end.
pub fn render_line<T>(pieces: &[FormatPiece<T>], value: impl Fn(&T) -> String) -> String {
    let mut text = String::new();
    for piece in pieces {
        match piece {
            FormatPiece::Text(literal) => text += literal,
            FormatPiece::Field { field, width, is_right } => {
                text += &fit(&one_line(&value(field)), *width, *is_right)
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(format: &str) -> String {
        let pieces =
            parse_letter_format(format, |letter| letter.is_ascii_alphabetic().then_some(letter))
                .unwrap();
        render_line(&pieces, |letter| format!("<{letter}>"))
    }

    #[test]
    fn fields_stand_where_the_format_has_them() {
        assert_eq!(told("%i %.5t|%5j|%2u"), "<i>   <t>|<j>  |<u");
        assert_eq!(told("100%% %"), "100% %");
        assert_eq!(
            parse_letter_format("%i %!", |letter| letter.is_ascii_alphabetic().then_some(letter)),
            Err('!')
        );
        let names = |format: &str| {
            let pieces =
                parse_name_format(format, |name| Some(name.to_owned()).filter(|name| name != "no"))
                    .ok()?;
            Some(render_line(&pieces, String::clone))
        };
        assert_eq!(
            names("State:.7,Name:|,Id").as_deref(),
            Some("  StateName|Id                  ")
        );
        assert_eq!(names("Id,no"), None);
    }
}
