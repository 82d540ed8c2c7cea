//! CSV output that keeps spreadsheets from running users' text as formulas.

use lote_terminal::output::plain;
use std::io::Write;

pub fn write(
    mut out: impl Write,
    header: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> anyhow::Result<()> {
    // Write to memory first, because the `csv` crate's error type would hide a closed pipe from
    // `main`.
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(header)?;
    for row in rows {
        writer.write_record(row.iter().map(|cell| escape_formula(cell)))?;
    }
    Ok(out.write_all(&writer.into_inner()?)?)
}

/// Puts an apostrophe before a cell that a spreadsheet would run as a formula. A signed number
/// stays a number.
fn escape_formula(cell: &str) -> String {
    let is_formula = cell.trim_start().starts_with(['=', '+', '-', '@'])
        && !cell.parse().is_ok_and(f64::is_finite);
    if is_formula { format!("'{}", plain(cell)) } else { plain(cell) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_never_a_formula() {
        for formula in ["=1+1", "\t=A1", "@SUM(A1)", "-1+2", "+x", "-inf"] {
            assert_eq!(escape_formula(formula), format!("'{formula}"));
        }
        assert_eq!(["-0.5", "a=b", ""].map(escape_formula), ["-0.5", "a=b", ""]);
    }
}
