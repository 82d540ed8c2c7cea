//! Finds the placeholders of a line of shell that bash reads as arithmetic. No quoting protects a
//! value there: a word is the name of a variable, `010` is 8, and `a[$(command)]` runs the command.

use super::{Quoting, ShellLine, ShellToken};

/// The operators of `[[ ]]` that evaluate their operands.
const EVALUATING_OPERATORS: [&str; 7] = ["-eq", "-ge", "-gt", "-le", "-lt", "-ne", "-v"];
/// Before a number, this makes bash ignore its leading zeros.
const DECIMAL_PREFIX: &str = "10#";

/// A placeholder whose value bash evaluates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EvaluatedPlaceholder<'a> {
    pub text: &'a str,
    pub has_decimal_prefix: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bracket {
    Arithmetic,
    /// `$(…)` or backticks.
    Substitution,
    Group,
}

/// The brackets around a token.
#[derive(Debug, Clone, Copy)]
struct Nesting {
    is_arithmetic: bool,
    substitution_depth: usize,
}

impl<'a> ShellLine<'a> {
    /// The placeholders inside `$(( ))` and `(( ))`, and those that `[[ ]]` compares as numbers.
    pub(super) fn evaluated_placeholders(&self) -> Vec<EvaluatedPlaceholder<'a>> {
        let tokens = &self.0;
        let nestings = find_nestings(tokens);
        let in_arithmetic = (0..tokens.len()).filter(|index| nestings[*index].is_arithmetic);

        let mut placeholders = Vec::new();
        for index in in_arithmetic.chain(find_compared_tokens(tokens, &nestings)) {
            if tokens[index].is_placeholder {
                let before = &tokens[index.saturating_sub(DECIMAL_PREFIX.len())..index];
                placeholders.push(EvaluatedPlaceholder {
                    text: tokens[index].text,
                    has_decimal_prefix: join(before) == DECIMAL_PREFIX,
                });
            }
        }
        placeholders
    }
}

fn join(tokens: &[ShellToken<'_>]) -> String {
    tokens.iter().map(|token| token.text).collect()
}

/// Returns the nesting of each token.
fn find_nestings(tokens: &[ShellToken<'_>]) -> Vec<Nesting> {
    let mut nestings = Vec::new();
    let mut open = Vec::new();
    let mut is_in_backticks = false;

    for (index, token) in tokens.iter().enumerate() {
        let is_arithmetic = open.last() == Some(&Bracket::Arithmetic);
        let substitutions = open.iter().filter(|bracket| **bracket == Bracket::Substitution);
        nestings.push(Nesting { is_arithmetic, substitution_depth: substitutions.count() });

        let expands = matches!(token.quoting, Quoting::Words | Quoting::DoubleQuotes);
        let follows_dollar = tokens[..index].last().is_some_and(|before| before.text == "$");
        let is_doubled = tokens.get(index + 1).is_some_and(|next| next.text == "(");

        if token.is_operator("(") || (token.text == "(" && expands && follows_dollar) {
            open.push(if is_doubled || (is_arithmetic && !follows_dollar) {
                Bracket::Arithmetic
            } else if follows_dollar {
                Bracket::Substitution
            } else {
                Bracket::Group
            });
        } else if token.is_operator(")") {
            open.pop();
        } else if token.text == "`" && expands {
            is_in_backticks = !is_in_backticks;
            if is_in_backticks {
                open.push(Bracket::Substitution);
            } else {
                open.pop();
            }
        }
    }
    nestings
}

/// The indices of the tokens in the operands of `-gt` and its like inside `[[ ]]`.
fn find_compared_tokens(tokens: &[ShellToken<'_>], nestings: &[Nesting]) -> Vec<usize> {
    let indices: Vec<usize> = (0..tokens.len()).collect();
    let words: Vec<&[usize]> = indices
        .split(|index| tokens[*index].is_operator(" \t\n;&|()"))
        .filter(|word| !word.is_empty())
        .collect();

    let mut compared = Vec::new();
    let mut test_depth = None;
    for (position, word) in words.iter().enumerate() {
        let text = join(&tokens[word[0]..word[0] + word.len()]);
        if text == "[[" {
            test_depth = Some(nestings[word[0]].substitution_depth);
        } else if text == "]]" {
            test_depth = None;
        } else if let Some(depth) = test_depth
            && EVALUATING_OPERATORS.contains(&text.as_str())
        {
            // In `[[ $(wc -l < {}) -gt 1 ]]`, the operand is the output of the command.
            let operands = words[position - 1..].iter().take(3).copied().flatten().copied();
            compared.extend(operands.filter(|index| nestings[*index].substitution_depth == depth));
        }
    }
    compared
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_placeholders_that_bash_evaluates_are_found() {
        for (line, expected) in [
            ("echo $(({1} + 9)) {2}", "{1}"),
            ("echo \"$(( 2 * ({1} + 1) )) {2}\"", "{1}"),
            ("(( {1} > 1 )) && (echo {2})", "{1}"),
            ("echo $(( $(wc -l < {1}) + `cat {2}` + {3} ))", "{3}"),
            ("echo '$(( {1} ))' \"(( {2} ))\"", ""),
            ("[[ {1} -gt \"{2}\" && -f {3} ]] && [ {4} -gt 1 ]", "{1}{2}"),
            ("[[ $(wc -l < {1}) -gt 1 || {2} == a ]]", ""),
            ("x=$(if [[ 1 -lt {1} ]]; then echo {2}; fi)", "{1}"),
        ] {
            let found = ShellLine::parse(line).evaluated_placeholders();
            let texts: String = found.iter().map(|placeholder| placeholder.text).collect();
            assert_eq!(texts, expected, "{line}");
        }
    }
}
