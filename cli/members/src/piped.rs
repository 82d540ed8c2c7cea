//! The lines that keep their released wording in a pipe. Each entry has the wording for a terminal
//! first; the second one must not change.

lote_terminal::wordings! {
    counts_match:
        "all counts match those computed locally", "every count equals the local computation";
    with_data_folder: "with the data folder", "on";
    with_process_id: "with process id", "in process";
    with_all_machines: "with all machines", "of all machines";
    stop: "stop", "end";
}
