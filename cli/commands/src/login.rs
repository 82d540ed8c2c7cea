//! `lote login`, `lote logout` and `lote whoami`: the user's identity in the cluster.

use anyhow::{Context, bail, ensure};
use lote_api::access::accounts::LoginRequest;
use lote_api::access::people::EndedLogins;
use lote_api::routes;
use lote_client::Client;
use lote_client::common_options::{ClientOptions, client};
use lote_client::identity::selected_account;
use lote_client::identity::sign_in;
use lote_client::identity::sign_in::PassSource;
use lote_client::local_cluster::{data_dir, personal_queue};
use lote_shared::sign_in::{Pass, PassRequest, RESPONSE_BYTES_MAX};
use lote_shared::user_database::UserDatabase;
use lote_shared::voucher::SOCKETS_FOLDER;
use lote_terminal::output::one_line;
use lote_terminal::{errln, note, output};
use lote_types::parse::duration::Seconds;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::io::{IsTerminal, Read};
use std::path::Path;
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub struct LoginArguments {
    /// Print a login token, which signs you in on another machine. Run this on a trusted machine of
    /// the cluster (`lote host trust`)
    #[arg(long)]
    token: bool,
    /// Print a login token for this user instead; only operators can do this
    #[arg(long, value_name = "USER", requires = "token")]
    person: Option<String>,
    /// How long the login token is valid, e.g. 12h or 30d
    #[arg(long, value_name = "TIME", default_value = "90d")]
    expires: Seconds,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct LogoutArguments {
    /// Revoke all your login tokens for other machines, e.g. after losing a laptop. Run this on a
    /// machine where `lote login --token` works
    #[arg(long)]
    everywhere: bool,
    #[command(flatten)]
    common: ClientOptions,
}

#[derive(Debug, clap::Args)]
pub struct WhoamiArguments {
    #[command(flatten)]
    common: ClientOptions,
}

pub fn login(arguments: LoginArguments) -> anyhow::Result<ExitCode> {
    let LoginArguments { token, person, expires, common } = arguments;
    if !token {
        return login_from_stdin(&common);
    }

    // A lab's worker on this machine issues logins even if the user also has a personal queue.
    let is_personal_queue = personal_queue::is_personal(&common.data_dir)
        && !data_dir::is_member(&common.data_dir)
        && sign_in::worker_sockets(Path::new(SOCKETS_FOLDER)).into_iter().next().is_none();
    let pass = match person {
        Some(person) => lote_client::async_runtime::block_on(issue_login_as_operator(
            &common, &person, expires.0,
        ))??,
        None if is_personal_queue => bail!(
            "a personal queue needs no login; to use it from a laptop, connect through SSH, as \
             `lote docs workstation` describes under \"From a laptop\""
        ),
        None => request_from_local_workers(&PassRequest::Login {
            account: sign_in::chosen_account(),
            seconds: expires.0,
        })?,
    };

    let text = sign_in::to_text(&pass)?;
    let report =
        json!({ "person": pass.person, "login": text, "expires": pass.expires.to_string() });
    output::print_result(common.output, &report, &text)?;
    note!(
        "run `lote login` on the other machine and paste this line. Anyone who has the line can \
         use the cluster as {} until {}",
        pass.person,
        pass.expires
    );
    Ok(ExitCode::SUCCESS)
}

/// Reads a login from standard input and saves it.
fn login_from_stdin(common: &ClientOptions) -> anyhow::Result<ExitCode> {
    let text = if std::io::stdin().is_terminal() {
        errln!(
            "Paste the line that `lote login --token` printed on a machine of the cluster, and \
             press Enter:"
        );
        without_echo(|| {
            let mut line = String::new();
            std::io::stdin().read_line(&mut line).map(|_| line)
        })?
    } else {
        let mut text = String::new();
        std::io::stdin().take(2 * RESPONSE_BYTES_MAX as u64).read_to_string(&mut text)?;
        text
    };

    let pass = sign_in::from_text(&text)?;
    ensure!(
        lote_shared::clock::wall() < pass.expires,
        "this login expired at {}; get a new one with `lote login --token`",
        pass.expires
    );

    let (renewing_pass, interfaces) = sign_in::use_login(pass.clone())?;
    let client = Client::from_pass(renewing_pass, interfaces)?;
    // Check that the cluster accepts the login before saving it.
    lote_client::async_runtime::block_on(async move { client.call(routes::WHOAMI).await })??;
    let file = sign_in::save_login(&pass)?;

    let report =
        json!({ "person": pass.person, "expires": pass.expires.to_string(), "file": file });
    let text = format!(
        "you are signed in as {} until {}; `lote logout` signs you out",
        pass.person, pass.expires
    );
    output::print_result(common.output, &report, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Turns off the terminal's echo, so that a secret does not stay on the screen.
fn without_echo<T>(read: impl FnOnce() -> std::io::Result<T>) -> anyhow::Result<T> {
    let terminal = std::io::stdin();
    let original = tcgetattr(&terminal)?;

    let mut silent = original.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Now, &silent)?;

    let read = read();
    tcsetattr(&terminal, OptionalActions::Now, &original)?;
    Ok(read?)
}

/// Sends the request to each worker of this machine until one grants it.
fn request_from_local_workers<T: DeserializeOwned>(request: &PassRequest) -> anyhow::Result<T> {
    let mut first_error = None;
    for socket in sign_in::worker_sockets(Path::new(SOCKETS_FOLDER)) {
        match sign_in::request_from_worker(&socket, request) {
            Ok(granted) => return Ok(granted),
            Err(error) => first_error = Some(first_error.unwrap_or(error)),
        }
    }

    match first_error {
        Some(error) => Err(error),
        None => {
            bail!(
                "cannot verify who you are, because no worker runs as root on this machine; run \
                 this command on a machine of the cluster, or ask an operator to run `lote login \
                 --token --person YOUR_NAME`"
            )
        }
    }
}

async fn issue_login_as_operator(
    common: &ClientOptions,
    person: &str,
    seconds: u64,
) -> anyhow::Result<Pass> {
    let user = UserDatabase::default().user(person).context("could not look up the user")?;
    let user = user.with_context(|| {
        format!(
            "there is no user `{person}` on this machine (see `getent passwd {person}`); run the \
             command on a machine that has this user"
        )
    })?;

    let request = LoginRequest {
        person: person.to_owned(),
        user: user.uid,
        account: selected_account::take_variable(),
        seconds,
    };
    let pass = client(common)?.ask(routes::CREATE_LOGIN.body(&request)?).await?;
    Ok(serde_json::from_value(pass)?)
}

pub fn logout(arguments: &LogoutArguments) -> anyhow::Result<ExitCode> {
    let is_deleted = sign_in::delete_login()?;
    let ended = if arguments.everywhere {
        Some(request_from_local_workers::<EndedLogins>(&PassRequest::Logout)?.ended)
    } else {
        None
    };

    let text = match (ended, is_deleted) {
        (Some(ended), _) => format!("revoked {ended} of your logins for other machines"),
        (None, true) => "you are signed out on this machine".to_owned(),
        (None, false) => "there is no saved login on this machine".to_owned(),
    };
    output::print_result(
        arguments.common.output,
        &json!({ "forgotten": is_deleted, "ended": ended }),
        &text,
    )?;
    Ok(ExitCode::SUCCESS)
}

pub fn whoami(arguments: &WhoamiArguments) -> anyhow::Result<ExitCode> {
    let common = &arguments.common;
    let client = client(common)?;
    let mut report = lote_client::async_runtime::block_on(client.call(routes::WHOAMI))??.json()?;
    let caller = routes::WHOAMI.decode(&report)?;

    let endpoint = client.batch_endpoint.clone();
    let (method, method_text) = match client
        .holder()
        .map(|renewing_pass| (renewing_pass.pass().expires, &renewing_pass.source))
    {
        None => ("key", format!("the key in {}", common.data_dir.join("lote.env").display())),
        Some((expires, PassSource::Login)) => {
            report["expires"] = expires.to_string().into();
            ("login", format!("`lote login`, until {expires}"))
        }
        Some((_, PassSource::Machine(_))) => {
            ("machine", "your Unix login on this machine".to_owned())
        }
    };
    (report["by"], report["endpoint"]) = (method.into(), endpoint.clone().into());

    let account = one_line(&caller.account);
    let identity = match (caller.person, caller.is_operator) {
        (Some(person), _) => person,
        (None, true) => format!("an operator (account {account})"),
        (None, false) => format!("account {account}"),
    };
    let text = format!("signed in to {endpoint} as {identity}, using {method_text}");
    output::print_result(common.output, &report, &text)?;
    Ok(ExitCode::SUCCESS)
}
