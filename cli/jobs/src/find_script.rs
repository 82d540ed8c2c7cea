//! Finds the script that a command runs.

use std::path::Path;

/// Programs that take a script as an argument. Their names may end in a version, as in
/// `python3.13`.
pub const INTERPRETERS: [&str; 14] = [
    "Rscript", "bash", "dash", "fish", "julia", "ksh", "lua", "node", "octave", "perl", "php",
    "ruby", "sh", "zsh",
];
pub const PYTHON: &str = "python";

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
    } else {
        Some(program).filter(|program| program.contains('/'))
    };
    script.map(Path::new)
}
