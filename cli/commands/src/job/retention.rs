//! `lote job retention`: how long jobs are kept after their end.

use anyhow::{Context, bail};
use lote_api::jobs::JobRetention;
use lote_client::options::{ClientOptions, client};
use lote_terminal::output::{self, one_line};
use lote_types::typed::duration::Seconds;
use lote_types::words;
use serde::Deserialize;
use serde_json::json;

/// A retention period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keep {
    Always,
    For(u64),
}

fn read_keep(text: &str) -> Result<Keep, String> {
    match text {
        "always" => Ok(Keep::Always),
        _ => text
            .parse()
            .map(|Seconds(seconds)| Keep::For(seconds.saturating_mul(1_000)))
            .map_err(|_| format!("`{text}` is neither `always` nor a time like 30d or 12h")),
    }
}

#[derive(Debug, clap::Args)]
pub struct Retention {
    /// How long, e.g. 30d, or `always` [default: show the current setting]
    #[arg(value_name = "TIME", value_parser = read_keep)]
    keep: Option<Keep>,
    /// Confirm that older jobs are deleted now
    #[arg(long, requires = "keep")]
    yes: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub async fn main(retention: &Retention) -> anyhow::Result<()> {
    let Retention { keep, yes, common } = retention;
    let client = client(common)?;

    let Some(keep) = keep else {
        let found = client.get("/lote/retention").await?;
        return output::say(
            common.output,
            &found,
            &said(JobRetention::deserialize(&found)?.keep_ms),
        );
    };

    let keep_ms = match keep {
        Keep::Always => None,
        Keep::For(ms) => Some(*ms),
    };
    if let Some(ms) = keep_ms.filter(|_| !yes) {
        let found = client.get(&format!("/lote/retention?keepMs={ms}")).await?;
        let gone = JobRetention::deserialize(found)?
            .would_go
            .context("the coordinator did not name the jobs that would be deleted")?;
        if gone.jobs != 0 {
            bail!(
                "{} job(s) ended more than {} ago and would be deleted now, with their tasks and \
                 files; the oldest: {}. `lote job set JOB --keep true` keeps one, `lote job \
                 retention {} --yes` deletes them",
                gone.jobs,
                words::duration(ms),
                one_line(&gone.oldest.join(", ")),
                typed(ms),
            );
        }
    }

    let set = json!({ "keepMs": keep_ms });
    client.post("/lote/retention", &set).await?;
    output::say(common.output, &set, &said(keep_ms))
}

/// Formats a duration in the syntax of the command line.
fn typed(ms: u64) -> String {
    let seconds = ms / 1_000;
    let units = [(86_400, "d"), (3_600, "h"), (60, "m"), (1, "s")];
    let fitting = units.into_iter().find(|(unit, _)| seconds.is_multiple_of(*unit));
    fitting.map_or_else(String::new, |(unit, name)| format!("{}{name}", seconds / unit))
}

fn said(keep_ms: Option<u64>) -> String {
    match keep_ms {
        Some(ms) => {
            format!(
                "jobs are deleted {} after their end, but for those with --keep",
                words::duration(ms)
            )
        }
        None => "jobs are kept until you delete them".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_can_be_typed_again() {
        assert_eq!(read_keep("always"), Ok(Keep::Always));
        for text in ["30d", "36h", "90m", "61s"] {
            let Ok(Keep::For(ms)) = read_keep(text) else { panic!("{text}") };
            assert_eq!(typed(ms), text);
        }
        assert!(read_keep("30").unwrap_err().contains("like 30d"));
    }
}
