//! Names the secrets of the submitting shell that are kept from a lab or a remote, whose
//! administrators could read them.

use lote_terminal::note;
use std::sync::Once;

/// Lists the variables that `receiver` does not get. `option` sends one of them.
pub fn report(names: &[String], receiver: &str, option: &str) {
    // A resume collects the variables twice.
    static REPORT: Once = Once::new();

    let Some(first) = names.first() else { return };
    REPORT.call_once(|| {
        note!(
            "{receiver} does not get these variables, which may hold secrets: {}. To send one, \
             name it, as in `{option}{first}`",
            names.join(", ")
        );
    });
}
