//! Renders each user's usage over time as a stacked area chart and as tables. Does no I/O.

use super::super::words::{count, moment};
use lote_types::model::Timestamp;
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The number of users who get a colour of their own.
pub const COLORS: usize = 7;
/// Height of the drawing. Its width equals the number of columns.
const HEIGHT: u64 = 1_000;

/// The resource that a chart shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Of {
    Cores,
    Gpus,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    Person(String),
    /// Jobs that belong to no person.
    Account,
    Others,
}

impl Who {
    pub fn of(owner: Option<&str>) -> Who {
        owner.map_or(Who::Account, |name| Who::Person(name.to_owned()))
    }

    pub fn name(&self) -> &str {
        match self {
            Who::Person(name) => name,
            Who::Account => "(the account)",
            Who::Others => "(others)",
        }
    }
}

/// An amount of cores and GPUs, in thousandths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub cores: u64,
    pub gpus: u64,
}

impl Amount {
    fn of(self, of: Of) -> u64 {
        if of == Of::Gpus { self.gpus } else { self.cores }
    }

    pub fn add(&mut self, other: Amount) {
        self.cores = self.cores.saturating_add(other.cores);
        self.gpus = self.gpus.saturating_add(other.gpus);
    }
}

pub type People = BTreeMap<Who, Amount>;

#[derive(Debug, Clone, Default)]
pub struct Column {
    pub from: Timestamp,
    pub people: People,
}

#[derive(Debug, Clone, Default)]
pub struct Chart {
    pub columns: Vec<Column>,
    /// Number of chart columns that are merged into one table row.
    pub together: usize,
    /// Each user's current usage, or the total for a chart by days.
    pub sums: People,
    /// No data exists before this time.
    pub since: Option<Timestamp>,
}

/// Formats an amount like `0.3`, `4` or `1 200`.
pub fn amount(thousandths: u64) -> String {
    let tenths = (thousandths + 50) / 100;
    match (tenths / 10, tenths % 10) {
        (0, 0) if thousandths > 0 => "<0.1".to_owned(),
        (whole @ 0..10, part @ 1..) => format!("{whole}.{part}"),
        _ => count((thousandths + 500) / 1_000),
    }
}

/// Returns a round step for the vertical axis, in thousandths, and how many steps reach `most`.
fn ticks(most: u64) -> (u64, u64) {
    let mut steps = (2..19).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    let step = steps.find(|step| most.div_ceil(*step) <= 5).unwrap_or(most);
    (step, most.div_ceil(step).max(1))
}

/// Returns the SVG path of the area between two step lines.
fn area(lower: &[u64], upper: &[u64]) -> String {
    let mut path = format!("M0 {}", lower.first().copied().unwrap_or(HEIGHT));
    let mut steps = |line: &mut dyn Iterator<Item = (usize, u64)>| {
        let mut line = line.peekable();
        while let Some((x, y)) = line.next() {
            if line.peek().is_none_or(|(_, next)| *next != y) {
                // Writing to a string cannot fail.
                let _ = write!(path, "V{y}H{x}");
            }
        }
    };

    steps(&mut upper.iter().enumerate().map(|(x, y)| (x + 1, *y)));
    steps(&mut lower.iter().copied().enumerate().rev());
    path + "Z"
}

impl Chart {
    pub fn has(&self, of: Of) -> bool {
        let all =
            self.columns.iter().flat_map(|column| column.people.values()).chain(self.sums.values());
        all.into_iter().any(|amount| amount.of(of) > 0)
    }

    /// Returns the users who get a colour of their own, the heaviest user first.
    fn shown(&self, of: Of) -> Vec<Who> {
        let mut sums: BTreeMap<&Who, u64> = BTreeMap::new();
        for (who, amount) in self.columns.iter().flat_map(|column| &column.people).chain(&self.sums)
        {
            *sums.entry(who).or_default() += amount.of(of);
        }

        let mut people: Vec<(&Who, u64)> =
            sums.into_iter().filter(|(who, sum)| *sum > 0 && **who != Who::Others).collect();
        people.sort_by_key(|(who, sum)| (Reverse(*sum), *who));
        people.into_iter().take(COLORS).map(|(who, _)| who.clone()).collect()
    }

    /// Returns the amount of each user in `shown`, followed by the sum of all other users.
    fn split(people: &People, shown: &[Who], of: Of) -> Vec<u64> {
        let all: u64 = people.values().map(|amount| amount.of(of)).sum();
        let mut split: Vec<u64> =
            shown.iter().map(|who| people.get(who).map_or(0, |amount| amount.of(of))).collect();
        split.push(all.saturating_sub(split.iter().sum()));
        split
    }

    /// Ticks are evenly spaced, so their number must divide the number of columns.
    fn columns_per_tick(&self) -> usize {
        let all = self.columns.len().max(1);
        all / [4, 5, 7].into_iter().find(|ticks| all.is_multiple_of(*ticks)).unwrap_or(1)
    }

