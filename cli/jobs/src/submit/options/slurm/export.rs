//! Parses the list of `--export`.

const KEYWORDS: [&str; 3] = ["ALL", "NONE", "NIL"];
const QUOTES: [char; 2] = ['\'', '"'];

/// Splits `ALL,A=1,B='x,y'` into its items. Quotes protect commas. Those around a whole item or a
/// whole value are removed, and all others are the user's text.
pub fn parse(list: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut rest = list;
    while !rest.is_empty() {
        let (item, following) = rest.split_at(item_length(rest));
        if !item.is_empty() {
            items.push(normalize(item));
        }
        rest = following.strip_prefix(',').unwrap_or(following);
    }
    items
}

/// Warns if an item is the rest of a value that was cut at a comma, as in `A={"x":1,"y":2}`. The
/// text leaves values out, which may be secret.
pub(crate) fn cut_value_warning(items: &[String]) -> Option<String> {
    let is_name = |item: &str| {
        !item.starts_with(|first: char| first.is_ascii_digit())
            && item.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
    };

    let name = items.windows(2).find_map(|pair| {
        let (name, _) = pair[0].split_once('=')?;
        (!pair[1].contains('=') && !is_name(&pair[1])).then_some(name)
    })?;

    Some(format!(
        "--export: the value of {name} ends at its first comma; write \"{name}='…'\" to keep \
         commas"
    ))
}

/// The length of the text before the first comma outside quotes.
fn item_length(list: &str) -> usize {
    let mut open_quote = None;
    for (position, letter) in list.char_indices() {
        match open_quote {
            Some(quote) if letter == quote => open_quote = None,
            None if letter == ',' => return position,
            None if QUOTES.contains(&letter) => {
                let is_apostrophe =
                    letter == '\'' && list[..position].ends_with(char::is_alphanumeric);
                if !is_apostrophe && list[position + 1..].contains(letter) {
                    open_quote = Some(letter);
                }
            }
            _ => {}
        }
    }
    list.len()
}

fn normalize(item: &str) -> String {
    let plain = unquote(item);
    if let Some(keyword) = KEYWORDS.iter().find(|keyword| keyword.eq_ignore_ascii_case(plain)) {
        return (*keyword).to_owned();
    }

    match item.split_once('=') {
        Some((name, value)) if plain == item => format!("{}={}", unquote(name), unquote(value)),
        _ => plain.to_owned(),
    }
}

/// Removes one pair of quotes that encloses all of the text.
fn unquote(text: &str) -> &str {
    let inside = |quote: char| {
        text.strip_prefix(quote)?.strip_suffix(quote).filter(|inner| !inner.contains(quote))
    };
    QUOTES.into_iter().find_map(inside).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quotes_around_a_whole_value_are_removed() {
        for (list, expected) in [
            ("all,HOME,,A=", "ALL|HOME|A="),
            (r#"A='x,y',B="p q",C=''"#, "A=x,y|B=p q|C="),
            (r#""A=1,2","B='b'""#, "A=1,2|B='b'"),
            (r#"A={"lr":0.1},B=type=='snp'"#, r#"A={"lr":0.1}|B=type=='snp'"#),
            (r#"A='{"x":1,"y":2}'"#, r#"A={"x":1,"y":2}"#),
            (r#"A=x"1,2"y,B=2"#, r#"A=x"1,2"y|B=2"#),
            ("A='a' or 'b',B=ñ", "A='a' or 'b'|B=ñ"),
            ("A=it's,B=5\",C=it's", "A=it's|B=5\"|C=it's"),
        ] {
            assert_eq!(parse(list).join("|"), expected, "{list}");
            assert_eq!(cut_value_warning(&parse(list)), None, "{list}");
        }
    }

    #[test]
    fn a_value_that_is_cut_gets_a_warning() {
        for list in [r#"ALL,A={"x":1,"y":2}"#, "A=0,1"] {
            assert!(
                cut_value_warning(&parse(list)).unwrap().contains("the value of A ends"),
                "{list}"
            );
        }
    }
}
