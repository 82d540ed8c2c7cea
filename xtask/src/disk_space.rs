//! Points out a nearly full disk after failed tests. A worker accepts no tasks on such a disk, so
//! most tests fail or time out without naming the cause.

use crate::steps::Steps;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Command;

/// More than a worker's largest reserve, because the tests have deleted their files by now.
const WANTED_FREE_MIB: u64 = 6 * 1024;

pub fn note_shortage(steps: &mut Steps) {
    let folder = std::env::temp_dir();
    let shown = folder.display();
    match measure_free_mib(&folder) {
        Ok(free_mib) if free_mib >= WANTED_FREE_MIB => {}
        Ok(free_mib) => steps.note(format!(
            "the disk of {shown} has {free_mib} MiB free; if it is nearly full, workers accept no \
             tasks, so free some space and run the tests again"
        )),
        Err(error) => steps.note(format!("could not measure the disk of {shown}: {error:#}")),
    }
}

fn measure_free_mib(folder: &Path) -> Result<u64> {
    let output =
        Command::new("df").args(["-P", "-m"]).arg(folder).output().context("could not start df")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());

    let table = String::from_utf8_lossy(&output.stdout);
    parse_free_space(&table).with_context(|| format!("df printed `{table}`"))
}

/// The free space precedes the percentage. Counting columns would fail on a name with a space.
fn parse_free_space(table: &str) -> Option<u64> {
    let (before_percentage, _) = table.lines().nth(1)?.split_once("% ")?;
    before_percentage.split_whitespace().nth_back(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_free_space_is_found_whatever_the_disk_is_called() {
        let header = "Filesystem 1048576-blocks Used Available Capacity Mounted on\n";
        for row in ["/dev/vda 258020 254000 3900 99% /", "//nas/my files 9000 5100 3900 57% /a b"] {
            assert_eq!(parse_free_space(&format!("{header}{row}\n")), Some(3900), "{row}");
        }
        assert_eq!(parse_free_space(header), None);
    }
}
