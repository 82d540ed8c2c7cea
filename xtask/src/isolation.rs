//! Hides the caller's environment variables from tests. With `LOTE_DATA_DIR` set, for example, a
//! test would reach the caller's cluster.

use std::process::Command;

/// The rules for which variables tests inherit. The Python tests read the same file.
const VARIABLES: &str = include_str!("../../tests/harness/variables.txt");

/// Removes from the command's environment the variables that tests must not inherit, and sets those
/// that all tests get. Variables that the caller sets later are kept.
pub fn isolated(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        if is_dropped(&name.to_string_lossy()) {
            command.env_remove(name);
        }
    }

    command.envs(fixed_variables());
    command
}

/// The variables that every test and bench gets.
pub fn fixed_variables() -> impl Iterator<Item = (&'static str, &'static str)> {
    rule_values("set ").filter_map(|setting| setting.split_once('='))
}

fn is_dropped(name: &str) -> bool {
    rule_values("drop ").any(|prefix| name.starts_with(prefix))
        && rule_values("keep ").all(|kept| kept != name)
}

fn rule_values(verb: &str) -> impl Iterator<Item = &'static str> {
    VARIABLES.lines().filter_map(move |line| line.strip_prefix(verb)?.split(' ').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_get_their_own_settings_and_none_of_the_product() {
        for name in
            ["LOTE_DATA_DIR", "LOTE_LOG", "LOTE_SLOWER", "AZURE_BATCH_ENDPOINT", "SLURM_JOB_ID"]
        {
            assert!(is_dropped(name), "{name}");
        }
        for name in ["LOTE_SLOW", "LOTE_BIN", "PATH", "HOME"] {
            assert!(!is_dropped(name), "{name}");
        }
    }

    #[test]
    fn tests_send_no_multicast() {
        let command = isolated(Command::new("true"));
        let switch = command.get_envs().find(|(name, _)| *name == "LOTE_DISCOVER");
        assert_eq!(switch.and_then(|(_, value)| value?.to_str()), Some("false"));
    }
}
