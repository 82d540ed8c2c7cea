//! Finds the shell code among a command's arguments.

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

pub(crate) fn shell_script_index(command: &[String]) -> Option<usize> {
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
pub(crate) fn remote_code_index(command: &[String]) -> Option<usize> {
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
