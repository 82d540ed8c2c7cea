//! Reads job logs: the Standard Workload Format of the Parallel Workloads Archive, and the output of `sacct -P`.

use crate::submit::sbatch::seconds;
use anyhow::{Context, bail, ensure};
use lote_coordinator::scheduling::replay::LoggedJob;
use lote_shared::model::{Resources, Timestamp};
use lote_shared::typed::Memory;

/// The maximum time value in a log: a hundred years. A larger number is a mistake, and replaying it would never end.
const TIME_MAX_S: f64 = 3.2e9;

#[derive(Debug, Default, PartialEq)]
pub struct Log {
    pub jobs: Vec<LoggedJob>,
    /// The number of jobs that never ran, for example because they were cancelled while they waited.
    pub never_ran: usize,
    /// The cores of the whole cluster, if the log names them.
    pub cores: Option<u32>,
}

impl Log {
    pub fn read(text: &str) -> anyhow::Result<Log> {
        let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
        let mut lines = lines.filter(|(_, line)| line.contains(char::is_alphanumeric)).peekable();
        let header =
            lines.next_if(|(_, line)| line.trim_start_matches([' ', '"']).starts_with(char::is_alphabetic));
        let columns = header.map(|(_, header)| Columns::read(header)).transpose()?;
        let mut log = Log::default();
        for (number, line) in lines {
            let read = match &columns {
                Some(columns) => log.add_sacct(columns, line),
                None => log.add_swf(line.trim()),
            };
            read.with_context(|| format!("line {number}"))?;
        }
        let first = log.jobs.iter().map(|job| job.submit_ms).min().context("the log has no job that ran")?;
        log.jobs.iter_mut().for_each(|job| job.submit_ms -= first);
        Ok(log)
    }

    fn add(&mut self, job: LoggedJob) {
        match job.run_ms > 0 && job.resources.cores > 0 {
            true => self.jobs.push(job),
            false => self.never_ran += 1,
        }
    }

    /// Adds a line of the Standard Workload Format: 18 numbers, of which −1 means "unknown", or a comment.
    fn add_swf(&mut self, line: &str) -> anyhow::Result<()> {
        if let Some(comment) = line.strip_prefix(';') {
            match comment.split_once(':').map(|(name, value)| (name.trim(), value.trim().parse().ok())) {
                Some(("MaxProcs", cores)) => self.cores = cores.or(self.cores),
                Some(("MaxNodes", nodes)) => self.cores = self.cores.or(nodes),
                _ => {}
            }
            return Ok(());
        }
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, submit, _, run, given, _, _, asked, limit, kib_per_core, _, user, ..] = fields[..] else {
            bail!(
                "a job in the Standard Workload Format has 18 fields, and this line has {}; the output of `sacct -P` needs its header",
                fields.len()
            );
        };
        let known = |field: &str| {
            let value = field.parse::<f64>().ok().filter(|value| *value < TIME_MAX_S);
            value
                .map(|value| value.max(0.0))
                .with_context(|| format!("`{field}` is no number that a job log can have"))
        };
        let ms = |field: &str| known(field).map(|seconds| (seconds * 1_000.0) as u64);
        let cores = if known(asked)? > 0.0 { known(asked)? } else { known(given)? };
        let resources = Resources {
            cores: cores as u32,
            memory_mib: (known(kib_per_core)? * cores / 1_024.0) as u64,
            gpus: 0,
        };
        let limit_ms = Some(ms(limit)?).filter(|ms| *ms > 0);
        self.add(LoggedJob {
            user: user.to_owned(),
            submit_ms: ms(submit)?,
            run_ms: ms(run)?,
            limit_ms,
            resources,
        });
        Ok(())
    }

    fn add_sacct(&mut self, columns: &Columns, line: &str) -> anyhow::Result<()> {
        let fields: Vec<&str> = cells(line, columns.separator).collect();
        ensure!(
            fields.len() == columns.names.len(),
            "the header has {} fields, and this line has {}; leave out columns with free text, such as JobName",
            columns.names.len(),
            fields.len()
        );
        let field =
            |names: &[&str]| columns.find(names).map(|at| fields[at]).filter(|field| !field.is_empty());
        // Skip job steps, because their job has its own line.
        if field(&["jobid", "jobidraw"]).is_some_and(|id| id.contains('.')) {
            return Ok(());
        }
        let ms = |text: &str| {
            let found = seconds(text).filter(|seconds| (*seconds as f64) < TIME_MAX_S);
            found
                .map(|seconds| seconds * 1_000)
                .with_context(|| format!("`{text}` is no duration like 1-02:03:04"))
        };
        let submit = field(SUBMIT).unwrap_or_default();
        let submit = Timestamp::parse(&format!("{submit}Z"))
            .with_context(|| format!("`{submit}` is no time like 2026-01-31T08:00:00"))?;
        let limit = field(&["timelimit"])
            .filter(|limit| !["UNLIMITED", "Partition_Limit", "INVALID"].contains(limit));
        let mut resources = field(TRES).map(tres).transpose()?.unwrap_or_default();
        if let Some(cores) = field(CORES) {
            resources.cores =
                cores.parse().ok().with_context(|| format!("`{cores}` is no number of cores"))?;
        }
        self.add(LoggedJob {
            user: field(&["user", "uid"]).unwrap_or("unknown").to_owned(),
            submit_ms: submit.0,
            run_ms: field(ELAPSED).map(ms).transpose()?.unwrap_or(0),
            limit_ms: limit.map(ms).transpose()?.filter(|ms| *ms > 0),
            resources,
        });
        Ok(())
    }
}

