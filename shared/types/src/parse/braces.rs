//! Finds the texts in braces in a template, whatever they stand for.

/// A text without braces, and all pairs of braces that directly surround it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Braced<'a> {
    /// The part of the template before the first brace.
    pub before: &'a str,
    /// The text with its braces.
    pub text: &'a str,
    pub inside: &'a str,
}

impl<'a> Braced<'a> {
    fn depth(&self) -> usize {
        (self.text.len() - self.inside.len()) / 2
    }

    /// Whether all braces are doubled.
    pub fn is_escaped(&self) -> bool {
        self.depth().is_multiple_of(2)
    }

    /// Whether this has the form of a shell's `${name}` or curl's `%{name}`.
    pub fn is_after(&self, sign: char) -> bool {
        self.depth() == 1 && self.before.ends_with(sign)
    }

    /// The text with one pair of braces.
    pub fn innermost(&self) -> &'a str {
        let outer = self.depth() - 1;
        &self.text[outer..self.text.len() - outer]
    }

    /// What a placeholder becomes: doubled braces become single ones, and a pair that remains gives
    /// way to the value.
    pub fn with_value(&self, value: &str) -> String {
        surround(if self.is_escaped() { self.inside } else { value }, self.depth() / 2)
    }

    /// The same braces around another text.
    pub fn with_inside(&self, inside: &str) -> String {
        surround(inside, self.depth())
    }
}

fn surround(text: &str, depth: usize) -> String {
    format!("{}{text}{}", "{".repeat(depth), "}".repeat(depth))
}

pub fn find_braced(template: &str) -> impl Iterator<Item = Braced<'_>> {
    let mut searched = 0;
    template.match_indices('}').filter_map(move |(close, _)| {
        let from = std::mem::replace(&mut searched, close + 1);
        let open = from + template[from..close].rfind('{')?;

        let opening = template[from..=open].bytes().rev().take_while(|byte| *byte == b'{');
        let closing = template[close..].bytes().take_while(|byte| *byte == b'}');
        let depth = opening.zip(closing).count();
        let start = open + 1 - depth;
        Some(Braced {
            before: &template[..start],
            text: &template[start..close + depth],
            inside: &template[open + 1..close],
        })
    })
}

/// Replaces each text in braces for which `replacement` has one.
pub fn replace_braced<'a>(
    template: &'a str,
    replacement: impl Fn(&Braced<'a>) -> Option<String>,
) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for braced in find_braced(template) {
        if let Some(text) = replacement(&braced) {
            result += &braced.before[copied..];
            result += &text;
            copied = braced.before.len() + braced.text.len();
        }
    }
    result + &template[copied..]
}
