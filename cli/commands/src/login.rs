//! `lote login`, `lote logout` and `lote whoami`: the user's identity in the cluster.

use anyhow::{Context, bail, ensure};
use lote_api::accounts::CallerIdentity;
use lote_api::people::EndedLogins;
use lote_client::Client;
use lote_client::options::{ClientOptions, client, reworded};
use lote_client::pass::{self, Source};
use lote_shared::pass::{ANSWER_MAX, Pass, Wish};
use lote_shared::voucher::SOCKETS;
use lote_terminal::output;
use lote_terminal::output::one_line;
use lote_types::typed::duration::Seconds;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::io::{IsTerminal, Read};
use std::path::Path;
use std::process::{Command, ExitCode};

#[derive(Debug, clap::Args)]
pub struct Login {
    /// Print a login for use on another machine. Run this on a trusted machine of the cluster
    /// (`lote host trust`)
    #[arg(long)]
    token: bool,
    /// Print the login for this user instead; for operators
    #[arg(long, value_name = "USER", requires = "token")]
    person: Option<String>,
    /// How long the printed login is valid, e.g. 12h, 30d
    #[arg(long, value_name = "TIME", default_value = "90d")]
    expires: Seconds,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct Logout {
    /// End all logins that you printed for other machines, e.g. after a laptop was lost. It works
    /// where `lote login --token` does
    #[arg(long)]
    everywhere: bool,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct Whoami {
    #[command(flatten)]
    common: ClientOptions,
}

pub fn login(login: Login) -> anyhow::Result<ExitCode> {
    let Login { token, person, expires, common } = login;
    if !token {
        return take(&common);
    }

    let pass = match person {
        Some(person) => lote_client::runtime::block_on(of_operator(&common, &person, expires.0))??,
        None => at_machine(&Wish::Login { account: pass::account(), seconds: expires.0 })?,
    };

    let text = pass::to_text(&pass)?;
    let told = json!({ "person": pass.person, "login": text, "expires": pass.expires.to_string() });
    output::say(common.output, &told, &text)?;
    eprintln!(
        "lote: run `lote login` on the other machine and paste this line. Anyone who has it can \
         use the cluster as {} until {}",
        pass.person, pass.expires
    );
    Ok(ExitCode::SUCCESS)
}

/// Reads a login from standard input and saves it.
fn take(common: &ClientOptions) -> anyhow::Result<ExitCode> {
    let text = if std::io::stdin().is_terminal() {
        eprintln!(
            "Paste the line that `lote login --token` printed on a machine of the cluster, and \
             press Enter:"
        );
        without_echo(|| {
            let mut line = String::new();
            std::io::stdin().read_line(&mut line).map(|_| line)
        })?
    } else {
        let mut text = String::new();
        std::io::stdin().take(2 * ANSWER_MAX as u64).read_to_string(&mut text)?;
        text
    };

    let pass = pass::from_text(&text)?;
    ensure!(lote_shared::clock::wall() < pass.expires, "this login ended at {}", pass.expires);

    let (holder, interfaces) = pass::take(pass.clone())?;
    let client = Client::from_pass(holder, interfaces)?;
    // Check that the cluster accepts the login before saving it.
    lote_client::runtime::block_on(async move { client.get("/lote/whoami").await })??;
    let file = pass::set_login(&pass)?;

    let told = json!({ "person": pass.person, "expires": pass.expires.to_string(), "file": file });
    let text = format!("you are {} until {}; `lote logout` forgets it", pass.person, pass.expires);
    output::say(common.output, &told, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Turns off the terminal's echo, so that a secret does not stay on the screen.
fn without_echo<T>(read: impl FnOnce() -> std::io::Result<T>) -> anyhow::Result<T> {
    let terminal = std::io::stdin();
    let before = tcgetattr(&terminal)?;

    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Now, &silent)?;

    let read = read();
    tcsetattr(&terminal, OptionalActions::Now, &before)?;
    Ok(read?)
}

/// Sends the request to each worker of this machine until one grants it.
fn at_machine<T: DeserializeOwned>(wish: &Wish) -> anyhow::Result<T> {
    let mut refused = None;
    for socket in pass::sockets(Path::new(SOCKETS)) {
        match pass::ask(&socket, wish) {
            Ok(granted) => return Ok(granted),
            Err(error) => refused = Some(refused.unwrap_or(error)),
        }
    }

    match refused {
        Some(error) => Err(error),
        None => bail!(
            "no worker that runs as root is on this machine to vouch for you; do this on a \
             machine of the cluster, or ask an operator for `lote login --token --person YOU`"
        ),
    }
}

async fn of_operator(common: &ClientOptions, person: &str, seconds: u64) -> anyhow::Result<Pass> {
    let found =
        Command::new("getent").args(["passwd", "--", person]).output().context("running getent")?;
    let line = String::from_utf8_lossy(&found.stdout).into_owned();
    let user = line.split(':').nth(2).and_then(|id| id.parse::<u32>().ok()).with_context(|| {
        format!(
            "this machine knows no user `{person}` (`getent passwd {person}`); run it where that \
             user is known"
        )
    })?;

    let wanted =
        json!({ "person": person, "user": user, "account": pass::account(), "seconds": seconds });
    Ok(serde_json::from_slice(&client(common)?.post("/lote/logins", &wanted).await?)?)
}

pub fn logout(logout: &Logout) -> anyhow::Result<ExitCode> {
    let is_forgotten = pass::forget_login()?;
    let ended = if logout.everywhere {
        Some(at_machine::<EndedLogins>(&Wish::Logout)?.ended)
    } else {
        None
    };

    let text = match (ended, is_forgotten) {
        (Some(ended), _) => format!("{ended} logins of yours for other machines have ended"),
        (None, true) => "the login is forgotten here".to_owned(),
        (None, false) => "there was no login here".to_owned(),
    };
    output::say(
        logout.common.output,
        &json!({ "forgotten": is_forgotten, "ended": ended }),
        &text,
    )?;
    Ok(ExitCode::SUCCESS)
}

pub fn whoami(whoami: &Whoami) -> anyhow::Result<ExitCode> {
    let common = &whoami.common;
    let client = client(common)?;
    let mut told = lote_client::runtime::block_on(client.get("/lote/whoami"))??;
    let caller = CallerIdentity::deserialize(&told)?;

    let at = client.batch_endpoint.clone();
    let (by, how) = match client.holder().map(|holder| (holder.pass().expires, &holder.source)) {
        None => ("key", format!("the key in {}", common.data_dir.join("lote.env").display())),
        Some((expires, Source::Login)) => {
            told["expires"] = expires.to_string().into();
            ("login", format!("`lote login`, until {expires}"))
        }
        Some((_, Source::Machine(_))) => (
            "machine",
            reworded("your Unix login on this machine", "the word of this machine").to_owned(),
        ),
    };
    (told["by"], told["endpoint"]) = (by.into(), at.clone().into());

    let account = one_line(&caller.account);
    let who = match (caller.person, caller.is_operator) {
        (Some(person), _) => person,
        (None, true) => format!("an operator (account {account})"),
        (None, false) => format!("account {account}"),
    };
    let start = reworded("signed in as ", "");
    output::say(common.output, &told, &format!("{start}{who}, by {how}, at {at}"))?;
    Ok(ExitCode::SUCCESS)
}
