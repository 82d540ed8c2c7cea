//! Reads job logs: the Standard Workload Format of the Parallel Workloads Archive, and the output
//! of `sacct -P`.

use super::sacct::SacctColumns;
use super::swf;
use anyhow::{Context, ensure};
use lote_core::scheduling::job_log_replay::LoggedJob;

/// The maximum time value in a log: a hundred years. A larger number is a mistake, and replaying it
/// would never end.
pub const TIME_MAX_S: f64 = 3.2e9;

/// The run time of a job that started and shows zero seconds, because logs count whole seconds.
pub const SHORTEST_RUN_MS: u64 = 500;

#[derive(Debug, Default, PartialEq)]
pub struct JobLog {
    pub jobs: Vec<LoggedJob>,
    /// The number of jobs that never ran, for example because they were cancelled while they
    /// waited.
    pub never_ran: usize,
    /// The cores of the whole cluster, if the log names them.
    pub cores: Option<u32>,
    /// The columns that have no effect on the replay.
    pub ignored: Vec<String>,
}

/// Only the output of `sacct` has a header line; it begins with a letter.
enum LogFormat {
    Sacct(SacctColumns),
    StandardWorkload,
}

impl LogFormat {
    fn find_column(&self, name: &str) -> Option<usize> {
        match self {
            LogFormat::Sacct(columns) => columns.find(&[name]),
            LogFormat::StandardWorkload => swf::find_column(name),
        }
    }

    /// Returns the fields of a line, and its job, if it is one.
    fn parse_line<'a>(&self, line: &'a str) -> anyhow::Result<(Vec<&'a str>, Option<LoggedJob>)> {
        let fields = match self {
            LogFormat::Sacct(columns) => columns.split(line),
            LogFormat::StandardWorkload => line.split_whitespace().collect(),
        };
        let job = match self {
            LogFormat::Sacct(columns) => columns.parse_job(&fields)?,
            LogFormat::StandardWorkload => swf::parse_job(&fields)?,
        };
        Ok((fields, job))
    }
}

/// The values of `--preemptible` and `--interactive`.
#[derive(Debug, Clone, Copy, Default)]
pub struct JobSelectors<'a> {
    pub preemptible: &'a [String],
    pub interactive: &'a [String],
}

/// Selects the lines that meet all conditions of any one list. A condition is the index of a field,
/// and its value.
struct JobLineFilter<'a>(Vec<Vec<(usize, &'a str)>>);

impl<'a> JobLineFilter<'a> {
    /// Parses lists like `JobName=sweep,User=ann`.
    fn parse(lists: &'a [String], format: &LogFormat) -> anyhow::Result<JobLineFilter<'a>> {
        let parse_condition = |text: &'a str| {
            let (name, value) = text.split_once('=').with_context(|| {
                format!("`{text}` is not a valid job filter; write it like JobName=sweep")
            })?;
            let index = format.find_column(name);
            Ok((index.with_context(|| format!("the log has no column `{name}`"))?, value))
        };

        lists
            .iter()
            .map(|list| list.split(',').map(parse_condition).collect())
            .collect::<anyhow::Result<_>>()
            .map(JobLineFilter)
    }

    fn matches(&self, fields: &[&str]) -> bool {
        self.0
            .iter()
            .any(|list| list.iter().all(|(index, value)| fields.get(*index) == Some(value)))
    }

    fn uses_column(&self, column: usize) -> bool {
        self.0.iter().flatten().any(|(index, _)| *index == column)
    }
}

impl JobLog {
    pub fn parse(text: &str, selectors: JobSelectors) -> anyhow::Result<JobLog> {
        let lines = (1..).zip(text.lines());
        let mut lines = lines.filter(|(_, line)| line.contains(char::is_alphanumeric)).peekable();
        let header = lines.next_if(|(_, line)| {
            line.trim_start_matches([' ', '"']).starts_with(char::is_alphabetic)
        });

        let format = match header {
            Some((_, header)) => LogFormat::Sacct(SacctColumns::parse(header)?),
            None => LogFormat::StandardWorkload,
        };
        let preemptible = JobLineFilter::parse(selectors.preemptible, &format)?;
        let interactive = JobLineFilter::parse(selectors.interactive, &format)?;

        let mut log = JobLog::default();
        match &format {
            LogFormat::Sacct(columns) => {
                let selects =
                    |index| preemptible.uses_column(index) || interactive.uses_column(index);
                let ignored = columns.unused().filter(|(index, _)| !selects(*index));
                log.ignored = ignored.map(|(_, name)| name.to_owned()).collect();
            }
            LogFormat::StandardWorkload => log.cores = swf::cluster_cores(text),
        }

        for (number, line) in lines {
            let (fields, job) =
                format.parse_line(line).with_context(|| format!("line {number}"))?;
            if let Some(job) = job {
                log.add(LoggedJob {
                    is_preemptible: preemptible.matches(&fields),
                    is_interactive: interactive.matches(&fields),
                    ..job
                });
            }
        }

        ensure!(
            selectors.preemptible.is_empty() || log.jobs.iter().any(|job| job.is_preemptible),
            "no job matches --preemptible"
        );
        ensure!(
            selectors.interactive.is_empty() || log.jobs.iter().any(|job| job.is_interactive),
            "no job matches --interactive"
        );

        let first_submit_ms = log
            .jobs
            .iter()
            .map(|job| job.submit_ms)
            .min()
            .context("the log contains no job that ran")?;
        log.jobs.iter_mut().for_each(|job| job.submit_ms -= first_submit_ms);
        Ok(log)
    }

