//! `lote limit`: limits on resources that all jobs share, such as licences, and per-person quotas.

use lote_api::usage::{LimitChange, LimitUse, Limits, PersonalLimit};
use lote_client::options::{ClientOptions, client};
use lote_client::part;
use lote_terminal::output::{self, Column, one_line, or_dash};
use lote_types::model::Mib;
use lote_types::model::demand::{MEMORY_LIMIT, STORAGE_QUOTA};
use lote_types::typed::Memory;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum Limit {
    /// Set how many tasks may use this limit at the same time; tasks ask for it with
    /// `--needs NAME`.
    ///
    /// `cores`, `memory` and `gpus` limit the resources of one person's running tasks:
    /// `lote limit set gpus --each 4`. `open-jobs`, `waiting-tasks`, `storage`, `shells` and
    /// `connections` limit what one person may submit, store and keep open.
    Set {
        /// Letters, digits, `-`, `_` and `.`
        name: String,
        /// Most tasks that use it at the same time
        #[arg(required_unless_present = "each")]
        most: Option<u32>,
        /// Limit for each person, e.g. 4, or 256G for `memory` and `storage`; `all` means no limit
        /// per person
        #[arg(long, value_name = "N", value_parser = read_each)]
        each: Option<Each>,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the limits and how much of each is in use.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Remove a limit; jobs that ask for it no longer wait.
    Remove {
        /// Name of the limit
        name: String,
        #[command(flatten)]
        common: ClientOptions,
    },
}

/// A per-person quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Each {
    All,
    Number(u32),
    /// An amount of memory with its unit, in MiB.
    Memory(u32),
}

impl Each {
    fn number(self) -> Option<u32> {
        match self {
            Each::All => None,
            Each::Number(number) | Each::Memory(number) => Some(number),
        }
    }
}

fn counts_mib(limit: &str) -> bool {
    [MEMORY_LIMIT, STORAGE_QUOTA].contains(&limit)
}

fn read_each(text: &str) -> Result<Each, String> {
    match text {
        "all" => Ok(Each::All),
        _ => {
            let memory = || {
                u32::try_from(text.parse::<Memory>().ok()?.mib())
                    .ok()
                    .filter(|_| text.ends_with(char::is_alphabetic))
            };
            let each = text.parse().ok().map(Each::Number).or_else(|| memory().map(Each::Memory));
            each.ok_or_else(|| {
                "a number, an amount of memory like 256G, or `all` is expected".to_owned()
            })
        }
    }
}

/// Describes the new value of a limit.
fn told(name: &str, most: Option<u32>, each: Option<Each>) -> String {
    let most = most.map(|most| format!("{most} tasks may have `{name}` at a time"));
    let each = each.map(|each| match each {
        Each::Number(each) => format!("each person may have {each} of `{name}` at a time"),
        Each::Memory(mib) => {
            format!("each person may have {} of `{name}` at a time", Mib(mib.into()))
        }
        Each::All => format!("each person may have all of `{name}`"),
    });
    most.into_iter().chain(each).collect::<Vec<_>>().join("; ")
}

pub fn main(command: Limit) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        match command {
            Limit::Set { name, most, each, common } => {
                anyhow::ensure!(
                    counts_mib(&name) || !matches!(each, Some(Each::Memory(_))),
                    "--each of `{name}` is a number; only `{MEMORY_LIMIT}` and `storage` take a \
                     size"
                );

                let personal = each
                    .map(|each| each.number().map_or(PersonalLimit::All, PersonalLimit::Number));
                let change = LimitChange { most, each: personal };
                client(&common)?
                    .post(&format!("/lote/limits/{}", part(&name)), &json!(change))
                    .await?;

                let mut shown = json!({ "name": name });
                if let Some(most) = most {
                    shown["most"] = json!(most);
                }
                if let Some(each) = each {
                    shown["each"] = json!(each.number());
                }
                output::say(common.output, &shown, &told(&name, most, each))?;
            }
            Limit::List { common } => {
                let found = client(&common)?.get("/lote/limits").await?;
                let Limits { limits } = serde_json::from_value(found)?;

                let row = |limit: &LimitUse| {
                    let memory =
                        limit.each.filter(|_| counts_mib(&limit.name) && limit.most.is_none());
                    let each = memory
                        .map_or_else(|| or_dash(limit.each), |mib| Mib(mib.into()).to_string());
                    vec![one_line(&limit.name), or_dash(limit.most), or_dash(limit.in_use), each]
                };
                let columns = [
                    Column::Name("LIMIT"),
                    Column::Number("MOST"),
                    Column::Number("IN USE"),
                    Column::Number("EACH PERSON"),
                ];
                output::list(common.output, "limits", &limits, &columns, row)?;
            }
            Limit::Remove { name, common } => {
                client(&common)?.delete(&format!("/lote/limits/{}", part(&name))).await?;
                output::say(
                    common.output,
                    &json!({ "removed": name }),
                    &format!("limit {name} is removed"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_a_number_or_all() {
        assert_eq!((read_each("4"), read_each("all")), (Ok(Each::Number(4)), Ok(Each::All)));
        assert_eq!(read_each("2G"), Ok(Each::Memory(2_048)));
        assert!(read_each("some").is_err());
        assert_eq!(
            told("gpus", Some(8), Some(Each::Number(4))),
            "8 tasks may have `gpus` at a time; each person may have 4 of `gpus` at a time"
        );
    }
}
