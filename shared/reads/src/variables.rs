//! Which variables can make a task run again. No tracer sees a program read one.

use lote_types::model::files::result_stamp::Digest;

/// These differ between two logins of the same user.
const SESSION_NAMES: [&str; 21] = [
    "_",
    "COLORTERM",
    "DISPLAY",
    "EDITOR",
    "HOSTNAME",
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
    "STY",
    "TMPDIR",
    "USER",
    "VISUAL",
    "XAUTHORITY",
];
const SESSION_PREFIXES: [&str; 15] = [
    "DBUS_",
    "HISTCONTROL",
    "HISTFILE",
    "HISTSIZE",
    "LC_TERMINAL",
    "LESS",
    "LOTE_",
    "SSH_",
    "TMUX",
    "WAYLAND_",
    "XDG_CURRENT",
    "XDG_RUNTIME",
    "XDG_SEAT",
    "XDG_SESSION",
    "XDG_VT",
];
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
    let is_of_session = SESSION_NAMES.contains(&name)
        || SESSION_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || matches!(name.split('_').next(), Some("TERM" | "TERMCAP" | "TERMINFO"));
    !describes_job && !is_of_session && !is_secret(name)
}

pub fn is_locale(name: &str) -> bool {
    (matches!(name, "LANG" | "LANGUAGE") || name.starts_with("LC_")) && may_count(name)
}

/// Libraries read these only to lay out their messages.
pub(crate) fn may_describe_terminal(name: &str) -> bool {
    TERMINAL_NAMES.contains(&name)
}

/// The C library reads these for every program.
pub(crate) fn always_counts(name: &str) -> bool {
    is_locale(name) || matches!(name, "TZ" | "LD_LIBRARY_PATH" | "LD_PRELOAD")
}

/// The word by which code names a variable, or an exported function of bash.
pub(crate) fn word(name: &str) -> &str {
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
        for name in ["TERMS", "HISTOGRAM_BINS", "SLURM_ARRAY_TASK_COUNT", "HOME"] {
            assert!(may_count(name), "{name}");
        }
    }
}
