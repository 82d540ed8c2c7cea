//! Finds variables such as `LOTE_HEALTHCHECK`, which a member would ignore without a word.
//!
//! Only near matches count, because clients, tasks and hooks have variables with the same prefix.

use crate::servers::member_settings::{CoordinatorArguments, WorkerArguments};
use clap::{Args, Command};
use lote_terminal::note;

/// A name of this length may differ in two letters, and a shorter one in one.
const LONG_NAME_MIN: usize = 14;

/// Warns of each misspelt setting among this process's variables.
pub(crate) fn warn() {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for message in describe(names) {
        note!("warning: {message}");
    }
}

/// Returns a message for each name that is no setting, but nearly matches one.
pub(crate) fn describe(names: impl Iterator<Item = String>) -> Vec<String> {
    let commands = [
        CoordinatorArguments::augment_args(Command::new("coordinator")),
        WorkerArguments::augment_args(Command::new("worker")),
    ];
    let arguments = commands.iter().flat_map(Command::get_arguments);
    let settings: Vec<&str> = arguments.filter_map(|option| option.get_env()?.to_str()).collect();

    let describe_one = |name: String| {
        let distances = settings.iter().map(|known| (strsim::osa_distance(&name, known), known));
        let (distance, nearest) = distances.min()?;
        let distance_max = if nearest.len() >= LONG_NAME_MIN { 2 } else { 1 };
        (1..=distance_max)
            .contains(&distance)
            .then(|| format!("{name} is not a setting, and is ignored; rename it to {nearest}"))
    };
    names.filter(|name| name.starts_with("LOTE")).filter_map(describe_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_near_match_is_reported() {
        let names = "LOTE_HEALTHCHECK LOTE_LABELS LOTE_PROLOG LOTE_LOG LOTE_JOIN_PORT NOTE_NAME";
        let messages = describe(names.split(' ').map(str::to_owned));
        let meant = messages.iter().filter_map(|message| message.rsplit(' ').next());
        assert_eq!(meant.collect::<Vec<_>>(), ["LOTE_HEALTH_CHECK", "LOTE_LABEL"]);
    }
}
