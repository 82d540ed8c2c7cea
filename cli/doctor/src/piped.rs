//! The lines that keep their released wording in a pipe. Each entry has the wording for a terminal
//! first; the second one must not change.

lote_terminal::wordings! {
    checks_skipped: "skipped", "not made";
}
