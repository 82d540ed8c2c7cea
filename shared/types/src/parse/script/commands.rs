//! Finds the commands of a line of shell, and the shell code among a command's arguments.

use super::{Quoting, ShellLine, ShellToken};

pub const SHELLS: [&str; 5] = ["bash", "dash", "ksh", "sh", "zsh"];
/// The options of `ssh` that take a value.
const SSH_OPTIONS_WITH_VALUES: &str = "BbcDEeFIiJLlmOoPpQRSWw";

pub fn program_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// The script of a command such as `sh -c SCRIPT` or `nice bash -o pipefail -ec SCRIPT`.
pub fn find_shell_script(command: &[String]) -> Option<&str> {
    shell_script_index(command).map(|index| command[index].as_str())
}

pub(super) fn shell_script_index(command: &[String]) -> Option<usize> {
    let is_shell = |index: &usize| SHELLS.contains(&program_name(&command[*index]));
    (0..command.len()).filter(is_shell).find_map(|shell| {
        let operand = first_operand(command, shell, "oO")?;
        let takes_script = |option: &String| {
            option.starts_with('-') && !option.starts_with("--") && option.contains('c')
        };
        command[shell..operand].iter().any(takes_script).then_some(operand)
    })
}

/// The index of the first of the words that `ssh` joins into a line for the other machine's shell.
pub(super) fn remote_code_index(command: &[String]) -> Option<usize> {
    // In `rsync -e ssh FROM TO`, the operands belong to `rsync`.
    let is_known = |word: &String| ["ssh", "rsync"].contains(&program_name(word));
    let ssh = command.iter().position(is_known).filter(|at| command[*at].ends_with("ssh"))?;

    let host = first_operand(command, ssh, SSH_OPTIONS_WITH_VALUES)?;
    first_operand(command, host, SSH_OPTIONS_WITH_VALUES)
}

/// The index of the first word after the one at `start` that is no option, and no option's value.
fn first_operand(command: &[String], start: usize, letters_with_values: &str) -> Option<usize> {
    let mut index = start + 1;
    while let Some(letters) = command.get(index)?.strip_prefix(['-', '+']) {
        let with_value = letters.find(|letter| letters_with_values.contains(letter));
        let takes_next =
            !letters.starts_with('-') && with_value.is_some_and(|at| at + 1 == letters.len());
        index += 1 + usize::from(takes_next);
    }
    Some(index)
}

/// A command whose words are still being read.
#[derive(Default)]
struct PartialCommand {
    words: Vec<String>,
    word: Option<String>,
    /// Whether the next word names the file of a redirection, and is therefore no argument.
    is_redirecting: bool,
}

impl PartialCommand {
    fn end_word(&mut self) {
        if let Some(word) = self.word.take()
            && !std::mem::take(&mut self.is_redirecting)
        {
            self.words.push(word);
        }
    }

    fn finish(&mut self) -> Vec<String> {
        self.end_word();
        std::mem::take(self).words
    }
}

impl ShellLine<'_> {
    /// The words of each command, also of those in substitutions. They have lost their quotes, but
    /// keep their placeholders.
    pub(super) fn commands(&self) -> Vec<Vec<String>> {
        let mut commands = Vec::new();
        let mut current = PartialCommand::default();
        let mut enclosing = Vec::new();

        for token in self.0.iter().filter(|token| token.quoting != Quoting::Comment) {
            while enclosing.len() < token.depth {
                enclosing.push(std::mem::take(&mut current));
            }
            while enclosing.len() > token.depth {
                commands.push(current.finish());
                current = enclosing.pop().unwrap_or_default();
            }

            if token.is_operator("<>") {
                current.end_word();
                current.is_redirecting = true;
            } else if token.is_operator(" \t")
                || (current.is_redirecting && token.is_operator("&|"))
            {
                current.end_word();
            } else if token.is_operator("\n;&|)") {
                commands.push(current.finish());
            } else if !token.is_operator("(`") && token.text != "\\\n" {
                current.word.get_or_insert_default().push_str(token.without_quoting());
            }
        }

        commands.push(current.finish());
        commands
    }
}

impl ShellToken<'_> {
    /// What a program receives of this token.
    fn without_quoting(&self) -> &str {
        match (self.quoting, self.text) {
            (Quoting::Words | Quoting::SingleQuotes, "'")
            | (Quoting::Words | Quoting::DoubleQuotes, "\"") => "",
            (Quoting::Words, text)
            | (Quoting::DoubleQuotes, text @ ("\\\"" | "\\\\" | "\\$" | "\\`")) => {
                text.strip_prefix('\\').unwrap_or(text)
            }
            (_, text) => text,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_split_into_the_arguments_of_its_commands() {
        for (line, expected) in [
            ("a 'b c' \"d\\\"\" >out {} 2>&1 | e", "a,b c,d\",{},2;e"),
            ("a \"x$(b '{}')y\" \\\n c && d", "b,{};a,x$(y,c;d"),
            ("(a; b `c`) < {}", "a;c;b"),
        ] {
            let commands = ShellLine::parse(line).commands();
            let joined = commands.iter().map(|words| words.join(","));
            let found: Vec<String> = joined.filter(|command| !command.is_empty()).collect();
            assert_eq!(found.join(";"), expected, "{line}");
        }
    }
}