const SUBMIT: &[&str] = &["submit"];
const ELAPSED: &[&str] = &["elapsed"];
const CORES: &[&str] = &["alloccpus", "ncpus", "reqcpus"];
const TRES: &[&str] = &["alloctres", "reqtres"];

/// The names in the header of `sacct -P`, in lower case.
struct Columns {
    names: Vec<String>,
    separator: char,
}

/// Splits a line into cells, and strips any quotes that a spreadsheet has added.
fn cells(line: &str, separator: char) -> impl Iterator<Item = &str> {
    line.split(separator).map(|cell| cell.trim().trim_matches('"'))
}

impl Columns {
    fn read(header: &str) -> anyhow::Result<Columns> {
        let separator = ['|', '\t', ';'].into_iter().find(|separator| header.contains(*separator));
        let separator = separator.context(
            "the first line has no `|`, tab or `;` between the names of columns; `sacct -P` prints `|`",
        )?;
        let columns = Columns { names: cells(header, separator).map(str::to_lowercase).collect(), separator };
        for (names, name) in
            [(SUBMIT, "Submit"), (ELAPSED, "Elapsed"), (&[CORES, TRES].concat()[..], "AllocTRES")]
        {
            ensure!(
                columns.find(names).is_some(),
                "the first line names no column `{name}`; `sacct -aXP -o JobID,User,Submit,Elapsed,Timelimit,AllocTRES` prints all that a \
                 replay needs"
            );
        }
        Ok(columns)
    }

    fn find(&self, names: &[&str]) -> Option<usize> {
        names.iter().find_map(|name| self.names.iter().position(|column| column == name))
    }
}

