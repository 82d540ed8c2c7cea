//! Signal names, and the signal that warns a task before its time limit.

use crate::model::extra_properties::ExtraProperties;
use serde::{Deserialize, Serialize};

/// Signals of Linux by their numbers, from 1 on.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

/// The number of a signal that is written as `USR1`, `SIGUSR1` or `10`.
pub fn signal_number(text: &str) -> Option<i32> {
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let known =
        (1..).zip(SIGNALS).find(|(number, known)| *known == name || number.to_string() == text);
    known.map(|(number, _)| number)
}

/// The name of the property in an attempt's result that holds the signal that ended the main
/// process.
pub const ENDING_SIGNAL_PROPERTY: &str = "signal";

/// The processes of a task that get a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SignalTarget {
    All,
    /// The process that the command line starts.
    Main,
    /// The tasks of all steps of `srun`.
    Steps,
    Step(u64),
}

/// A task's `warnBefore` property: a signal that is sent before the time limit expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WarnBefore {
    pub signal: String,
    pub seconds: u32,
    /// Whether only the task's main process gets the signal, and not its children.
    #[serde(default)]
    pub shell_only: bool,
}

impl WarnBefore {
    pub const MEMBER: &str = "warnBefore";
    /// The maximum time between the warning and the time limit, the same as in Slurm.
    pub const SECONDS_MAX: u32 = 65_535;

    pub fn of(properties: &ExtraProperties) -> Option<WarnBefore> {
        properties.get(WarnBefore::MEMBER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for (text, number) in [
            ("USR1", Some(10)),
            ("sigterm", Some(15)),
            ("31", Some(31)),
            ("2", Some(2)),
            ("", None),
        ] {
            assert_eq!(signal_number(text), number, "{text}");
        }
        for wrong in ["0", "32", "-9", "+9", "SIG", "SIG9", "USR3"] {
            assert_eq!(signal_number(wrong), None, "{wrong}");
        }
    }
}
