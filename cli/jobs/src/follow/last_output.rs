//! Quotes the standard output of failed tasks that reported no error, as pytest's tasks do.
//!
//! Such a line does not belong in the table of failures. It is often a progress message that
//! differs from task to task, and would split the failures of one cause into many groups.

use lote_client::{Client, azure_routes};
use lote_terminal::output::one_line;
use std::time::Duration;

/// The task's machine may be out of reach, and the command must not wait for it.
const TIMEOUT: Duration = Duration::from_secs(3);
const END_BYTES: usize = 4_096;
const LINE_LENGTH_MAX: usize = 200;

/// `None` if the task has printed nothing, or if its output cannot be read; `lote logs` says why.
pub(super) async fn quote(client: &Client, job: &str, task: &str) -> Option<String> {
    let file = azure_routes::TASK_FILE.at([job, task, "stdout.txt"]);
    let end = tokio::time::timeout(TIMEOUT, client.get_end(&file, END_BYTES)).await.ok()?.ok()?;

    let line = last_line(&String::from_utf8_lossy(&end))?;
    Some(format!("the standard output of task {task} ends with: {}", one_line(&line)))
}

fn last_line(text: &str) -> Option<String> {
    let line = text.rsplit(['\n', '\r']).map(str::trim).find(|line| !line.is_empty())?;
    let excess = line.chars().count().saturating_sub(LINE_LENGTH_MAX);
    let start = if excess > 0 { "…" } else { "" };
    Some(start.chars().chain(line.chars().skip(excess)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_has_text_and_a_limited_length() {
        assert_eq!(last_line("collected\n10 %\rassert 1 == 2\n\n").unwrap(), "assert 1 == 2");
        assert_eq!(last_line(" \n"), None);

        let long = last_line(&format!("{}end", "é".repeat(900))).unwrap();
        assert!(long.starts_with("…é") && long.ends_with("end"), "{long}");
        assert_eq!(long.chars().count(), LINE_LENGTH_MAX + 1);
    }
}
