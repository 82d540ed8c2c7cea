//! The simulator's built-in scenarios. They are here so that `lote sim list` needs no simulator.

use crate::output::table;
use std::path::Path;

macro_rules! scenarios {
    ($($name:literal,)*) => {
        [$(($name, include_str!(concat!("../../../simulations/scenarios/", $name, ".toml"))),)*]
    };
}

/// The name and the TOML text of each scenario.
pub const BUILT_IN: [(&str, &str); 30] = scenarios![
    "quiet",
    "first-light",
    "machines",
    "lending",
    "successors",
    "storm",
    "outages",
    "real-folders",
    "power-cuts",
    "warm-tasks",
    "mixed-faults",
    "quorum",
    "dependencies",
    "priorities",
    "turns",
    "gangs",
    "sawtooth",
    "big-file",
    "slow-log",
    "half-open",
    "rolling-restart",
    "leader-storm",
    "reboots",
    "shutdowns",
    "half-vanish",
    "slow-links",
    "preemption-waves",
    "one-million-tasks",
    "ten-thousand-nodes",
    "workflow",
];

/// Returns the text of the built-in scenario with this name, or `None` if it names a file. The file
/// is not opened, because it may be a pipe that only the simulator should read.
pub fn find(name: &str) -> anyhow::Result<Option<&'static str>> {
    let text = BUILT_IN.iter().find(|(built_in, _)| *built_in == name).map(|(_, text)| *text);
    anyhow::ensure!(
        text.is_some() || Path::new(name).exists(),
        "`{name}` is neither a file nor a scenario that `lote sim list` shows"
    );
    Ok(text)
}

/// The table that `lote sim list` prints.
pub fn list() -> String {
    let rows = BUILT_IN.map(|(name, text)| vec![name.to_owned(), opening_comment(text)]);
    table(&["SCENARIO", "WHAT IT SHOWS"], &rows)
}

fn opening_comment(toml: &str) -> String {
    let lines: Vec<&str> = toml.lines().map_while(|line| line.strip_prefix("# ")).collect();
    lines.join(" ")
}
