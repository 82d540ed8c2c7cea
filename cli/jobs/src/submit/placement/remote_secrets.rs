//! Keeps the secrets of the submitting shell from a remote, whose administrators could read them.

use lote_terminal::note;

const SECRET_SUFFIXES: [&str; 5] = ["TOKEN", "SECRET", "PASSWORD", "API_KEY", "ACCESS_KEY"];

pub(super) fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    SECRET_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Lists the variables that were left out. `option` sends one of them.
pub(super) fn report(names: &[String], option: &str) {
    if let Some(first) = names.first() {
        note!(
            "a remote does not get these variables, which may hold secrets: {}. To send one, name \
             it, as in `{option}{first}`",
            names.join(", ")
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_name_decides() {
        for name in ["HF_TOKEN", "AWS_SECRET_ACCESS_KEY", "PGPASSWORD", "npm_authToken", "SECRET"] {
            assert!(is_secret(name), "{name}");
        }
        for name in ["TOKENIZERS_PARALLELISM", "AWS_ACCESS_KEY_ID", "MAX_TOKENS", "PATH"] {
            assert!(!is_secret(name), "{name}");
        }
    }
}
