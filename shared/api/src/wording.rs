//! Plain words for the names of Azure's interface, in terminals and the console. Programs get the
//! original names.

use lote_types::model::EndCause;
use lote_types::model::pools::node_system::NodeSystem;
use lote_types::model::pools::pool::WHOLE_MACHINE;
use lote_types::model::pools::size_catalogue::Catalogue;

/// The short name of a node, which is unique in its pool: `node-3` for
/// `tvm-787371425_3-20261228t091500z`.
pub fn node(id: &str) -> String {
    let parse_number = || {
        let (_, rest) = id.strip_prefix("tvm-")?.split_once('_')?;
        rest.split_once('-')?.0.parse::<u32>().ok()
    };
    parse_number().map_or_else(|| id.to_owned(), |number| format!("node-{number}"))
}

/// The cores of a node size. An unknown size is shown by its name and what it counts as.
pub fn size(name: &str) -> String {
    if name.eq_ignore_ascii_case(WHOLE_MACHINE) {
        return name.to_owned();
    }

    let sizes = Catalogue::common();
    let cores = match sizes.size(name).cores {
        1 => "1 core".to_owned(),
        cores => format!("{cores} cores"),
    };
    if sizes.lists(name) { cores } else { format!("{name} (counts as {cores})") }
}

/// Says why a task failed, given the code and the message of its failure.
pub fn failure<'a>(code: &'a str, message: &str) -> &'a str {
    failure_with_cause(code, None, message)
}

/// Like [`failure`], for an answer that may name the cause. The message counts only if it does
/// not.
pub fn failure_with_cause<'a>(code: &'a str, cause: Option<EndCause>, message: &str) -> &'a str {
    match (cause.or_else(|| EndCause::from_failure(code, message)), code) {
        (Some(EndCause::TimeLimit), _) => "time limit",
        (Some(EndCause::Cancelled), _) => "cancelled",
        (Some(EndCause::IdleGpus), _) => "idle GPUs",
        (Some(EndCause::Other), _) => "ended",
        (None, "TaskOverMemory") => "out of memory",
        (None, "FailureExitCode") => "error",
        (None, "FileUploadMiscError") => "results not stored",
        (None, other) => other,
    }
}

/// Says that a job has reached its `--max-failures`, and how to run the rest.
pub fn failure_limit_reached(job: &str) -> String {
    format!(
        "the job `{job}` reached its --max-failures, so its running tasks were cancelled and no \
         others started; use `lote job retry {job}` to run all tasks that have not succeeded"
    )
}

/// Rewords one of the cluster's own sentences, such as a reason for waiting.
pub fn sentence(text: &str) -> String {
    let ends_word =
        |letter: char| !letter.is_ascii_alphanumeric() && letter != '-' && letter != '_';
    let text =
        text.trim_start_matches("TaskEnded: ").replace("maxParallelTasks =", "its maximum of");

    let mut reworded = String::new();
    for piece in text.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word);
        reworded.push_str(&node(word));
        reworded.push_str(&piece[word.len()..]);
    }

    reworded.replace("node node-", "node-")
}

/// Describes the operating system of a node.
pub fn system(system: Option<&NodeSystem>) -> String {
    system.map_or_else(|| "the machine's own".to_owned(), NodeSystem::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::FailureInfo;

    #[test]
    fn the_reported_cause_counts_and_released_messages_stand_in_for_it() {
        let cause = Some(EndCause::TimeLimit);
        assert_eq!(failure_with_cause("TaskEnded", cause, "epoch 7"), "time limit");

        for (released_message, words) in [
            ("The maximum execution time configured on the task was exceeded", "time limit"),
            ("Task Was Ended by User Request", "cancelled"),
            (
                "The task was ended because it left its GPUs idle while another job waited",
                "idle GPUs",
            ),
            ("epoch 7", "ended"),
        ] {
            assert_eq!(failure_with_cause("TaskEnded", None, released_message), words);
        }
    }

    #[test]
    fn only_the_names_of_azure_change() {
        assert_eq!(
            sentence("node tvm-78_12-20261228t091500z: „tvm-x“ failed"),
            "node-12: „tvm-x“ failed"
        );
        assert_eq!(
            [size("standard_b1s"), size("3cores"), size("mine")],
            ["1 core", "3 cores", "mine (counts as 1 core)"]
        );

        let ends = [FailureInfo::wall_clock(), FailureInfo::ended_by_user()];
        assert_eq!(
            ends.each_ref().map(|end| failure(&end.code, &end.message)),
            ["time limit", "cancelled"]
        );
    }
}
