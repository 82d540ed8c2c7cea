//! The tables of `sacct` and the other commands of Slurm's accounting. Pure.

use crate::call::Call;
use crate::columns::fit;
use anyhow::Context;
use lote_terminal::output::one_line;

/// The names of columns with their widths. A negative width aligns to the left.
pub type Columns = &'static [(&'static str, i16)];

/// A table that is built line by line.
#[derive(Debug)]
pub struct Table {
    columns: Vec<(&'static str, i16)>,
    /// For `--parsable` output: the delimiter, and whether it also ends each line.
    parsable: Option<(String, bool)>,
    pub text: String,
}

impl Table {
    /// Creates a table according to `--format`, `--noheader`, `--parsable` and `--delimiter`.
    /// `usual` is the default format.
    pub fn new(call: &Call, known: Columns, usual: &str) -> anyhow::Result<Table> {
        let format = Some(call.all("format").join(",")).filter(|format| !format.is_empty());
        let mut columns = Vec::new();
        for text in
            format.as_deref().unwrap_or(usual).split([',', ' ']).filter(|text| !text.is_empty())
        {
            if text.eq_ignore_ascii_case("all") {
                columns.extend(known);
                continue;
            }

            let (name, width) = text.split_once('%').unwrap_or((text, ""));
            let found = known.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
            // Accept a prefix of a column's name.
            let found = found.or_else(|| {
                known
                    .iter()
                    .find(|(known, _)| known.to_lowercase().starts_with(&name.to_lowercase()))
            });
            let (name, usual) = found
                .filter(|_| !name.is_empty())
                .with_context(|| format!("Invalid field requested: \"{name}\""))?;

            columns.push((*name, width.parse().ok().filter(|width| *width != 0).unwrap_or(*usual)));
        }

        let delimiter = call.get("delimiter").unwrap_or("|").to_owned();
        let parsable = (call.has("parsable") || call.has("parsable2"))
            .then_some((delimiter, !call.has("parsable2")));
        let mut table = Table { columns, parsable, text: String::new() };

        if !call.has("noheader") {
            table.write(|name, _| name.to_owned());
            if table.parsable.is_none() {
                table.write(|_, width| "-".repeat(width));
            }
        }
        Ok(table)
    }

    /// Adds a line. `value` gets the name of each column.
    pub fn add(&mut self, value: impl Fn(&str) -> String) {
        let is_cut = self.parsable.is_none();
        self.write(|name, width| match one_line(&value(name)) {
            cell if is_cut && cell.chars().count() > width => {
                cell.chars().take(width - 1).chain(['+']).collect()
            }
            cell => cell,
        });
    }

    fn write(&mut self, cell: impl Fn(&str, usize) -> String) {
        for (at, (name, width)) in self.columns.iter().enumerate() {
            let cell = cell(name, width.unsigned_abs().into());
            self.text += &match &self.parsable {
                None => fit(&cell, width.unsigned_abs().into(), *width > 0) + " ",
                Some((_, false)) if at + 1 == self.columns.len() => cell,
                Some((delimiter, _)) => cell + delimiter,
            };
        }
        self.text.push('\n');
    }
}

/// The answer to `--helpformat`.
pub fn names(known: Columns) -> String {
    let line = |four: &[(&str, i16)]| {
        four.iter().map(|(name, _)| format!("{name:<20}")).collect::<String>()
    };
    known.chunks(4).map(|four| format!("{}\n", line(four).trim_end())).collect()
}

/// How amounts of memory are written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Units {
    /// Requests in the largest unit that is exact, and measurements in K.
    #[default]
    Exact,
    /// Requests in M, and measurements in bytes.
    Raw,
    /// All amounts in one unit, given as an index into [`LETTERS`].
    Fixed(usize),
}

const LETTERS: [&str; 5] = ["K", "M", "G", "T", "P"];

impl Units {
    pub fn of(call: &Call) -> anyhow::Result<Units> {
        let Some(letter) = call.get("units") else {
            return Ok(if call.has("noconvert") { Units::Raw } else { Units::Exact });
        };

        let found = LETTERS.iter().position(|known| letter.to_uppercase().starts_with(known));
        found
            .map(Units::Fixed)
            .with_context(|| format!("Invalid unit type {letter}; write K, M, G, T or P"))
    }

    pub fn requested(self, kib: u64) -> String {
        let is_exact = |unit: &usize| kib.is_multiple_of(1 << (10 * unit));
        let unit = match self {
            _ if kib == 0 => return "0".to_owned(),
            Units::Exact => (0..LETTERS.len()).rfind(is_exact).unwrap_or(0),
            Units::Raw => 1,
            Units::Fixed(unit) => unit,
        };

        let digits = if is_exact(&unit) { 0 } else { 2 };
        format!("{:.digits$}{}", kib as f64 / (1_u64 << (10 * unit)) as f64, LETTERS[unit])
    }

    pub fn measured(self, kib: u64) -> String {
        match self {
            Units::Exact => format!("{kib}K"),
            Units::Raw => kib.saturating_mul(1_024).to_string(),
            Units::Fixed(_) => self.requested(kib),
        }
    }
}
