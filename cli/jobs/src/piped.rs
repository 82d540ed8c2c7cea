//! The lines that keep their released wording in a pipe. Each entry has the wording for a terminal
//! first; the second one must not change.

lote_terminal::wordings! {
    no_failures: "no tasks have failed", "no groups";
    failed_tasks_hint(job):
        "`lote logs {job} --failed` shows the output of the failed tasks, and `lote retry {job}` \
         runs them again",
        "`lote job cat {job} TASK --stderr` shows what one wrote, `lote inspect task {job} TASK` \
         tells of each attempt, `lote job retry {job}` runs them again";
    folder_not_copied: "was not copied to other machines", "did not come along";
    waits_for_job: "waits for it", "follows it";
    shows_output: "shows its output", "shows what it wrote";
}
