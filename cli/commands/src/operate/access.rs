//! `lote account token`: access tokens, which programs use instead of the account's key.

use lote_client::options::{ClientOptions, client};
use lote_client::part;
use lote_terminal::duration::Seconds;
use lote_terminal::output::{self, cell};
use serde_json::{Value, json};
use std::process::ExitCode;

const DAY_S: u64 = 24 * 60 * 60;

#[derive(Debug, clap::Subcommand)]
pub enum Token {
    /// Create a token and print it; it cannot be shown again. Use it as a bearer token, or as IDENTITY_HEADER or
    /// AZURE_CLIENT_SECRET with `DefaultAzureCredential`.
    Issue {
        /// Name of the token: letters, digits, `-`, `_` and `.`
        name: String,
        /// Allow reading only
        #[arg(long, conflicts_with = "job")]
        read_only: bool,
        /// Allow access to this job, its tasks and their files only
        #[arg(long, value_name = "JOB")]
        job: Option<String>,
        /// How long the token is valid, e.g. 12h, 30d. It ends earlier if the key that signed it is removed
        #[arg(long, default_value = "30d")]
        expires: Seconds,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// List the valid tokens, without their secrets.
    List {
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

pub async fn main(command: Token) -> anyhow::Result<ExitCode> {
    match command {
        Token::Issue { name, read_only, job, expires, common } => {
            let rights = match (&job, read_only) {
                (Some(_), _) => "job",
                (None, true) => "read",
                (None, false) => "all",
            };
            let mut wanted = json!({ "name": name, "rights": rights });
            // Older coordinators accept only whole days.
            let (unit, number) =
                if expires.0 % DAY_S == 0 { ("days", expires.0 / DAY_S) } else { ("seconds", expires.0) };
            wanted[unit] = number.into();
            if let Some(job) = job {
                wanted["job"] = job.into();
            }
            let made: Value = serde_json::from_slice(&client(&common)?.post("/lote/access", &wanted).await?)?;
            output::say(common.output, &made, made["token"].as_str().unwrap_or_default())?;
        }
        Token::List { common } => {
            let found = client(&common)?.get("/lote/access").await?;
            let tokens = found["tokens"].as_array().cloned().unwrap_or_default();
            let row = |token: &Value| {
                let rights = match (token["job"].as_str(), token["person"].as_str()) {
                    (Some(job), _) => format!("job {job}"),
                    (None, Some(person)) => format!("user {person}"),
                    (None, None) => cell(&token["rights"]),
                };
                vec![cell(&token["name"]), rights, cell(&token["expires"])]
            };
            output::list(common.output, "tokens", &tokens, &["TOKEN", "FOR", "EXPIRES"], row)?;
        }
        Token::Revoke { name, common } => {
            client(&common)?.delete(&format!("/lote/access/{}", part(&name))).await?;
            output::say(common.output, &json!({ "revoked": name }), &format!("token {name} is revoked"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
