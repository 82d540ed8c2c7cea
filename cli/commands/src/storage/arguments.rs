//! Adds options to `lote storage cp` without changing the released [`StorageCommand`].

use super::StorageCommand;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use std::process::ExitCode;

const COPY_COMMAND: &str = "cp";

/// A command of `lote storage` with all its options.
#[derive(Debug)]
pub struct StorageArguments {
    pub(super) command: StorageCommand,
    pub(super) copy_options: CopyOptions,
}

// A doc comment here would replace the help of `cp`.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(super) struct CopyOptions {
    /// After copying a local folder to a `lote:` path, delete the stored files that the folder no
    /// longer has. Asks first, unless a copied file has the same content. Keeps stored jobs'
    /// results
    #[arg(long)]
    pub delete: bool,
    /// List what would be copied and deleted, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// With --delete, do not ask for confirmation
    #[arg(short, long, requires = "delete")]
    pub yes: bool,
}

impl StorageArguments {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        lote_client::async_runtime::block_on(super::run(&self.command, self.copy_options))?
    }
}

impl FromArgMatches for StorageArguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let copy_options = match matches.subcommand_matches(COPY_COMMAND) {
            Some(matches) => CopyOptions::from_arg_matches(matches)?,
            None => CopyOptions::default(),
        };
        Ok(StorageArguments { command: StorageCommand::from_arg_matches(matches)?, copy_options })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = StorageArguments::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Subcommand for StorageArguments {
    fn augment_subcommands(storage: Command) -> Command {
        StorageCommand::augment_subcommands(storage).mut_subcommands(|command| {
            match command.get_name() {
                COPY_COMMAND => CopyOptions::augment_args(command),
                _ => command,
            }
        })
    }

    fn augment_subcommands_for_update(storage: Command) -> Command {
        StorageArguments::augment_subcommands(storage)
    }

    fn has_subcommand(name: &str) -> bool {
        StorageCommand::has_subcommand(name)
    }
}
