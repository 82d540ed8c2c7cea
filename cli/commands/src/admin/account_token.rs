//! `lote account token`: access tokens, which programs use instead of the account's key.

use lote_api::access::accounts::{AccessTokenRequest, AccessTokenSummary, AccessTokens};
use lote_api::routes;
use lote_api::states::RightsKind;
use lote_client::common_options::{ClientOptions, client};
use lote_client::jobs::reference;
use lote_terminal::output::{self, one_line};
use lote_types::parse::duration::Seconds;
use serde_json::json;
use std::process::ExitCode;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

#[derive(Debug, clap::Subcommand)]
pub enum AccountTokenCommand {
    /// Create an access token and print it. The token cannot be shown again. Use it as a bearer
    /// token, or as IDENTITY_HEADER or AZURE_CLIENT_SECRET with `DefaultAzureCredential`.
    Issue {
        /// Name of the token: letters, digits, `-`, `_` and `.`
        name: String,
        /// Allow reading only
        #[arg(long, conflicts_with = "job")]
        read_only: bool,
        /// Restrict access to this job, its tasks and their files
        #[arg(long, value_name = "JOB")]
        job: Option<String>,
        /// How long the token is valid, e.g. 12h or 30d. The token also becomes invalid if the
        /// account key that signed it is removed
        #[arg(long, default_value = "30d")]
        expires: Seconds,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the tokens, without their secrets.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Accept a token again that `lote restore` has suspended.
    Enable {
        /// Name of the token
        name: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Revoke a token.
    Revoke {
        /// Name of the token
        name: String,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub async fn main(command: AccountTokenCommand) -> anyhow::Result<ExitCode> {
    match command {
        AccountTokenCommand::Issue { name, read_only, mut job, expires, common } => {
            let client = client(&common)?;
            if let Some(job) = &mut job {
                *job =
                    reference::resolve_exact(&client, job).await.or_else(reference::keep_as_id)?;
            }

            let rights = match (&job, read_only) {
                (Some(_), _) => RightsKind::Job,
                (None, true) => RightsKind::Read,
                (None, false) => RightsKind::All,
            };
            // The refusal of a lifetime uses the unit of the request.
            let days = (expires.0 % SECONDS_PER_DAY == 0).then_some(expires.0 / SECONDS_PER_DAY);
            let seconds = days.is_none().then_some(expires.0);
            let request = AccessTokenRequest { name, rights: rights.into(), job, days, seconds };

            let issued = client.ask(routes::ISSUE_ACCESS_TOKEN.body(&request)?).await?;
            output::print_result(common.output, &json!(issued), &issued.token)?;
        }
        AccountTokenCommand::List { common } => {
            let listing: AccessTokens = client(&common)?.ask(routes::LIST_ACCESS_TOKENS).await?;
            let row = |token: &AccessTokenSummary| {
                let rights = match (&token.job, &token.person) {
                    (Some(job), _) => format!("job {job}"),
                    (None, Some(person)) => format!("user {person}"),
                    (None, None) => token.rights.to_string(),
                };
                let state = if listing.suspended.contains(&token.name) { "suspended" } else { "" };
                [token.name.as_str(), &rights, &token.expires, state].map(one_line).into()
            };

            let rows: Vec<Vec<String>> = listing.tokens.iter().map(row).collect();
            let text = if rows.is_empty() {
                "no tokens".to_owned()
            } else {
                output::table(&["TOKEN", "FOR", "EXPIRES", ""], &rows)
            };
            output::print_result(common.output, &json!(listing), &text)?;
        }
        AccountTokenCommand::Enable { name, common } => {
            client(&common)?.call(routes::ENABLE_ACCESS_TOKEN.at([&name])).await?;
            let text = format!("token {name} is valid again");
            output::print_result(common.output, &json!({ "enabled": name }), &text)?;
        }
        AccountTokenCommand::Revoke { name, common } => {
            client(&common)?.call(routes::REVOKE_ACCESS_TOKEN.at([&name])).await?;
            let text = format!("token {name} has been revoked");
            output::print_result(common.output, &json!({ "revoked": name }), &text)?;
        }
    }

    Ok(ExitCode::SUCCESS)
}
