//! Renders each user's usage over time as a stacked area chart and as tables. Does no I/O.

use crate::format::{count, timestamp};
use crate::layout::unseen_heading;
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
pub enum ChartResource {
    Cores,
    Gpus,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChartUser {
    Person(String),
    /// Jobs that belong to no person.
    Account,
    Others,
}

impl ChartUser {
    pub fn from_owner(owner: Option<&str>) -> ChartUser {
        owner.map_or(ChartUser::Account, |name| ChartUser::Person(name.to_owned()))
    }

    pub fn name(&self) -> &str {
        match self {
            ChartUser::Person(name) => name,
            ChartUser::Account => "(no user name)",
            ChartUser::Others => "(others)",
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
    fn of(self, resource: ChartResource) -> u64 {
        if resource == ChartResource::Gpus { self.gpus } else { self.cores }
    }

    pub fn max_of_each(self, other: Amount) -> Amount {
        Amount { cores: self.cores.max(other.cores), gpus: self.gpus.max(other.gpus) }
    }

    pub fn add(&mut self, other: Amount) {
        self.cores = self.cores.saturating_add(other.cores);
        self.gpus = self.gpus.saturating_add(other.gpus);
    }
}

pub type UsageByUser = BTreeMap<ChartUser, Amount>;

#[derive(Debug, Clone, Default)]
pub struct ChartColumn {
    pub from: Timestamp,
    pub people: UsageByUser,
}

#[derive(Debug, Clone, Default)]
pub struct Chart {
    pub columns: Vec<ChartColumn>,
    /// Number of chart columns that are merged into one table row.
    pub columns_per_row: usize,
    /// Whether each column is a day in UTC.
    pub is_by_day: bool,
    /// The highest usage, if the columns are averages that may hide it.
    pub peak: Option<Amount>,
    /// Each user's current usage, or the total for a chart by days.
    pub sums: UsageByUser,
    /// No data exists before this time.
    pub since: Option<Timestamp>,
}

/// Formats an amount like `0.3`, `4` or `1 200`.
pub fn format_amount(thousandths: u64) -> String {
    let tenths = (thousandths + 50) / 100;
    match (tenths / 10, tenths % 10) {
        (0, 0) if thousandths > 0 => "<0.1".to_owned(),
        (whole @ 0..10, tenth @ 1..) => format!("{whole}.{tenth}"),
        _ => count((thousandths + 500) / 1_000),
    }
}

/// Returns a round step for the vertical axis, in thousandths, and how many steps reach `max`.
fn ticks(max: u64, step_min: u64) -> (u64, u64) {
    let mut steps = (2..19).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_u64.pow(power)));
    let step = steps.find(|step| *step >= step_min && max.div_ceil(*step) <= 5).unwrap_or(max);
    (step, max.div_ceil(step).max(1))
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

/// Areas that lie on top of each other over time.
pub struct StackedChart<'a> {
    pub caption: &'a str,
    /// What a screen reader says in place of the drawing.
    pub description: &'a str,
    /// The colour class and the name of each area, from the lowest up.
    pub layers: Vec<(String, &'a str)>,
    /// When each column begins.
    pub times: Vec<Timestamp>,
    /// The amount of each layer in each column, in thousandths.
    pub columns: &'a [Vec<u64>],
    /// The highest amount, if it may be higher than every column.
    pub known_peak: Option<u64>,
    /// Whether the amounts are counts, so that the axis shows no fractions.
    pub is_whole_number: bool,
}

impl StackedChart<'_> {
    pub fn peak(&self) -> u64 {
        self.known_peak.unwrap_or_else(|| self.highest_column())
    }

    fn highest_column(&self) -> u64 {
        self.columns.iter().map(|column| column.iter().sum()).max().unwrap_or(0)
    }

    /// Ticks are evenly spaced, so their number must divide the number of columns.
    fn columns_per_tick(&self) -> usize {
        let total = self.columns.len().max(1);
        total / [4, 5, 7].into_iter().find(|ticks| total.is_multiple_of(*ticks)).unwrap_or(1)
    }

