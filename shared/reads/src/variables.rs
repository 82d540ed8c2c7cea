//! Which variables can make a task run again. No tracer sees a program read one.

use crate::words::{self, Edges};
use lote_types::model::files::result_stamp::Digest;

/// These differ between two logins of the same user.
const SESSION_NAMES: [&str; 58] = [
    "_",
    "COLORTERM",
    "DBUS_SESSION_BUS_ADDRESS",
    "DISPLAY",
    "EDITOR",
    "HISTCONTROL",
    "HISTFILE",
    "HISTFILESIZE",
    "HISTSIZE",
    "HOSTNAME",
    "LC_TERMINAL",
    "LC_TERMINAL_VERSION",
    "LESS",
    "LESSCHARSET",
    "LESSCLOSE",
    "LESSHISTFILE",
    "LESSOPEN",
    "LOGNAME",
    "LS_COLORS",
    "MAIL",
    "OLDPWD",
    "PAGER",
    "PS1",
    "PS2",
    "PS4",
    "PWD",
    "SHELL",
    "SHLVL",
    "SSH_AGENT_PID",
    "SSH_ASKPASS",
    "SSH_AUTH_SOCK",
    "SSH_CLIENT",
    "SSH_CONNECTION",
    "SSH_TTY",
    "STY",
    "TERM",
    "TERMCAP",
    "TERMINFO",
    "TERMINFO_DIRS",
    "TERM_PROGRAM",
    "TERM_PROGRAM_VERSION",
    "TERM_SESSION_ID",
    "TMPDIR",
    "TMUX",
    "TMUX_PANE",
    "USER",
    "VISUAL",
    "WAYLAND_DISPLAY",
    "XAUTHORITY",
    "XDG_CURRENT_DESKTOP",
    "XDG_RUNTIME_DIR",
    "XDG_SEAT",
    "XDG_SEAT_PATH",
    "XDG_SESSION_CLASS",
    "XDG_SESSION_DESKTOP",
    "XDG_SESSION_ID",
    "XDG_SESSION_TYPE",
    "XDG_VTNR",
];
/// Installed software has most other words of this length by chance.
const WELL_KNOWN_SHORT_NAMES: [&str; 6] = ["AR", "AS", "CC", "CI", "FC", "LD"];
/// Terminals set these, but users also choose them for their own parameters.
const TERMINAL_NAMES: [&str; 3] = ["COLUMNS", "LINES", "WINDOW"];
const SECRET_SUFFIXES: [&str; 5] = ["TOKEN", "SECRET", "PASSWORD", "API_KEY", "ACCESS_KEY"];
/// These name the special tokens of a language model, as in `EOS_TOKEN`.
const MODEL_TOKENS: [&str; 8] = ["BOS", "CLS", "EOS", "MASK", "PAD", "SEP", "STOP", "UNK"];

/// The digest of a variable in a list. Only the job's owner and its workers know the salt.
pub fn digest(salt: Digest, name: &str, value: &str) -> Digest {
    Digest::of([&salt.0.to_le_bytes()[..], name.as_bytes(), value.as_bytes()])
}

pub fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let kind = name.strip_suffix("_TOKEN").and_then(|start| start.rsplit('_').next());
    let is_of_model = kind.is_some_and(|kind| MODEL_TOKENS.contains(&kind));
    !is_of_model && SECRET_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Whether another value of this variable may give other results.
pub fn may_count(name: &str) -> bool {
    // Slurm's other variables describe the job's name and resources.
    let describes_job = name.starts_with("SLURM_") && !name.starts_with("SLURM_ARRAY_TASK_");
    let is_of_session = SESSION_NAMES.contains(&name) || name.starts_with("LOTE_");
    !describes_job && !is_of_session && !is_secret(name)
}

pub fn is_locale(name: &str) -> bool {
    (matches!(name, "LANG" | "LANGUAGE") || name.starts_with("LC_")) && may_count(name)
}

/// Libraries read these only to lay out their messages.
pub(crate) fn may_describe_terminal(name: &str) -> bool {
    TERMINAL_NAMES.contains(&name)
}

/// Whether a name means nothing if only installed software has it.
pub(crate) fn counts_only_in_own_code(name: &str) -> bool {
    may_describe_terminal(name) || (name.len() < 3 && !WELL_KNOWN_SHORT_NAMES.contains(&name))
}

/// The C library reads these for every program.
pub(crate) fn always_counts(name: &str) -> bool {
    is_locale(name) || matches!(name, "TZ" | "LD_LIBRARY_PATH" | "LD_PRELOAD")
}

/// Whether a variable holds an exported function of bash.
pub fn is_function(name: &str) -> bool {
    word(name) != name
}

pub fn is_named(name: &str, code: &str) -> bool {
    words::find(code.as_bytes(), &[word(name)], Edges::Identifier).is_some()
}

/// The word by which code names a variable, or an exported function of bash.
pub fn word(name: &str) -> &str {
    name.strip_prefix("BASH_FUNC_").map_or(name, |function| function.trim_end_matches("%%"))
}

/// The word by which code may compute the name, as in `"APP_" + key`.
pub(crate) fn first_word(name: &str) -> Option<&str> {
    word(name).split('_').find(|word| !word.is_empty()).filter(|word| *word != "SLURM")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_name_marks_a_secret() {
        for name in ["HF_TOKEN", "AWS_SECRET_ACCESS_KEY", "PGPASSWORD", "npm_authToken", "SECRET"] {
            assert!(is_secret(name), "{name}");
        }
        for name in ["TOKENIZERS_PARALLELISM", "AWS_ACCESS_KEY_ID", "MAX_TOKENS", "LM_EOS_TOKEN"] {
            assert!(!is_secret(name), "{name}");
        }
    }

    #[test]
    fn only_the_variables_of_a_session_never_count() {
        for name in ["TERM", "TERM_PROGRAM", "SSH_TTY", "SLURM_JOB_NAME", "LC_TERMINAL"] {
            assert!(!may_count(name), "{name}");
        }
        for name in
            ["TERM_FREQ", "LESSON", "SSH_USER", "HISTOGRAM_BINS", "SLURM_ARRAY_TASK_COUNT", "HOME"]
        {
            assert!(may_count(name), "{name}");
        }
    }
}
