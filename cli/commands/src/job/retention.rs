//! `lote job retention`: how long jobs are kept after their end.

use anyhow::{Context, bail};
use lote_api::job_status::jobs::RetentionBody;
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::output::{self, one_line};
use lote_types::format;
use lote_types::parse::duration::Seconds;
use serde_json::json;

/// A retention period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetentionPeriod {
    Always,
    For(u64),
}

fn parse_period(text: &str) -> Result<RetentionPeriod, String> {
    match text {
        "always" => Ok(RetentionPeriod::Always),
        _ => text
            .parse()
            .map(|Seconds(seconds)| RetentionPeriod::For(seconds.saturating_mul(1_000)))
            .map_err(|_| {
                format!(
                    "`{text}` is not a retention time; write a duration like 30d or 12h, or \
                     `always`"
                )
            }),
    }
}

#[derive(Debug, clap::Args)]
pub struct RetentionArguments {
    /// How long to keep jobs, e.g. 30d, or `always` to keep them forever [default: show the current
    /// setting]
    #[arg(value_name = "TIME", value_parser = parse_period)]
    keep: Option<RetentionPeriod>,
    /// Confirm that jobs that are already older than TIME will be deleted immediately
    #[arg(long, requires = "keep")]
    yes: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(arguments: &RetentionArguments) -> anyhow::Result<()> {
    let RetentionArguments { keep, yes, common } = arguments;
    let client = client(common)?;

    let Some(keep) = keep else {
        let response = client.call(routes::RETENTION).await?;
        return output::print_result(
            common.output,
            &response.json()?,
            &describe_retention(response.read()?.keep_ms),
        );
    };

    let keep_ms = match keep {
        RetentionPeriod::Always => None,
        RetentionPeriod::For(ms) => Some(*ms),
    };
    if let Some(ms) = keep_ms.filter(|_| !yes) {
        let response = client.ask(routes::RETENTION.request().query("keepMs", &ms)).await?;
        let expired = response
            .would_go
            .context("the coordinator did not report which jobs would be deleted")?;
        if expired.jobs != 0 {
            bail!(
                "{} of the jobs ended more than {} ago and would be deleted now, together with \
                 their tasks and files (oldest first: {}). Use `lote job set JOB --keep true` to \
                 keep a job, or confirm with `lote job retention {} --yes`",
                expired.jobs,
                format::duration(ms),
                one_line(&expired.oldest.join(", ")),
                duration_argument(ms),
            );
        }
    }

    let setting = RetentionBody { keep_ms };
    client.call(routes::SET_RETENTION.body(&setting)?).await?;
    output::print_result(common.output, &json!(setting), &describe_retention(keep_ms))
}

/// Formats a duration in the syntax of the command line.
fn duration_argument(ms: u64) -> String {
    let seconds = ms / 1_000;
    let units = [(86_400, "d"), (3_600, "h"), (60, "m"), (1, "s")];
    let fitting = units.into_iter().find(|(unit, _)| seconds.is_multiple_of(*unit));
    fitting.map_or_else(String::new, |(unit, name)| format!("{}{name}", seconds / unit))
}

fn describe_retention(keep_ms: Option<u64>) -> String {
    match keep_ms {
        Some(ms) => format!(
            "jobs are deleted {} after they end, except those that are marked with --keep",
            format::duration(ms)
        ),
        None => "jobs are kept until you delete them".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_can_be_typed_again() {
        assert_eq!(parse_period("always"), Ok(RetentionPeriod::Always));
        for text in ["30d", "36h", "90m", "61s"] {
            let Ok(RetentionPeriod::For(ms)) = parse_period(text) else { panic!("{text}") };
            assert_eq!(duration_argument(ms), text);
        }
        assert!(parse_period("30").unwrap_err().contains("like 30d"));
    }
}
