//! The keys that identify attempts to the keeper.

use lote_types::model::{AttemptRef, NodeKey};

/// Identifies an attempt within a node: a task's attempt or a run of the start task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AttemptName {
    Task(AttemptRef),
    Start(u32),
}

/// Returns the key that identifies an attempt to the keeper: `<node>/<task>#<attempt>` or
/// `<node>/start#<run>`.
pub fn key(node: NodeKey, name: AttemptName) -> String {
    match name {
        AttemptName::Task(attempt) => format!("{node}/{attempt}"),
        AttemptName::Start(run) => format!("{node}/start#{run}"),
    }
}

/// Parses a key produced by [`key`].
pub fn parse_key(key: &str) -> Option<(NodeKey, AttemptName)> {
    let (node, rest) = key.split_once('/')?;
    let (task, number) = rest.split_once('#')?;
    let number = number.parse().ok()?;

    let name = match task {
        "start" => AttemptName::Start(number),
        task => AttemptName::Task(AttemptRef {
            task: lote_types::model::TaskKey(task.parse().ok()?),
            attempt: lote_types::model::Attempt(number),
        }),
    };
    Some((NodeKey(node.parse().ok()?), name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::{Attempt, TaskKey};

    #[test]
    fn keys_are_read_back() {
        let attempt = AttemptRef { task: TaskKey(u64::MAX), attempt: Attempt(u32::MAX) };
        for name in [AttemptName::Task(attempt), AttemptName::Start(3)] {
            let text = key(NodeKey(7), name);
            assert!(text.len() < lote_keeper::protocol::wire::KEY_LENGTH_MAX);
            assert_eq!(parse_key(&text), Some((NodeKey(7), name)));
        }
        for bad in ["", "7", "7/", "7/x#1", "x/1#1", "7/1#", "7/1", "7/start#"] {
            assert_eq!(parse_key(bad), None, "{bad}");
        }
    }
}