    pub fn draw(&self) -> Markup {
        let peak = self.peak();
        let (step, ticks) = ticks(peak, if self.is_whole_number { 1_000 } else { 100 });

        let mut lower = vec![HEIGHT; self.columns.len()];
        let mut areas = Vec::new();
        for (rank, (color, name)) in self.layers.iter().enumerate() {
            let layer_height = |column: &Vec<u64>| {
                column.get(rank).copied().unwrap_or(0) * HEIGHT / (step * ticks)
            };
            let upper: Vec<u64> = self
                .columns
                .iter()
                .zip(&lower)
                .map(|(column, below)| below.saturating_sub(layer_height(column)))
                .collect();

            if upper != lower {
                areas.push((color, name, area(&lower, &upper)));
            }
            lower = upper;
        }

        html! {
            figure.over-time {
                figcaption { (self.caption) ", with a peak of " b { (format_amount(peak)) } }
                div.levels {
                    @for tick in (1..=ticks).rev() { span { (format_amount(step * tick)) } }
                }
                svg viewBox=(format!("0 0 {} {HEIGHT}", self.columns.len()))
                    preserveAspectRatio="none"
                    role="img"
                    aria-label=(self.description)
                {
                    @for (color, name, area) in &areas {
                        path.(color) d=(area) { title { (name) } }
                    }
                }
                div.ticks {
                    @for time in self.times.iter().step_by(self.columns_per_tick()) {
                        span { (timestamp(*time)) }
                    }
                }
            }
        }
    }
}

impl Chart {
    pub fn has_usage(&self, resource: ChartResource) -> bool {
        let amounts =
            self.columns.iter().flat_map(|column| column.people.values()).chain(self.sums.values());
        amounts.into_iter().any(|amount| amount.of(resource) > 0)
    }

    /// Returns the users who get a colour of their own, the heaviest user first.
    fn top_users(&self, resource: ChartResource) -> Vec<ChartUser> {
        let mut sums: BTreeMap<&ChartUser, u64> = BTreeMap::new();
        for (user, amount) in
            self.columns.iter().flat_map(|column| &column.people).chain(&self.sums)
        {
            *sums.entry(user).or_default() += amount.of(resource);
        }

        let mut people: Vec<(&ChartUser, u64)> = sums
            .into_iter()
            .filter(|(user, sum)| *sum > 0 && **user != ChartUser::Others)
            .collect();
        people.sort_by_key(|(user, sum)| (Reverse(*sum), *user));
        people.into_iter().take(COLORS).map(|(user, _)| user.clone()).collect()
    }

    /// Returns the amount of each user in `top_users`, followed by the sum of all other users.
    fn split(people: &UsageByUser, top_users: &[ChartUser], resource: ChartResource) -> Vec<u64> {
        let total: u64 = people.values().map(|amount| amount.of(resource)).sum();
        let mut split: Vec<u64> = top_users
            .iter()
            .map(|user| people.get(user).map_or(0, |amount| amount.of(resource)))
            .collect();
        split.push(total.saturating_sub(split.iter().sum()));
        split
    }

    /// Renders the chart with a caption such as `cores in use`.
    pub fn draw(&self, resource: ChartResource, caption: &str) -> Markup {
        let top_users = self.top_users(resource);
        let columns: Vec<Vec<u64>> = self
            .columns
            .iter()
            .map(|column| Chart::split(&column.people, &top_users, resource))
            .collect();

        let users = top_users.iter().chain([&ChartUser::Others]).enumerate();
        let chart = StackedChart {
            caption,
            description: &format!("{caption}, by user; the table below has the numbers"),
            layers: users.map(|(rank, user)| (color(rank, top_users.len()), user.name())).collect(),
            times: self.columns.iter().map(|column| column.from).collect(),
            columns: &columns,
            known_peak: self.peak.map(|peak| peak.of(resource)),
            is_whole_number: false,
        };

        html! {
            @if chart.peak() == 0 { p { "No usage was recorded in this period." } }
            @else {
                (chart.draw())
                details {
                    summary { "As a table" }
                    (self.table(&top_users, &columns))
                }
            }
        }
    }

    fn row_heading(&self, column: &ChartColumn) -> Markup {
        if !self.is_by_day {
            return timestamp(column.from);
        }

        // In the reader's zone, the day might begin on another date.
        let time = column.from.to_string();
        html! { (time.split('T').next().unwrap_or_default()) }
    }

