//! `lote account`: accounts and their keys.

use crate::admin::account_token::{self, AccountTokenCommand};
use anyhow::{Context, ensure};
use lote_api::access::accounts::{AccountSettings, AccountSummary, NewAccount};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_client::identity::env_file;
use lote_client::identity::env_file::{ClientEndpoints, ENV_FILE, format_env};
use lote_client::identity::private_file::write_private;
use lote_client::local_cluster::data_dir;
use lote_client::local_cluster::data_dir::{CA_FILE, write_gitignore};
use lote_client::{Answer, Client};
use lote_terminal::output::{OutputFormat, one_line, or_dash, print_result, table};
use lote_terminal::{confirmation, note};
use lote_types::format;
use serde_json::json;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum number of jobs that a message names.
const NAMED_JOBS_MAX: usize = 10;

#[derive(Debug, clap::Subcommand)]
pub enum AccountCommand {
    /// Create an account, which has its own pools, jobs and files but shares the machines.
    Add {
        /// Name of the account: 3 to 24 lowercase letters and digits
        name: String,
        /// Folder to create for the account's `lote.env`. To use the account, run commands with
        /// `--data-dir FOLDER` [default: ./NAME]
        #[arg(long, value_name = "FOLDER")]
        to: Option<PathBuf>,
        /// Declare the account your own. Its tasks may then run on workers that cannot separate
        /// Unix users, where they can read your files and keys
        #[arg(long)]
        own: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Change an account.
    Set {
        /// Name of the account
        name: String,
        /// Whether the account is your own, as with `lote account add --own`
        #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, required = true)]
        own: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the accounts, with their nodes, core quotas and stored bytes.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Give a Unix user access to an account, which they select with `LOTE_ACCOUNT=NAME`. All users
    /// can use the first account.
    Allow {
        /// Name of the account
        name: String,
        /// Name of the user
        user: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Revoke a Unix user's access to an account.
    Disallow {
        /// Name of the account
        name: String,
        /// Name of the user
        user: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Remove an account that has no pools, jobs or files.
    Remove {
        /// Name of the account
        name: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Manage the account's keys. An account has one or two keys.
    #[command(subcommand)]
    Key(AccountKeyCommand),
    /// Manage access tokens, which give programs fewer rights than the account key.
    #[command(subcommand)]
    Token(AccountTokenCommand),
}

#[derive(Debug, clap::Subcommand)]
pub enum AccountKeyCommand {
    /// Create a second key and print it. Each coordinator writes the new key into its `lote.env`
    /// file.
    Add {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the ids of the keys, newest first.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Remove a key. Requests that use it are refused, as are signed URLs and task tokens that were
    /// created with it.
    Remove {
        /// Id of the key, from `lote account key list`
        id: String,
        /// Do not ask, even if running tasks need the key
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: AccountCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        let command = match command {
            AccountCommand::Key(command) => command,
            AccountCommand::Token(command) => return account_token::main(command).await,
            AccountCommand::Add { name, to, own, common } => {
                add(&name, &to.unwrap_or_else(|| PathBuf::from(&name)), own, &common).await?;
                return Ok(ExitCode::SUCCESS);
            }
            AccountCommand::Set { name, own, common } => {
                set_own(&name, own, &common).await?;
                return Ok(ExitCode::SUCCESS);
            }
            AccountCommand::List { common } => {
                list(&common).await?;
                return Ok(ExitCode::SUCCESS);
            }
            AccountCommand::Allow { name, user, common } => {
                let response =
                    client(&common)?.call(routes::ADD_ACCOUNT_USER.at([&name, &user])).await?;
                let text =
                    format!("{user} can now use account {name} by setting LOTE_ACCOUNT={name}");
                print_result(common.output, &response.json()?, &text)?;
                return Ok(ExitCode::SUCCESS);
            }
            AccountCommand::Disallow { name, user, common } => {
                let response =
                    client(&common)?.call(routes::REMOVE_ACCOUNT_USER.at([&name, &user])).await?;
                let text =
                    format!("{user} can no longer use account {name} without the account's key");
                print_result(common.output, &response.json()?, &text)?;
                return Ok(ExitCode::SUCCESS);
            }
            AccountCommand::Remove { name, common } => {
                client(&common)?.call(routes::REMOVE_ACCOUNT.at([&name])).await?;
                let text = format!("account {name} has been removed");
                print_result(common.output, &json!({ "removed": name }), &text)?;
                return Ok(ExitCode::SUCCESS);
            }
        };

        match command {
            AccountKeyCommand::Add { common } => {
                let response = client(&common)?.ask(routes::ADD_KEY).await?;
                print_result(common.output, &json!(response), &response.key)?;
                if common.output == OutputFormat::Text {
                    note!(
                        "key {} is now valid. The previous key also stays valid until you remove \
                         it",
                        response.id
                    );
                }
            }
            AccountKeyCommand::List { common } => {
                let response = client(&common)?.call(routes::LIST_KEYS).await?;
                let rows = response.read()?.keys.into_iter().map(|key| {
                    let mark = if key.is_newest { "newest" } else { "" };
                    vec![key.id, mark.to_owned()]
                });
                let text = table(&["KEY", ""], &rows.collect::<Vec<_>>());
                print_result(common.output, &response.json()?, &text)?;
            }
            AccountKeyCommand::Remove { id, yes, common } => {
                let client = client(&common)?;
                if !yes {
                    confirm_if_needed(&client, &id).await?;
                }

                let response = client.ask(routes::REMOVE_KEY.at([&id])).await?;
                warn_of_unfinished_jobs(&response.unfinished_jobs);
                print_result(
                    common.output,
                    &json!(response),
                    &format!("key {id} has been removed"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

async fn set_own(name: &str, is_own: bool, common: &ClientOptions) -> anyhow::Result<()> {
    let request = routes::SET_ACCOUNT.at([name]).body(&AccountSettings { is_own })?;
    let response = client(common)?.call(request).await?;

    let text = if is_own {
        format!("account {name} may now use the workers that run only your jobs")
    } else {
        format!("account {name} may no longer use the workers that run only your jobs")
    };
    print_result(common.output, &response.json()?, &text)
}

async fn list(common: &ClientOptions) -> anyhow::Result<()> {
    let list = client(common)?.ask(routes::LIST_ACCOUNTS).await?;

    let headings =
        ["ACCOUNT", "POOLS", "JOBS", "NODES", "CORES", "QUOTA", "RESERVED", "STORED", ""];

    let row = |account: &AccountSummary| {
        let resources = list.resources.get(&account.name);
        let role = if account.is_operator { "administers the cluster" } else { "" };
        vec![
            one_line(&account.name),
            account.pools.to_string(),
            account.jobs.to_string(),
            or_dash(resources.map(|held| held.nodes)),
            or_dash(resources.map(|held| held.cores)),
            or_dash(resources.and_then(|held| held.core_quota)),
            or_dash(resources.and_then(|held| held.reserved_cores)),
            or_dash(resources.map(|held| format::size(held.bytes))),
            role.to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = list.accounts.iter().map(row).collect();
    print_result(common.output, &json!(list), &table(&headings, &rows))
}

/// Asks before the removal of a key that running tasks need.
async fn confirm_if_needed(client: &Client, id: &str) -> anyhow::Result<()> {
    let keys = client.ask(routes::LIST_KEYS).await?.keys;
    let Some(key) = keys.iter().find(|key| key.id == id && !key.needed_by.is_empty()) else {
        return Ok(());
    };

    let problem = format!(
        "running tasks of these jobs need key {id}, and would fail without it: {}",
        name_jobs(&key.needed_by)
    );
    ensure!(
        std::io::stdin().is_terminal(),
        "{problem}. Wait until they have ended, or remove the key now with `lote account key \
         remove {id} --yes`"
    );

    let is_confirmed = confirmation::ask(&format!("lote: {problem}. Remove it anyway?"))?;
    ensure!(is_confirmed, "the key was not removed");
    Ok(())
}

fn warn_of_unfinished_jobs(jobs: &[String]) {
    if !jobs.is_empty() {
        note!(
            "warning: these jobs are unfinished: {}; their tasks will fail if they use URLs that a \
             program has signed with the removed key",
            name_jobs(jobs)
        );
    }
}

fn name_jobs(jobs: &[String]) -> String {
    let (named, others) = jobs.split_at(jobs.len().min(NAMED_JOBS_MAX));
    let more =
        if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    format!("{}{more}", named.join(", "))
}

/// Creates an account, and the folder with its client settings.
async fn add(
    name: &str,
    folder: &Path,
    is_own: bool,
    common: &ClientOptions,
) -> anyhow::Result<()> {
    let client = client(common)?;
    ensure!(
        !folder.exists(),
        "{} already exists; choose another folder with --to",
        folder.display()
    );

    let is_https = client.batch_endpoint.starts_with("https:");
    let authority = common.data_dir.join(CA_FILE);
    let authority = is_https.then(|| fs_err::read(&authority)).transpose()?;

    // Create the folder before the account, because the cluster returns the key only once.
    std::fs::create_dir_all(folder.parent().unwrap_or(folder))
        .and_then(|()| std::fs::create_dir(folder))
        .with_context(|| format!("could not create {}", folder.display()))?;
    let folder = std::fs::canonicalize(folder)?;

    let created = async {
        write_gitignore(&folder)?;
        let created = client.call(routes::ADD_ACCOUNT.at([name]).query("isOwn", &is_own)).await?;
        let written = write_settings(&client, &folder, name, &created, authority.as_deref());
        if written.is_err() {
            client.call(routes::REMOVE_ACCOUNT.at([name])).await.context(
                "could not save the new account's key, and could not remove the account either",
            )?;
        }
        written
    };

    let file = match created.await {
        Ok(file) => file,
        Err(error) => {
            let _ = std::fs::remove_dir_all(&folder);
            return Err(error);
        }
    };

    let report = json!({ "name": name, "settings": file });
    let text = format!(
        "created account {name}; give the folder {} to the users of the account",
        folder.display()
    );
    print_result(common.output, &report, &text)
}

/// Writes the new account's `lote.env`, and returns its path.
fn write_settings(
    client: &Client,
    folder: &Path,
    name: &str,
    response: &Answer<NewAccount>,
    authority: Option<&[u8]>,
) -> anyhow::Result<PathBuf> {
    let NewAccount { key, .. } = response.read().context("could not read the new account's key")?;
    let account = data_dir::EmbeddedAccount { name: name.to_owned(), key };

    let ca_file = authority.map(|_| folder.join(CA_FILE));
    if let Some((file, authority)) = ca_file.as_ref().zip(authority) {
        fs_err::write(file, authority)?;
    }

    let endpoints = ClientEndpoints {
        batch: client.batch_endpoint.clone(),
        blob: blob_endpoint_for(&client.blob_endpoint, &client.account, name),
        ca_file,
        authority: client.authority(),
        others: client.others(),
    };

    let variables = env_file::client_variables(folder, &account, &endpoints)?;
    let file = folder.join(ENV_FILE);
    write_private(&file, format_env(&variables).as_bytes())?;
    Ok(file)
}

/// Derives another account's Blob endpoint from ours, which has the account in its path or in its
/// host name.
fn blob_endpoint_for(endpoint: &str, own_account: &str, other_account: &str) -> String {
    match endpoint.strip_suffix(&format!("/{own_account}")) {
        Some(base) => format!("{base}/{other_account}"),
        None => {
            endpoint.replacen(&format!("://{own_account}."), &format!("://{other_account}."), 1)
        }
    }
}
