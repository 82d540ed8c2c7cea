//! The tables of `sacct` and the other commands of Slurm's accounting. Pure.

use crate::formats::format_columns::fit;
use crate::invocation::SlurmInvocation;
use anyhow::Context;
use lote_terminal::output::one_line;

/// The names of columns with their widths. A negative width aligns to the left.
pub type ColumnWidths = &'static [(&'static str, i16)];

/// A table that is built line by line.
#[derive(Debug)]
pub struct AccountingTable {
    columns: Vec<(&'static str, i16)>,
    /// For `--parsable` output: the delimiter, and whether it also ends each line.
    parsable: Option<(String, bool)>,
    pub text: String,
}

impl AccountingTable {
    /// Creates a table according to `--format`, `--noheader`, `--parsable` and `--delimiter`.
    pub fn new(
        invocation: &SlurmInvocation,
        known: ColumnWidths,
        default: &str,
    ) -> anyhow::Result<AccountingTable> {
        let format =
            Some(invocation.get_all("format").join(",")).filter(|format| !format.is_empty());
        let mut columns = Vec::new();
        for text in
            format.as_deref().unwrap_or(default).split([',', ' ']).filter(|text| !text.is_empty())
        {
            if text.eq_ignore_ascii_case("all") {
                columns.extend(known);
                continue;
            }

            let (name, width) = text.split_once('%').unwrap_or((text, ""));
            let column = known.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
            // Accept a prefix of a column's name.
            let column = column.or_else(|| {
                known
                    .iter()
                    .find(|(known, _)| known.to_lowercase().starts_with(&name.to_lowercase()))
            });
            let (name, default) = column
                .filter(|_| !name.is_empty())
                .with_context(|| format!("Invalid field requested: \"{name}\""))?;

            columns
                .push((*name, width.parse().ok().filter(|width| *width != 0).unwrap_or(*default)));
        }

        let delimiter = invocation.get("delimiter").unwrap_or("|").to_owned();
        let parsable = (invocation.has("parsable") || invocation.has("parsable2"))
            .then_some((delimiter, !invocation.has("parsable2")));
        let mut table = AccountingTable { columns, parsable, text: String::new() };

        if !invocation.has("noheader") {
            table.write_row(|name, _| name.to_owned());
            if table.parsable.is_none() {
                table.write_row(|_, width| "-".repeat(width));
            }
        }
        Ok(table)
    }

    /// Adds a line. `value` gets the name of each column.
    pub fn add_row(&mut self, value: impl Fn(&str) -> String) {
        let truncates = self.parsable.is_none();
        self.write_row(|name, width| match one_line(&value(name)) {
            cell if truncates && cell.chars().count() > width => {
                cell.chars().take(width - 1).chain(['+']).collect()
            }
            cell => cell,
        });
    }

    fn write_row(&mut self, cell: impl Fn(&str, usize) -> String) {
        for (index, (name, width)) in self.columns.iter().enumerate() {
            let cell = cell(name, width.unsigned_abs().into());
            self.text += &match &self.parsable {
                None => fit(&cell, width.unsigned_abs().into(), *width > 0) + " ",
                Some((_, false)) if index + 1 == self.columns.len() => cell,
                Some((delimiter, _)) => cell + delimiter,
            };
        }
        self.text.push('\n');
    }
}

/// The answer to `--helpformat`.
pub fn list_column_names(known: ColumnWidths) -> String {
    let line = |columns: &[(&str, i16)]| {
        columns.iter().map(|(name, _)| format!("{name:<20}")).collect::<String>()
    };
    known.chunks(4).map(|columns| format!("{}\n", line(columns).trim_end())).collect()
}

/// How amounts of memory are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MemoryUnits {
    /// Requests in the largest unit that is exact, and measurements in K.
    #[default]
    Exact,
    /// Requests in M, and measurements in bytes.
    Raw,
    /// All amounts in one unit, given as an index into [`UNIT_LETTERS`].
    Fixed(usize),
}

const UNIT_LETTERS: [&str; 5] = ["K", "M", "G", "T", "P"];

impl MemoryUnits {
    pub fn from_invocation(invocation: &SlurmInvocation) -> anyhow::Result<MemoryUnits> {
        let Some(letter) = invocation.get("units") else {
            return Ok(if invocation.has("noconvert") {
                MemoryUnits::Raw
            } else {
                MemoryUnits::Exact
            });
        };

        let unit = UNIT_LETTERS.iter().position(|known| letter.to_uppercase().starts_with(known));
        unit.map(MemoryUnits::Fixed)
            .with_context(|| format!("Invalid unit type {letter}; use K, M, G, T or P"))
    }

    pub fn format_requested(self, kib: u64) -> String {
        let is_exact = |unit: &usize| kib.is_multiple_of(1 << (10 * unit));
        let unit = match self {
            _ if kib == 0 => return "0".to_owned(),
            MemoryUnits::Exact => (0..UNIT_LETTERS.len()).rfind(is_exact).unwrap_or(0),
            MemoryUnits::Raw => 1,
            MemoryUnits::Fixed(unit) => unit,
        };

        let digits = if is_exact(&unit) { 0 } else { 2 };
        format!("{:.digits$}{}", kib as f64 / (1_u64 << (10 * unit)) as f64, UNIT_LETTERS[unit])
    }

    pub fn format_measured(self, kib: u64) -> String {
        match self {
            MemoryUnits::Exact => format!("{kib}K"),
            MemoryUnits::Raw => kib.saturating_mul(1_024).to_string(),
            MemoryUnits::Fixed(_) => self.format_requested(kib),
        }
    }
}