    fn table(&self, top_users: &[ChartUser], columns: &[Vec<u64>]) -> Markup {
        let columns_per_row = self.columns_per_row.max(1);
        let lines = self.columns.chunks(columns_per_row).zip(columns.chunks(columns_per_row));
        let mean = |group: &[Vec<u64>], rank: usize| {
            let sum: u64 = group.iter().filter_map(|column| column.get(rank)).sum();
            sum / (group.len().max(1) as u64)
        };

        let has_others =
            columns.iter().any(|column| column.last().is_some_and(|others| *others > 0));
        let people = top_users.iter().chain(has_others.then_some(&ChartUser::Others));
        let people: Vec<&str> = people.map(ChartUser::name).collect();

        html! {
            table {
                thead { tr { th { "From" } @for name in &people { th.number { (name) } } } }
                tbody {
                    @for (times, group) in lines {
                        tr {
                            th scope="row" {
                                @if let Some(column) = times.first() { (self.row_heading(column)) }
                            }
                            @for rank in 0..people.len() {
                                td.number { (format_amount(mean(group, rank))) }
                            }
                        }
                    }
                }
            }
        }
    }

    /// Renders each user's usage as a table in the chart's colours. `heading` is the heading of the
    /// number column.
    pub fn render_user_table(&self, resource: ChartResource, heading: &str) -> Markup {
        let top_users = self.top_users(resource);
        let sums = Chart::split(&self.sums, &top_users, resource);
        let max = sums.iter().max().copied().unwrap_or(0).max(1);
        let people = top_users.iter().chain([&ChartUser::Others]).zip(sums).enumerate();
        html! {
            @if !top_users.is_empty() {
                table.who {
                    thead {
                        tr {
                            th { "User" }
                            th.number { (heading) }
                            (unseen_heading("Share"))
                        }
                    }
                    tbody {
                        @for (rank, (user, sum)) in people
                            .filter(|(_, (user, sum))| **user != ChartUser::Others || *sum > 0)
                        {
                            tr {
                                th scope="row" {
                                    span.swatch.(color(rank, top_users.len())) {} (user.name())
                                }
                                td.number { (format_amount(sum)) }
                                td.wide { progress max=(max) value=(sum) aria-hidden="true" {} }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The CSS colour class for a user's rank; users beyond `coloured_count` are grey.
pub fn color(rank: usize, coloured_count: usize) -> String {
    if rank < coloured_count { format!("who-{rank}") } else { "who-others".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_digits_that_matter() {
        assert_eq!(
            [0, 20, 250, 4_000, 9_960, 1_200_400].map(format_amount),
            ["0", "<0.1", "0.3", "4", "10", "1\u{202f}200"]
        );
    }

    #[test]
    fn equal_steps_are_one() {
        assert_eq!(area(&[10, 10, 10], &[5, 5, 7]), "M0 10V5H2V7H3V10H0Z");
    }

    #[test]
    fn who_had_most_is_lowest_and_the_least_are_others() {
        let person =
            |n: u64| (ChartUser::Person(format!("p{n}")), Amount { cores: n * 1_000, gpus: 0 });
        let people: UsageByUser = (1..=9).map(person).collect();
        let column = ChartColumn { from: Timestamp(0), people: people.clone() };
        let chart = Chart {
            columns: vec![column; 2],
            columns_per_row: 2,
            sums: people,
            ..Chart::default()
        };
        let drawn = chart.draw(ChartResource::Cores, "cores in use").into_string();
        assert!(drawn.contains("a peak of <b>45</b>"), "{drawn}");
        assert!(
            drawn.contains("<path class=\"who-0\" d=\"M0 1000V820H2V1000H0Z\"><title>p9</title>"),
            "{drawn}"
        );
        // The two lightest users, with 1 and 2 of the total 45, are summed as "others".
        assert!(drawn.contains("<title>(others)</title>"), "{drawn}");
        assert!(drawn.contains("<td class=\"number\">3</td></tr></tbody>"), "{drawn}");
        assert!(!chart.has_usage(ChartResource::Gpus));
        let averaged = Chart { peak: Some(Amount { cores: 70_000, gpus: 0 }), ..chart };
        let drawn = averaged.draw(ChartResource::Cores, "cores in use").into_string();
        assert!(drawn.contains("a peak of <b>70</b>"), "{drawn}");
        let nothing = Chart::default().draw(ChartResource::Cores, "cores in use").into_string();
        assert!(nothing.contains("No usage"), "{nothing}");
    }
}
