//! Finds the script that a command runs.

use lote_sweeps::programs::program_name;
use std::path::Path;

/// Programs that take a script as an argument. Their names may end in a version, as in
/// `python3.13`.
const INTERPRETERS: [&str; 14] = [
    "Rscript", "bash", "dash", "fish", "julia", "ksh", "lua", "node", "octave", "perl", "php",
    "ruby", "sh", "zsh",
];
const PYTHON: &str = "python";

/// The script that a command runs, as its program or by an interpreter.
pub fn find_script(command: &[String]) -> Option<&Path> {
    let (program, arguments) = command.split_first()?;
    let name = Path::new(program).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_interpreter = INTERPRETERS.contains(&name) || name.starts_with(PYTHON);

    let script = if is_interpreter {
        let takes_value = |option: &str| name.starts_with(PYTHON) && ["-W", "-X"].contains(&option);
        let mut words = command.iter().zip(arguments);
        let script =
            words.find(|(previous, word)| !word.starts_with('-') && !takes_value(previous));
        script.map(|(_, word)| word)
    } else if name == "uv" && arguments.first().is_some_and(|word| word == "run") {
        arguments.iter().find(|word| word.ends_with(".py"))
    } else {
        Some(program).filter(|program| program.contains('/'))
    };
    script.map(Path::new)
}

/// The files that `-f` names as the program of awk or sed. `words` may go on with other commands.
pub fn find_filter_scripts(words: &[String]) -> Vec<&Path> {
    let name = words.first().map_or("", |program| program_name(program));
    let is_sed = name == "sed";
    if !is_sed && !["awk", "gawk", "mawk", "nawk"].contains(&name) {
        return Vec::new();
    }

    // The options without a value that may stand before the `f`, as in `sed -nf`.
    let flags = if is_sed { "nErsuz" } else { "" };
    let mut scripts = Vec::new();
    let mut arguments = words[1..].iter().map(String::as_str).peekable();
    while let Some(option) = arguments.next().and_then(|word| word.strip_prefix('-')) {
        let letters = option.trim_start_matches(|letter| flags.contains(letter));
        if letters == "f" || option == "-file" {
            scripts.extend(arguments.next());
        } else if let Some(file) = option.strip_prefix("-file=").or(letters.strip_prefix('f')) {
            scripts.push(file);
        } else if ["F", "v", "e"].contains(&letters) {
            // A value of blanks or of a shell's operator is not among the words.
            arguments.next_if(|value| !value.starts_with('-'));
        }
    }
    scripts.into_iter().map(Path::new).collect()
}

/// The script whose `#SBATCH` lines count. They have never counted after an option's value, as in
/// `python3 -W ignore fit.py`, and would change the tasks of such a command.
pub fn find_batch_script(command: &[String]) -> Option<&Path> {
    let mut operands = command.iter().filter(|word| !word.starts_with('-')).take(2);
    find_script(command).filter(|script| operands.any(|word| Path::new(word) == *script))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn awk_and_sed_name_their_scripts_with_an_option() {
        for (line, expected) in [
            ("gawk -f a data", &["a"][..]),
            ("/usr/bin/awk -F , -v n=1 -fa --file=b", &["a", "b"]),
            ("awk -F -f a", &["a"]),
            ("sed -E -nf a", &["a"]),
            ("sed 1d data grep -f a", &[]),
            ("tail -f a", &[]),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let expected: Vec<&Path> = expected.iter().map(Path::new).collect();
            assert_eq!(find_filter_scripts(&words), expected, "{line}");
        }
    }

    #[test]
    fn the_value_of_an_option_of_python_is_no_script() {
        for (line, is_batch_script) in [
            ("./fit.py a", true),
            ("python3 -u -Wignore ./fit.py", true),
            ("python3 -W ignore -X dev ./fit.py", false),
            ("uv run --with numpy ./fit.py", false),
        ] {
            let command: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(find_script(&command), Some(Path::new("./fit.py")), "{line}");
            assert_eq!(find_batch_script(&command).is_some(), is_batch_script, "{line}");
        }
    }
}
