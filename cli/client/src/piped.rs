//! The lines that keep their released wording in a pipe. Each entry has the wording for a terminal
//! first; the second one must not change.

lote_terminal::wordings! {
    released_but_waiting(condition):
        "has been released, but is still waiting for {condition}; release it again to start it now",
        "is released and still waits for {condition}; a second release starts it now";
}
