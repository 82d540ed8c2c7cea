//! Reads the header and the lines of `sacct -P`.

use super::job_log::{SHORTEST_RUN_MS, TIME_MAX_S};
use anyhow::{Context, ensure};
use lote_core::scheduling::job_log_replay::LoggedJob;
use lote_types::model::{Resources, Timestamp};
use lote_types::parse::MemorySize;
use lote_types::parse::duration::slurm_seconds as seconds;

// The names of the columns that can hold each value, best first.
const ID: &[&str] = &["JobID", "JobIDRaw"];
const USER: &[&str] = &["User", "UID"];
const SUBMIT: &[&str] = &["Submit"];
const ELIGIBLE: &[&str] = &["Eligible"];
const START: &[&str] = &["Start"];
const ELAPSED: &[&str] = &["Elapsed"];
const LIMIT: &[&str] = &["Timelimit"];
const CORES: &[&str] = &["AllocCPUS", "NCPUS", "ReqCPUS"];
const NODES: &[&str] = &["AllocNodes", "NNodes", "ReqNodes"];
const MEMORY: &[&str] = &["ReqMem"];
const GRES: &[&str] = &["AllocGRES"];
const GRES_PER_NODE: &[&str] = &["ReqGRES"];
const ALLOCATED_TRES: &str = "AllocTRES";
const TRES: &[&str] = &[ALLOCATED_TRES, "ReqTRES"];
/// Slurm has no such column; a site adds it from its monitoring.
const GPU_BUSY: &[&str] = &["GpuBusy"];
const KNOWN_COLUMNS: [&[&str]; 14] = [
    ID,
    USER,
    SUBMIT,
    ELIGIBLE,
    START,
    ELAPSED,
    LIMIT,
    CORES,
    NODES,
    MEMORY,
    GRES,
    GRES_PER_NODE,
    TRES,
    GPU_BUSY,
];

/// The values of a time that a job has not reached.
const NO_TIME: [&str; 2] = ["Unknown", "None"];

/// Old versions of Slurm print the number of the GPU plugin in place of its name.
const GPU_NAMES: [&str; 2] = ["gpu", "7696487"];

/// The names in the header.
pub struct SacctColumns {
    names: Vec<String>,
    separator: char,
}

impl SacctColumns {
    pub fn parse(header: &str) -> anyhow::Result<SacctColumns> {
        let separator = ['|', '\t', ';'].into_iter().find(|separator| header.contains(*separator));
        let separator = separator.context(
            "the first line has no `|`, tab or `;` between the column names; create the log with \
             `sacct -P`",
        )?;
        let columns = SacctColumns {
            names: split_cells(header, separator).map(str::to_owned).collect(),
            separator,
        };

        for names in [SUBMIT, ELAPSED, &[TRES, CORES].concat()] {
            ensure!(
                columns.find(names).is_some(),
                "the first line has no column `{}`; `sacct -aXP -o \
                 JobID,User,Submit,Eligible,Elapsed,Timelimit,AllocTRES` prints all the columns \
                 that a replay needs",
                names[0]
            );
        }
        Ok(columns)
    }

    pub fn find(&self, names: &[&str]) -> Option<usize> {
        names
            .iter()
            .find_map(|name| self.names.iter().position(|column| column.eq_ignore_ascii_case(name)))
    }

    /// The indexes and names of the columns that [`SacctColumns::parse_job`] does not read.
    pub fn unused(&self) -> impl Iterator<Item = (usize, &str)> {
        let used = KNOWN_COLUMNS.map(|names| self.find(names));
        let all = self.names.iter().map(String::as_str).enumerate();
        all.filter(move |(index, name)| !name.is_empty() && !used.contains(&Some(*index)))
    }