    fn add(&mut self, job: LoggedJob) {
        if job.run_ms > 0 && job.resources.cores > 0 {
            self.jobs.push(job)
        } else {
            self.never_ran += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::Resources;

    fn read(text: &str) -> anyhow::Result<JobLog> {
        JobLog::parse(text, JobSelectors::default())
    }

    fn job(
        user: &str,
        submit_s: u64,
        run_s: u64,
        limit_s: Option<u64>,
        (cores, memory_mib, gpus): (u32, u64, u32),
    ) -> LoggedJob {
        let submit_ms = submit_s * 1_000;
        let run_ms = run_s * 1_000;
        let limit_ms = limit_s.map(|seconds| seconds * 1_000);
        LoggedJob {
            user: user.to_owned(),
            submit_ms,
            run_ms,
            limit_ms,
            resources: Resources { cores, memory_mib, gpus },
            ..LoggedJob::default()
        }
    }

    #[test]
    fn the_standard_workload_format_is_read() {
        let text = "; MaxNodes: 8\r\n; MaxProcs: 64\r\n\r\n1 100 5 60 4 -1 -1 -1 120 2048 \
                    1 7 1 -1 -1 -1 -1 -1\r\n2 130 0 -1 -1 -1 -1 8 60 -1 5 7 1 -1 -1 -1 -1 \
                    -1\n3\t160\t0\t30.0\t1\t-1\t-1\t2\t-1\t-1\t1\t9\n";
        let jobs = vec![job("7", 0, 60, Some(120), (4, 8, 0)), job("9", 60, 30, None, (2, 0, 0))];
        assert_eq!(
            read(text).unwrap(),
            JobLog { jobs, never_ran: 1, cores: Some(64), ..JobLog::default() }
        );
    }

    #[test]
    fn the_output_of_sacct_is_read_without_its_steps() {
        let text = "\
            JobID|User|Submit|Elapsed|Timelimit|AllocTRES|\n\
            7|anna|2026-01-01T08:00:00|1-00:00:10|2-00:00:00|\
                billing=4,cpu=4,gres/gpu:a100=1,gres/gpu=1,mem=1.5G,node=1|\n\
            7.batch||2026-01-01T08:00:00|1-00:00:10||cpu=4|\n\
            8_1|ben|2026-01-01T08:01:00|00:02:00|UNLIMITED|cpu=1|\n\
            9|ben|2026-01-01T08:02:00|00:00:00|Partition_Limit||\n";
        let jobs = vec![
            LoggedJob { machines: Some(1), ..job("anna", 0, 86_410, Some(172_800), (4, 1_536, 1)) },
            LoggedJob { array: Some(8), ..job("ben", 60, 120, None, (1, 0, 0)) },
        ];
        assert_eq!(read(text).unwrap(), JobLog { jobs, never_ran: 1, ..JobLog::default() });
    }

    #[test]
    fn a_job_of_zero_seconds_counts_only_if_it_started() {
        let sacct = |columns: &str, fields: &str| {
            format!("Submit|Elapsed|{columns}\n2026-01-01T08:00:00|00:00:00|{fields}")
        };
        for (text, has_started) in [
            (sacct("AllocTRES", "cpu=1"), true),
            (sacct("AllocTRES|NCPUS", "|1"), false),
            (sacct("ReqTRES", "cpu=1"), false),
            (sacct("Start|NCPUS", "2026-01-01T08:00:00|1"), true),
            (sacct("Start|NCPUS", "None|1"), false),
            (sacct("Start|AllocTRES", "Unknown|cpu=1"), false),
            ("1 0 5 0 1 -1 -1 1 -1 -1 1 7".to_owned(), true),
            ("1 0 5 0 -1 -1 -1 1 -1 -1 5 7".to_owned(), false),
            ("1 0 5 -1 1 -1 -1 1 -1 -1 5 7".to_owned(), false),
        ] {
            let run_ms = read(&text).ok().map(|log| log.jobs[0].run_ms);
            assert_eq!(run_ms, has_started.then_some(SHORTEST_RUN_MS), "{text}");
        }
    }

    #[test]
    fn memory_and_gpus_are_read_from_every_column_that_has_them() {
        for (columns, fields, memory_mib, gpus) in [
            ("AllocTRES", "gres/gpu:a100=1,gres/gpu:v100=2,gres/gpumem=8G", 0, 3),
            ("ReqMem|AllocGRES", "3G|gpu:a100:2,mic:1", 3_072, 2),
            ("ReqMem|NNodes|ReqGRES", "1Gn|2|gpu", 2_048, 2),
            ("ReqMem|AllocGRES", "100Mc|7696487:1", 400, 1),
            ("ReqMem|AllocTRES", "1G|mem=2G", 2_048, 0),
            ("ReqMem", "0?", 0, 0),
        ] {
            let log = read(&format!(
                "Submit|Elapsed|NCPUS|{columns}\n2026-01-01T08:00:00|01:00|4|{fields}"
            ))
            .unwrap();
            assert_eq!(log.jobs[0].resources, Resources { cores: 4, memory_mib, gpus }, "{fields}");
            assert!(log.ignored.is_empty(), "{columns}");
        }
    }

    #[test]
    fn a_job_waits_for_machines_only_once_it_is_eligible() {
        let text = "Submit|Eligible|Elapsed|NCPUS\n2026-01-01T08:00:00|Unknown|01:00:00|1\n\
                    2026-01-01T08:00:00|2026-01-01T09:00:00|01:00:00|1\n";
        assert_eq!(read(text).unwrap().jobs[1].submit_ms, 3_600_000);
    }

    #[test]
    fn jobs_are_selected_by_their_columns_and_other_columns_are_named() {
        let lines = ["ann|low", "ann|high", "bob|low"]
            .map(|line| format!("{line}|2026-01-01T08:00:00|01:00|1|gpu"));
        let text = format!("User|QOS|Submit|Elapsed|NCPUS|Partition\n{}", lines.join("\n"));
        let select = |list: &str| {
            JobLog::parse(&text, JobSelectors { preemptible: &[list.to_owned()], interactive: &[] })
        };

        let log = select("qos=low,User=ann").unwrap();
        assert_eq!(
            log.jobs.iter().map(|job| job.is_preemptible).collect::<Vec<_>>(),
            [true, false, false]
        );
        assert_eq!(log.ignored, ["Partition"]);
        for (list, expected) in
            [("low", "write it like"), ("Name=a", "no column `Name`"), ("QOS=a", "no job matches")]
        {
            assert!(select(list).unwrap_err().to_string().contains(expected), "{list}");
        }
    }

    #[test]
    fn a_wrong_log_is_refused_with_its_line_and_a_remedy() {
        for (text, expected) in [
            ("", "no job that ran"),
            ("; comment\n1 2 3", "line 2: a job in the Standard Workload Format has 18 fields"),
            ("1 1e99 0 1 1 -1 -1 1 1 -1 1 1", "line 1: `1e99` is not a valid number"),
            ("JobID|User\n1|anna", "no column `Submit`"),
            ("Submit|Elapsed|NCPUS\nyesterday|00:01:00|1", "line 2: `yesterday` is not a time"),
            ("Submit|Elapsed|NCPUS\na|b|c|d", "line 2: the header has 3 fields"),
        ] {
            let said = format!("{:#}", read(text).unwrap_err());
            assert!(said.contains(expected), "{said}");
        }
    }

    #[test]
    fn a_log_that_a_spreadsheet_has_saved_gives_the_same_jobs() {
        let text =
            "User|Submit|Elapsed|AllocTRES\nanna|2026-01-01T08:00:00|00:01:00|cpu=2,mem=1G\n|||\n";
        let quoted = format!("\"{}\"", text.trim().replace('|', "\";\"").replace('\n', "\"\r\n\""));
        for text in [text, &text.replace('|', "\t"), &quoted] {
            assert_eq!(
                read(text).unwrap().jobs,
                [job("anna", 0, 60, None, (2, 1_024, 0))],
                "{text}"
            );
        }
        assert!(
            read(&text.replace('|', ","))
                .unwrap_err()
                .to_string()
                .contains("create the log with `sacct -P`")
        );
    }
}
