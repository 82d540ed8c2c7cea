//! Rewords messages for terminals and the console, which call a job `@3 align` and suggest the
//! short forms of commands. Programs get the same messages with ids and the long forms.
//!
//! A message mentions a job as ``job `ID` ``, or as the first argument of a command in backticks.
//! A generated id is also recognised without backticks.

use lote_types::model::JobLabel;

/// The commands that have a short form.
const SHORT_FORMS: [(&str, &str); 7] = [
    ("lote job cancel", "lote cancel"),
    ("lote job cat", "lote logs"),
    ("lote job list", "lote queue"),
    ("lote job retry", "lote retry"),
    ("lote job show", "lote show"),
    ("lote job submit", "lote submit"),
    ("lote job wait", "lote wait"),
];

/// Replaces the ids in a message with the labels that `find_label` knows for them.
pub fn label_jobs(message: &str, mut find_label: impl FnMut(&str) -> Option<JobLabel>) -> String {
    let mut reworded = String::new();
    let mut rest = message;
    while let Some((prose, code, after)) = split_at_code(rest) {
        reworded.push_str(&label_generated_ids(prose, &mut find_label));

        let is_job = prose.ends_with("job ") || prose.ends_with("Job ");
        let label = if is_job { find_label(code) } else { None };
        reworded.push_str(&match label {
            Some(label) => label.to_string(),
            None => format!("`{}`", reword_command(code, &mut find_label)),
        });
        rest = after;
    }

    reworded + &label_generated_ids(rest, &mut find_label)
}

/// The words of a message for which [`label_jobs`] asks for a label.
pub fn mentioned_ids(message: &str) -> Vec<String> {
    let mut ids = Vec::new();
    label_jobs(message, |id| {
        ids.push(id.to_owned());
        None
    });
    ids
}

/// Splits a text into the parts before, within and after its first pair of backticks.
fn split_at_code(text: &str) -> Option<(&str, &str, &str)> {
    let (prose, rest) = text.split_once('`')?;
    let (code, after) = rest.split_once('`')?;
    Some((prose, code, after))
}

fn label_generated_ids(
    prose: &str,
    find_label: &mut impl FnMut(&str) -> Option<JobLabel>,
) -> String {
    let mut reworded = String::new();
    for piece in prose.split_inclusive(' ') {
        let word = piece.trim_end_matches([' ', ',', ';', ':', '.', ')']);
        let is_id = reworded.ends_with("job ") && JobLabel::generated_stem(word).is_some();
        let label = if is_id { find_label(word) } else { None };

        reworded.push_str(&label.map_or_else(|| word.to_owned(), |label| label.to_string()));
        reworded.push_str(&piece[word.len()..]);
    }
    reworded
}

/// Gives a command its short form and its job's number. Other code stays as it is.
fn reword_command(code: &str, find_label: &mut impl FnMut(&str) -> Option<JobLabel>) -> String {
    let mut words: Vec<String> = code.split(' ').map(str::to_owned).collect();
    if let Some(word) = job_position(code).and_then(|position| words.get_mut(position))
        && !word.starts_with(['-', '@'])
        && word.as_str() != "JOB"
        && let Some(label) = find_label(word)
    {
        *word = label.argument();
    }

    let command = words.join(" ");
    let shortened = SHORT_FORMS.iter().find_map(|(long, short)| {
        command.strip_prefix(long).map(|arguments| format!("{short}{arguments}"))
    });
    shortened.unwrap_or(command)
}

/// The position of the word that names a job, if the command takes one.
fn job_position(command: &str) -> Option<usize> {
    let words: Vec<&str> = command.split(' ').take(3).collect();
    match words.as_slice() {
        ["lote", "job", "submit" | "list" | "retention"] => None,
        ["lote", "job", _] | ["lote", "inspect", "task"] | ["lote", "shell", "--attach"] => Some(3),
        ["lote", "cancel" | "logs" | "retry" | "show" | "wait", _] => Some(2),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reword(message: &str) -> String {
        label_jobs(message, |id| match id {
            "align-56afa406" => Some(JobLabel::new(3, "align")),
            "has" => Some(JobLabel::new(4, "has")),
            _ => None,
        })
    }

    #[test]
    fn ids_become_labels_and_commands_get_their_short_forms() {
        for (message, reworded) in [
            ("ann's job `align-56afa406` is first", "ann's job @3 align is first"),
            ("task 1 of job align-56afa406, on n1", "task 1 of job @3 align, on n1"),
            ("`lote job cat has --all` prints it", "`lote logs @4 --all` prints it"),
            ("`lote job release has`, `lote job list`", "`lote job release @4`, `lote queue`"),
            ("`lote inspect task align-56afa406 7`", "`lote inspect task @3 7`"),
        ] {
            assert_eq!(reword(message), reworded);
        }
    }

    #[test]
    fn other_words_stay() {
        for message in [
            "the job has no task `has`",
            "there is no job `other`",
            "it is kept in tasks/align-56afa406",
            "use `--id has --resume`",
            "the job `has",
        ] {
            assert_eq!(reword(message), message);
        }
        assert_eq!(mentioned_ids("job `a`; `lote job set b --keep`, `lote logs JOB`"), ["a", "b"]);
    }
}
