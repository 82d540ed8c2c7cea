//! Plain words for the names of Azure's interface, in terminals and the console. Programs get the
//! original names.

use lote_types::model::FailureInfo;
use lote_types::model::size_catalogue::Catalogue;

/// The short name of a node, which is unique in its pool: `node-3` for
/// `tvm-787371425_3-20261228t091500z`.
pub fn node(id: &str) -> String {
    let parse_number = || {
        let (_, rest) = id.strip_prefix("tvm-")?.split_once('_')?;
        rest.split_once('-')?.0.parse::<u32>().ok()
    };
    parse_number().map_or_else(|| id.to_owned(), |parse_number| format!("node-{parse_number}"))
}

/// The cores of a known node size, and otherwise its name.
pub fn size(name: &str) -> String {
    let sizes = Catalogue::common();
    if !sizes.lists(name) {
        return name.to_owned();
    }

    match sizes.size(name).cores {
        1 => "1 core".to_owned(),
        cores => format!("{cores} cores"),
    }
}

/// Says why a task failed, given the code and the message of its failure.
pub fn failure<'a>(code: &'a str, message: &str) -> &'a str {
    match code {
        "TaskEnded" if message == FailureInfo::wall_clock().message => "time limit",
        "TaskEnded" if message == FailureInfo::ended_by_user().message => "cancelled",
        "TaskEnded" if message == FailureInfo::idle().message => "idle GPUs",
        "TaskEnded" => "ended",
        "TaskOverMemory" => "out of memory",
        "FailureExitCode" => "error",
        other => other,
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_azure_change() {
        assert_eq!(
            sentence("node tvm-78_12-20261228t091500z: „tvm-x“ failed"),
            "node-12: „tvm-x“ failed"
        );
        assert_eq!(
            [size("standard_b1s"), size("3cores"), size("mine")],
            ["1 core", "3 cores", "mine"]
        );

        let ends = [FailureInfo::wall_clock(), FailureInfo::ended_by_user()];
        assert_eq!(
            ends.each_ref().map(|end| failure(&end.code, &end.message)),
            ["time limit", "cancelled"]
        );
    }
}
