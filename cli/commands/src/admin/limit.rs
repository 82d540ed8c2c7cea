//! `lote limit`: limits on resources that all jobs share, such as licences, and per-person quotas.

use lote_api::capacity::usage::{LimitChange, LimitList, LimitUse, PersonalLimit};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_client::identity::selected_account;
use lote_terminal::output::{self, TableColumn, one_line, or_dash};
use lote_types::model::Mib;
use lote_types::model::jobs::task_resources::{MEMORY_LIMIT, STORAGE_QUOTA};
use lote_types::parse::MemorySize;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum LimitCommand {
    /// Set how many tasks may run at once under a limit. Jobs request the limit with
    /// `--needs NAME`.
    ///
    /// `cores`, `memory` and `gpus` limit the resources of one user's running tasks:
    /// `lote limit set gpus --each 4`. `open-jobs`, `waiting-tasks`, `storage`, `shells` and
    /// `connections` limit what one user may submit, store and keep open.
    ///
    /// `lote limit set cores 64 --account NAME` limits the cores of all nodes of an account.
    Set {
        /// Name of the limit, made of letters, digits, `-`, `_` and `.`. With --each, `cores`,
        /// `memory` and `gpus` make a user's further tasks wait, while `open-jobs`,
        /// `waiting-tasks`, `storage`, `shells` and `connections` refuse further requests
        name: String,
        /// Maximum number of tasks that run at once under this limit; with --account, of cores
        #[arg(required_unless_present = "each")]
        most: Option<u32>,
        /// Limit for each user, e.g. 4, or 256G for `memory` and `storage`; `all` means no limit
        /// per user
        #[arg(long, value_name = "N", value_parser = parse_quota)]
        each: Option<PerUserQuota>,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the limits and how much of each is in use.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Remove a limit. Jobs that request the limit are no longer held back by it.
    Remove {
        /// Name of the limit
        name: String,
        #[command(flatten)]
        common: ClientOptions,
    },
}

/// A per-person quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PerUserQuota {
    All,
    Number(u32),
    /// An amount of memory with its unit, in MiB.
    Memory(u32),
}

impl PerUserQuota {
    fn number(self) -> Option<u32> {
        match self {
            PerUserQuota::All => None,
            PerUserQuota::Number(number) | PerUserQuota::Memory(number) => Some(number),
        }
    }
}

fn is_measured_in_mib(limit: &str) -> bool {
    [MEMORY_LIMIT, STORAGE_QUOTA].contains(&limit)
}

fn parse_quota(text: &str) -> Result<PerUserQuota, String> {
    match text {
        "all" => Ok(PerUserQuota::All),
        _ => {
            let memory = || {
                u32::try_from(text.parse::<MemorySize>().ok()?.mib())
                    .ok()
                    .filter(|_| text.ends_with(char::is_alphabetic))
            };
            let quota = text
                .parse()
                .ok()
                .map(PerUserQuota::Number)
                .or_else(|| memory().map(PerUserQuota::Memory));
            quota.ok_or_else(|| {
                "expected a number, an amount of memory such as 256G, or `all`".to_owned()
            })
        }
    }
}

/// Describes the new value of a limit.
fn describe_limit(name: &str, total: Option<u32>, per_user: Option<PerUserQuota>) -> String {
    let total = total.map(|total| match selected_account::name() {
        Some(account) => format!("the core quota of account {account} is now {total}"),
        None => format!("at most {total} tasks may use `{name}` at a time"),
    });
    let per_user = per_user.map(|per_user| match per_user {
        PerUserQuota::Number(per_user) => {
            format!("the limit `{name}` is now {per_user} for each user")
        }
        PerUserQuota::Memory(mib) => {
            format!("the limit `{name}` is now {} for each user", Mib(mib.into()))
        }
        PerUserQuota::All => format!("`{name}` is no longer limited per user"),
    });
    total.into_iter().chain(per_user).collect::<Vec<_>>().join("; ")
}

pub fn main(command: LimitCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            LimitCommand::Set { name, most, each, common } => {
                anyhow::ensure!(
                    is_measured_in_mib(&name) || !matches!(each, Some(PerUserQuota::Memory(_))),
                    "--each must be a plain number for `{name}`; only `{MEMORY_LIMIT}` and \
                     `storage` take a size"
                );

                let personal = each
                    .map(|each| each.number().map_or(PersonalLimit::All, PersonalLimit::Number));
                let change = LimitChange { most, each: personal };
                client(&common)?.call(routes::SET_LIMIT.at([&name]).body(&change)?).await?;

                let mut report = json!({ "name": name });
                if let Some(most) = most {
                    report["most"] = json!(most);
                }
                if let Some(each) = each {
                    report["each"] = json!(each.number());
                }
                output::print_result(common.output, &report, &describe_limit(&name, most, each))?;
            }
            LimitCommand::List { common } => {
                let LimitList { limits } = client(&common)?.ask(routes::LIST_LIMITS).await?;

                let row = |limit: &LimitUse| {
                    let memory = limit
                        .each
                        .filter(|_| is_measured_in_mib(&limit.name) && limit.most.is_none());
                    let each = memory
                        .map_or_else(|| or_dash(limit.each), |mib| Mib(mib.into()).to_string());
                    vec![one_line(&limit.name), or_dash(limit.most), or_dash(limit.in_use), each]
                };
                let columns = [
                    TableColumn::Name("LIMIT"),
                    TableColumn::Number("MAXIMUM"),
                    TableColumn::Number("IN USE"),
                    TableColumn::Number("PER USER"),
                ];
                output::print_list(common.output, "limits", &limits, &columns, row)?;
            }
            LimitCommand::Remove { name, common } => {
                client(&common)?.call(routes::REMOVE_LIMIT.at([&name])).await?;
                let text = match selected_account::name() {
                    Some(account) => format!("account {account} now has no core quota"),
                    None => format!("limit {name} has been removed"),
                };
                output::print_result(common.output, &json!({ "removed": name }), &text)?;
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
        assert_eq!(
            (parse_quota("4"), parse_quota("all")),
            (Ok(PerUserQuota::Number(4)), Ok(PerUserQuota::All))
        );
        assert_eq!(parse_quota("2G"), Ok(PerUserQuota::Memory(2_048)));
        assert!(parse_quota("some").is_err());
        assert_eq!(
            describe_limit("gpus", Some(8), Some(PerUserQuota::Number(4))),
            "at most 8 tasks may use `gpus` at a time; the limit `gpus` is now 4 for each user"
        );
    }
}
