//! `--account`, with which an operator looks at another account's work, limits it or stops it.

use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgMatches, Command};
use lote_client::async_runtime::block_on_current_thread;
use lote_client::identity::selected_account;
use std::path::PathBuf;

pub const ID: &str = "selected_account";

/// These commands, or their subcommands, have the option.
const COMMANDS: [&str; 9] =
    ["pool", "node", "job", "queue", "show", "logs", "cancel", "usage", "limit"];
/// These subcommands submit jobs, need the account's storage, or change the whole cluster.
const EXCEPTIONS: [&str; 4] = ["submit", "retry", "pull", "allow-reimage"];

/// The value of the option, and the cluster to which it refers.
#[derive(Debug)]
pub struct AccountOption {
    account: String,
    data_dir: PathBuf,
}

impl AccountOption {
    pub fn find(matches: &ArgMatches) -> Option<AccountOption> {
        if let Some((_, below)) = matches.subcommand() {
            return AccountOption::find(below);
        }

        let account = matches.try_get_one::<String>(ID).ok()??.clone();
        let data_dir = matches.get_one::<PathBuf>("data_dir").cloned().unwrap_or_default();
        Some(AccountOption { account, data_dir })
    }

    pub fn select(self) -> anyhow::Result<()> {
        block_on_current_thread(selected_account::select(&self.data_dir, self.account))?
    }
}

/// Adds the option to the commands of `lote` that have it.
pub fn add(root: Command) -> Command {
    root.mut_subcommands(|command| {
        if COMMANDS.contains(&command.get_name()) { add_below(command) } else { command }
    })
}

fn add_below(command: Command) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(add_below);
    }
    if EXCEPTIONS.contains(&command.get_name()) {
        return command;
    }

    let mut option = Arg::new(ID)
        .long("account")
        .value_name("NAME")
        .value_parser(NonEmptyStringValueParser::new())
        .help("Act in this account; only operators can do this");
    if command.get_name() == "release" {
        // `--restored` releases the jobs of all accounts.
        option = option.conflicts_with("restored");
    }
    command.arg(option)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Option<AccountOption> {
        let line = format!("lote {line} --account vfx --data-dir /cluster");
        let matches = crate::help::parser().try_get_matches_from(line.split(' ')).ok()?;
        AccountOption::find(&matches)
    }

    #[test]
    fn only_commands_that_stay_within_one_account_and_submit_nothing_have_the_option() {
        for line in ["pool delete p", "node list p", "job hold j", "logs j", "ls", "limit list"] {
            let option = parse(line).unwrap_or_else(|| panic!("{line}"));
            assert_eq!((option.account, option.data_dir), ("vfx".into(), "/cluster".into()));
        }
        for line in ["job submit", "job retry j", "job release --restored", "slurm squeue"] {
            assert!(parse(line).is_none(), "{line}");
        }
    }
}