    /// Renders the chart with the caption `what`, such as `cores in use`.
    pub fn draw(&self, of: Of, what: &str) -> Markup {
        let shown = self.shown(of);
        let columns: Vec<Vec<u64>> =
            self.columns.iter().map(|column| Chart::split(&column.people, &shown, of)).collect();
        let most = columns.iter().map(|column| column.iter().sum()).max().unwrap_or(0);
        let (step, ticks) = ticks(most);

        let mut lower = vec![HEIGHT; columns.len()];
        let mut areas = Vec::new();
        for (rank, who) in shown.iter().chain([&Who::Others]).enumerate() {
            let has = |column: &Vec<u64>| {
                column.get(rank).copied().unwrap_or(0) * HEIGHT / (step * ticks)
            };
            let upper: Vec<u64> = columns
                .iter()
                .zip(&lower)
                .map(|(column, below)| below.saturating_sub(has(column)))
                .collect();

            if upper != lower {
                areas.push((color(rank, shown.len()), who.name(), area(&lower, &upper)));
            }
            lower = upper;
        }

        html! {
            @if most == 0 { p { "No usage was recorded in this time." } }
            @else {
                figure.over-time {
                    figcaption { (what) ", at most " b { (amount(most)) } }
                    div.levels { @for tick in (1..=ticks).rev() { span { (amount(step * tick)) } } }
                    svg viewBox=(format!("0 0 {} {HEIGHT}", columns.len())) preserveAspectRatio="none" role="img"
                        aria-label=(format!("{what}, by person; the table below has the numbers")) {
                        @for (color, name, area) in &areas { path.(color) d=(area) { title { (name) } } }
                    }
                    div.ticks { @for part in self.columns.chunks(self.columns_per_tick()) { span { (moment(part[0].from)) } } }
                }
                details {
                    summary { "As a table" }
                    (self.table(&shown, &columns))
                }
            }
        }
    }

    fn table(&self, shown: &[Who], columns: &[Vec<u64>]) -> Markup {
        let together = self.together.max(1);
        let lines = self.columns.chunks(together).zip(columns.chunks(together));
        let mean = |part: &[Vec<u64>], rank: usize| {
            let sum: u64 = part.iter().filter_map(|column| column.get(rank)).sum();
            sum / (part.len().max(1) as u64)
        };

        let has_others =
            columns.iter().any(|column| column.last().is_some_and(|others| *others > 0));
        let people = shown.iter().chain(has_others.then_some(&Who::Others));
        let people: Vec<&str> = people.map(Who::name).collect();

        html! {
            table {
                thead { tr { th { "From" } @for name in &people { th.number { (name) } } } }
                tbody {
                    @for (times, part) in lines {
                        tr {
                            th scope="row" { @if let Some(column) = times.first() { (moment(column.from)) } }
                            @for rank in 0..people.len() { td.number { (amount(mean(part, rank))) } }
                        }
                    }
                }
            }
        }
    }

    /// Renders each user's usage as a table in the chart's colours. `when` is the heading of the
    /// number column.
    pub fn people(&self, of: Of, when: &str) -> Markup {
        let shown = self.shown(of);
        let sums = Chart::split(&self.sums, &shown, of);
        let most = sums.iter().max().copied().unwrap_or(0).max(1);
        let people = shown.iter().chain([&Who::Others]).zip(sums).enumerate();
        html! {
            @if !shown.is_empty() {
                table.who {
                    thead { tr { th { "Person" } th.number { (when) } th {} } }
                    tbody {
                        @for (rank, (who, sum)) in people.filter(|(_, (who, sum))| **who != Who::Others || *sum > 0) {
                            tr {
                                th scope="row" { span.swatch.(color(rank, shown.len())) {} (who.name()) }
                                td.number { (amount(sum)) }
                                td.wide { progress max=(most) value=(sum) aria-hidden="true" {} }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The CSS colour class for a user's rank; users beyond `shown` are grey.
pub fn color(rank: usize, shown: usize) -> String {
    if rank < shown { format!("who-{rank}") } else { "who-others".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_digits_that_matter() {
        assert_eq!(
            [0, 20, 250, 4_000, 9_960, 1_200_400].map(amount),
            ["0", "<0.1", "0.3", "4", "10", "1\u{202f}200"]
        );
    }

    #[test]
    fn equal_steps_are_one() {
        assert_eq!(area(&[10, 10, 10], &[5, 5, 7]), "M0 10V5H2V7H3V10H0Z");
    }

    #[test]
    fn who_had_most_is_lowest_and_the_least_are_others() {
        let person = |n: u64| (Who::Person(format!("p{n}")), Amount { cores: n * 1_000, gpus: 0 });
        let people: People = (1..=9).map(person).collect();
        let column = Column { from: Timestamp(0), people: people.clone() };
        let chart = Chart { columns: vec![column; 2], together: 2, sums: people, since: None };
        let drawn = chart.draw(Of::Cores, "cores in use").into_string();
        assert!(drawn.contains("at most <b>45</b>"), "{drawn}");
        assert!(
            drawn.contains("<path class=\"who-0\" d=\"M0 1000V820H2V1000H0Z\"><title>p9</title>"),
            "{drawn}"
        );
        // The two lightest users, with 1 and 2 of the total 45, are summed as "others".
        assert!(drawn.contains("<title>(others)</title>"), "{drawn}");
        assert!(drawn.contains("<td class=\"number\">3</td></tr></tbody>"), "{drawn}");
        assert!(!chart.has(Of::Gpus));
        let nothing = Chart::default().draw(Of::Cores, "cores in use").into_string();
        assert!(nothing.contains("No usage"), "{nothing}");
    }
}
