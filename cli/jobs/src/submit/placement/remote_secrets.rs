//! Keeps the secrets of the submitting shell from a remote, whose administrators could read them.

use lote_terminal::note;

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