    pub fn split<'a>(&self, line: &'a str) -> Vec<&'a str> {
        split_cells(line, self.separator).collect()
    }

    fn field<'a>(&self, fields: &[&'a str], names: &[&str]) -> Option<&'a str> {
        fields.get(self.find(names)?).copied().filter(|field| !field.is_empty())
    }

    /// Returns `None` for a job step, because its job has its own line.
    pub fn parse_job(&self, fields: &[&str]) -> anyhow::Result<Option<LoggedJob>> {
        ensure!(
            fields.len() == self.names.len(),
            "the header has {} fields, and this line has {}; leave out columns with free text, \
             such as JobName",
            self.names.len(),
            fields.len()
        );

        let field = |names| self.field(fields, names);
        let id = field(ID).unwrap_or_default();
        if id.contains('.') {
            return Ok(None);
        }

        // Until a job is eligible, it waits for another job or a begin time, and more machines
        // would not help.
        let eligible = field(ELIGIBLE).filter(|time| !NO_TIME.contains(time));
        let submit = parse_time(field(SUBMIT).unwrap_or_default())?;
        let ready = eligible.map(parse_time).transpose()?.unwrap_or(submit).max(submit);

        let run_ms = match field(ELAPSED).map(parse_duration_ms).transpose()? {
            Some(0) if self.has_started(fields) => SHORTEST_RUN_MS,
            elapsed_ms => elapsed_ms.unwrap_or(0),
        };

        let limit = field(LIMIT)
            .filter(|limit| !["UNLIMITED", "Partition_Limit", "INVALID"].contains(limit));
        let (resources, machines) = self.parse_resources(fields)?;
        Ok(Some(LoggedJob {
            user: field(USER).unwrap_or("unknown").to_owned(),
            submit_ms: ready.0,
            run_ms,
            limit_ms: limit.map(parse_duration_ms).transpose()?.filter(|ms| *ms > 0),
            busy_ms: field(GPU_BUSY).map(parse_duration_ms).transpose()?,
            resources,
            machines,
            array: id.split_once('_').and_then(|(array, _)| array.parse().ok()),
            ..LoggedJob::default()
        }))
    }

    /// A number of cores proves nothing, because `sacct` also shows it for jobs that still wait.
    fn has_started(&self, fields: &[&str]) -> bool {
        match self.field(fields, START) {
            Some(start) => !NO_TIME.contains(&start),
            None => self.field(fields, &[ALLOCATED_TRES]).is_some(),
        }
    }

    /// Returns a job's total resources and its number of machines.
    fn parse_resources(&self, fields: &[&str]) -> anyhow::Result<(Resources, Option<u32>)> {
        let field = |names| self.field(fields, names);
        // For example `cpu=4,gres/gpu:a100=1,gres/gpu=1,mem=16G,node=1`.
        let all_tres =
            || field(TRES).unwrap_or_default().split(',').filter_map(|part| part.split_once('='));
        let tres = |key: &str| all_tres().find(|(name, _)| *name == key).map(|(_, value)| value);

        let cores = field(CORES).or(tres("cpu")).map(parse_count).transpose()?.unwrap_or(0);
        let machines =
            tres("node").or(field(NODES)).map(parse_count).transpose()?.filter(|nodes| *nodes > 0);
        let nodes = machines.unwrap_or(1);
        let memory_mib =
            parse_memory_mib(tres("mem").or(field(MEMORY)).unwrap_or("0"), cores, nodes)?;

        // Each source that a log has counts the same GPUs.
        let mut typed = 0_u32;
        for (_, value) in all_tres().filter(|(name, _)| name.starts_with("gres/gpu:")) {
            typed = typed.saturating_add(parse_count(value)?);
        }
        let untyped = tres("gres/gpu").map(parse_count).transpose()?.unwrap_or(0);
        let requested = field(GRES_PER_NODE).map_or(0, count_gres_gpus).saturating_mul(nodes);
        let sources = [untyped, typed, field(GRES).map_or(0, count_gres_gpus), requested];
        let gpus = sources.into_iter().find(|gpus| *gpus > 0).unwrap_or(0);

        Ok((Resources { cores, memory_mib, gpus }, machines))
    }
}

/// Splits a line into cells, and strips any quotes that a spreadsheet has added.
fn split_cells(line: &str, separator: char) -> impl Iterator<Item = &str> {
    line.split(separator).map(|cell| cell.trim().trim_matches('"'))
}

fn parse_time(text: &str) -> anyhow::Result<Timestamp> {
    Timestamp::parse(&format!("{text}Z"))
        .with_context(|| format!("`{text}` is not a time like 2026-01-31T08:00:00"))
}

fn parse_duration_ms(text: &str) -> anyhow::Result<u64> {
    let seconds = seconds(text).filter(|seconds| (*seconds as f64) < TIME_MAX_S);
    Ok(seconds.with_context(|| format!("`{text}` is not a duration like 1-02:03:04"))? * 1_000)
}

/// Reads a number, which `sacct` may shorten from 2048 to `2K`.
fn parse_count(text: &str) -> anyhow::Result<u32> {
    let (digits, unit) = text.strip_suffix('K').map_or((text, 1), |digits| (digits, 1_024));
    let count = digits.parse::<u32>().ok().and_then(|count| count.checked_mul(unit));
    count.with_context(|| format!("`{text}` is not a number of cores, GPUs or nodes"))
}

/// Reads `16G` as a job's total, `4Gc` for each core, and `8Gn` for each node.
fn parse_memory_mib(text: &str, cores: u32, nodes: u32) -> anyhow::Result<u64> {
    let multiplier = match text.chars().last() {
        Some('c') => cores,
        Some('n') => nodes,
        _ => 1,
    };

    match text.trim_end_matches(['c', 'n', '?']) {
        "0" => Ok(0),
        size => Ok(size
            .parse::<MemorySize>()
            .map_err(anyhow::Error::msg)?
            .mib()
            .saturating_mul(multiplier.into())),
    }
}

/// Counts the GPUs in a list like `gpu:a100:2,mic:1`. An entry without a number means one.
fn count_gres_gpus(text: &str) -> u32 {
    let entries =
        text.split(',').filter(|entry| entry.split(':').any(|word| GPU_NAMES.contains(&word)));
    let counts = entries
        .map(|entry| entry.rsplit_once(':').and_then(|(_, last)| last.parse().ok()).unwrap_or(1));
    counts.fold(0, u32::saturating_add)
}
