//! Fills values into a line of shell, so that the shell takes each as text. The values have to
//! satisfy the line's [`ValueRules`](crate::value_rules::ValueRules).
//!
//! A filled line is part of its task's fingerprint, so another way to quote the same value would
//! make stages run again.

use crate::shell_line::{LinePlaceholder, Quoting, ShellLine, is_escaping, range_of};
use lote_types::parse::braces::replace_braced;
use lote_types::parse::parallel_placeholders::{self, unescape};
use lote_types::parse::shell;

impl ShellLine<'_> {
    /// Fills in the values of the task `number`.
    ///
    /// Inside quotes and substitutions a value comes from a variable, because their rules for
    /// escapes differ and nest.
    pub fn fill(&self, values: &[String], number: usize) -> String {
        let mut assignments = Vec::new();
        let fill_placeholder = |LinePlaceholder { braced, context }: &LinePlaceholder<'_>| {
            let mut words = Vec::new();
            for value in parallel_placeholders::fill(braced.text, values, number) {
                let quoted = shell::quote_for_shell(std::slice::from_ref(&value));
                if quoted == value || (context.quoting == Quoting::Words && !context.is_nested) {
                    words.push(quoted);
                } else if let Some(variable) = variable(context.quoting, assignments.len() + 1) {
                    assignments.push(format!("value_{}={quoted}; ", assignments.len() + 1));
                    words.push(variable);
                } else {
                    words.push(value);
                }
            }
            words.join(" ")
        };

        let line = self.rewrite(fill_placeholder, |text| replace_braced(text, unescape));
        assignments.concat() + &line
    }

    /// Replaces each placeholder, and each text between two of them.
    fn rewrite(
        &self,
        mut replace_placeholder: impl FnMut(&LinePlaceholder<'_>) -> String,
        replace_text: impl Fn(&str) -> String,
    ) -> String {
        let mut line = String::new();
        let mut copied = 0;
        for placeholder in &self.placeholders {
            // A backslash before a placeholder would escape the quote that replaces it.
            let before = &placeholder.braced.before[copied..];
            let drops_backslash = placeholder.context.quoting.has_escapes() && is_escaping(before);

            line += &replace_text(&before[..before.len() - usize::from(drops_backslash)]);
            line += &replace_placeholder(placeholder);
            copied = range_of(&placeholder.braced).end;
        }
        line + &replace_text(&self.text[copied..])
    }
}

fn argument_assignment(number: usize) -> String {
    format!("value_{number}=$1; shift; ")
}

/// Up to version 19, the console passed a line's placeholders to its shell as arguments. Returns
/// the command line of such a job with the script as it was typed; `None` for any other.
pub fn without_arguments(command_line: &str) -> Option<String> {
    let words = shell::split(command_line)?;
    let [program, option, script, _, placeholders @ ..] = &words[..] else { return None };
    if placeholders.is_empty() {
        return None;
    }

    // Each of these forms is longer than those after it, and may contain them.
    let forms =
        [Quoting::DollarQuotes, Quoting::SingleQuotes, Quoting::Words, Quoting::DoubleQuotes];
    let variables: String = (1..=placeholders.len()).map(argument_assignment).collect();
    let mut script = script.strip_prefix(&variables)?.to_owned();
    for (index, placeholder) in placeholders.iter().enumerate() {
        for reference in forms.into_iter().filter_map(|quoting| variable(quoting, index + 1)) {
            script = script.replace(&reference, placeholder);
        }
    }
    Some(shell::join(&[program.clone(), option.clone(), script]))
}

/// Returns a reference to the variable for value `number`, quoted so that the shell does not split
/// the value. `None` where the value itself has to stand.
fn variable(quoting: Quoting, number: usize) -> Option<String> {
    let name = format!("${{value_{number}}}");
    match quoting {
        Quoting::Words | Quoting::Comment => Some(format!("\"{name}\"")),
        Quoting::SingleQuotes => Some(format!("'\"{name}\"'")),
        Quoting::DollarQuotes => Some(format!("'\"{name}\"$'")),
        Quoting::DoubleQuotes | Quoting::Document => Some(name),
        Quoting::LiteralDocument | Quoting::Unknown => None,
    }
}

#[cfg(test)]
mod tests;