/// Reads `cpu=4,gres/gpu=1,mem=16G,node=1`.
fn tres(text: &str) -> anyhow::Result<Resources> {
    let mut resources = Resources::default();
    for (name, value) in text.split(',').filter_map(|part| part.split_once('=')) {
        let count = || value.parse().ok().with_context(|| format!("`{name}={value}` has no number"));
        match name {
            "cpu" => resources.cores = count()?,
            "gres/gpu" => resources.gpus = count()?,
            "mem" if value != "0" => {
                resources.memory_mib = value.parse::<Memory>().map_err(anyhow::Error::msg)?.mib()
            }
            _ => {}
        }
    }
    Ok(resources)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(
        user: &str,
        submit_s: u64,
        run_s: u64,
        limit_s: Option<u64>,
        (cores, memory_mib, gpus): (u32, u64, u32),
    ) -> LoggedJob {
        let (submit_ms, run_ms, limit_ms) =
            (submit_s * 1_000, run_s * 1_000, limit_s.map(|seconds| seconds * 1_000));
        LoggedJob {
            user: user.to_owned(),
            submit_ms,
            run_ms,
            limit_ms,
            resources: Resources { cores, memory_mib, gpus },
        }
    }

    #[test]
    fn the_standard_workload_format_is_read() {
        let text = "\u{feff}; MaxNodes: 8\r\n; MaxProcs: 64\r\n\r\n1 100 5 60 4 -1 -1 -1 120 2048 1 7 1 -1 -1 -1 -1 -1\r\n\
                    2 130 0 -1 -1 -1 -1 8 60 -1 5 7 1 -1 -1 -1 -1 -1\n3\t160\t0\t30.0\t1\t-1\t-1\t2\t-1\t-1\t1\t9\n";
        let jobs = vec![job("7", 0, 60, Some(120), (4, 8, 0)), job("9", 60, 30, None, (2, 0, 0))];
        assert_eq!(Log::read(text).unwrap(), Log { jobs, never_ran: 1, cores: Some(64) });
    }

    #[test]
    fn the_output_of_sacct_is_read_without_its_steps() {
        let text = "JobID|User|Submit|Elapsed|Timelimit|AllocTRES|\n\
                    7|anna|2026-01-01T08:00:00|1-00:00:10|2-00:00:00|billing=4,cpu=4,gres/gpu:a100=1,gres/gpu=1,mem=1.5G,node=1|\n\
                    7.batch||2026-01-01T08:00:00|1-00:00:10||cpu=4|\n\
                    8_1|ben|2026-01-01T08:01:00|00:02:00|UNLIMITED|cpu=1|\n\
                    9|ben|2026-01-01T08:02:00|00:00:00|Partition_Limit||\n";
        let jobs =
            vec![job("anna", 0, 86_410, Some(172_800), (4, 1_536, 1)), job("ben", 60, 120, None, (1, 0, 0))];
        assert_eq!(Log::read(text).unwrap(), Log { jobs, never_ran: 1, cores: None });
    }

    #[test]
    fn a_wrong_log_is_refused_with_its_line_and_a_remedy() {
        for (text, expected) in [
            ("", "no job that ran"),
            ("; comment\n1 2 3", "line 2: a job in the Standard Workload Format has 18 fields"),
            ("1 1e99 0 1 1 -1 -1 1 1 -1 1 1", "line 1: `1e99` is no number"),
            ("JobID|User\n1|anna", "no column `Submit`"),
            ("Submit|Elapsed|NCPUS\nyesterday|00:01:00|1", "line 2: `yesterday` is no time"),
            ("Submit|Elapsed|NCPUS\na|b|c|d", "line 2: the header has 3 fields"),
        ] {
            let said = format!("{:#}", Log::read(text).unwrap_err());
            assert!(said.contains(expected), "{said}");
        }
    }

    #[test]
    fn a_log_that_a_spreadsheet_has_saved_gives_the_same_jobs() {
        let text = "User|Submit|Elapsed|AllocTRES\nanna|2026-01-01T08:00:00|00:01:00|cpu=2,mem=1G\n|||\n";
        let quoted = format!("\"{}\"", text.trim().replace('|', "\";\"").replace('\n', "\"\r\n\""));
        for text in [text, &text.replace('|', "\t"), &quoted] {
            assert_eq!(Log::read(text).unwrap().jobs, [job("anna", 0, 60, None, (2, 1_024, 0))], "{text}");
        }
        assert!(
            Log::read(&text.replace('|', ",")).unwrap_err().to_string().contains("`sacct -P` prints `|`")
        );
    }
}
