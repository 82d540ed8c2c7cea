//! `lote coordinator`: runs one coordinator, which creates a new cluster or joins an existing one.

use crate::announce::announce;
use crate::cluster::{self, Joined, SavedCoordinator};
use crate::discover;
use crate::folder::Folder;
use crate::kept_workers::KeptWorkers;
use crate::member_settings::{CoordinatorArguments, CoordinatorSettings};
use crate::stop::Signals;
use anyhow::{Context, bail, ensure};
use lote_client::data_dir::{Account, CA_FILE};
use lote_client::env_file::{self, Endpoints};
use lote_client::secret_arguments;

use lote_coordinator::join::client::Newcomer;
use lote_coordinator::join::message::check_name;
use lote_coordinator::join::token::Token;
use lote_coordinator::join::{Front, Https, Joinable, base_url};
use lote_coordinator::service::{Coordinator, CoordinatorConfig};
use lote_shared::network::{Identity, multiaddr};
use lote_types::model::MemberRole;
use std::convert::Infallible;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a coordinator prints its progress while it catches up.
const TELL_EVERY: Duration = Duration::from_secs(3);

pub fn main(mut arguments: CoordinatorArguments) -> anyhow::Result<ExitCode> {
    arguments.join = secret_arguments::take_token(arguments.join)?;
    let settings = arguments.resolve()?;
    crate::block_on(run(settings))?
}

/// Chooses the address to advertise, if the settings imply none.
pub(crate) fn choose_address(settings: &mut CoordinatorSettings) {
    if settings.advertise.is_none() && settings.p2p_bind.ip().is_unspecified() {
        settings.advertise = Some(cluster::outward_address().to_string());
    }
}

async fn run(mut settings: CoordinatorSettings) -> anyhow::Result<ExitCode> {
    choose_address(&mut settings);
    let token = settings.join.as_deref().map(Token::parse).transpose()?;
    let folder = Folder::open(&settings.data_dir)?;
    folder.remove_env()?;

    let facts = match (cluster::facts::<SavedCoordinator>(folder.path())?, token) {
        (Some(facts), token) => {
            if let Some(token) = token {
                let authority = facts.authority.fingerprint()?;
                cluster::check_token(folder.path(), &facts.cluster_id, &authority, &token)?;
                ensure!(
                    facts.has_joined_by(&token),
                    "{} is that of a coordinator already; start it without --join, or join with \
                     an empty --data-dir",
                    folder.path().display()
                );
            }

            // Only warn about `--replace`, because the option may have been left in a unit file.
            if let Some(old) = &settings.replace {
                eprintln!(
                    "lote: --replace counts only when a coordinator joins, and this one has \
                     joined before; if {old} is still a member, `lote host remove {old}` removes \
                     it"
                );
            }
            facts
        }
        (None, Some(token)) => {
            // Check the ports first: a coordinator that joins and then cannot listen counts towards
            // the quorum but cannot vote.
            settings.check_ports()?;
            join(&settings, &folder, &token).await?
        }
        (None, None) => bail!(
            "{} belongs to no cluster; make one with `lote init --data-dir {0}`, or join one with \
             --join TOKEN",
            folder.path().display()
        ),
    };

    let account = folder.account()?;
    let joinable = joinable(&settings, &folder, &facts)?;
    let kept = KeptWorkers::find(folder.path())?;
    let config = CoordinatorConfig {
        data_dir: folder.path().join("coordinator"),
        account_name: account.name.clone(),
        account_key: account.key_bytes()?,
        batch_bind: settings.batch_bind,
        blob_bind: settings.blob_bind,
        p2p_bind: settings.p2p_bind,
        discover: settings.discover,
        admit: kept.admissions(),
        front: Front {
            https: settings.https.then(|| Https {
                tls: joinable.tls.clone(),
                authority: facts.authority.certificate.clone(),
            }),
            domain: settings.domain.clone(),
            names: settings.certificate_names.clone(),
            origins: settings.origins.clone(),
        },
        joinable: Some(joinable.clone()),
        joined: facts.joined.as_ref().map(Joined::seat),
        lease_ms: facts.lease_ms,
        storage: settings.storage,
        faults: Default::default(),
    };

    let coordinator = Coordinator::start_with_console(lote_console::routes, config).await?;
    kept.introduce(&coordinator, &facts)?;
    if let Some(command) = &settings.status_command {
        coordinator.report_status_to(command.clone(), folder.path().join("reported-status"));
    }

    let endpoints = Endpoints {
        batch: base_url(Some(&joinable), settings.https, coordinator.batch_address()),
        blob: match &settings.domain {
            Some(domain) => {
                let scheme = if settings.https { "https" } else { "http" };
                format!(
                    "{scheme}://{}.blob.{domain}:{}",
                    account.name,
                    coordinator.blob_address().port()
                )
            }
            None => {
                let base = base_url(Some(&joinable), settings.https, coordinator.blob_address());
                format!("{base}/{}", account.name)
            }
        },
        ca_file: settings.https.then(|| folder.path().join(CA_FILE)),
        others: coordinator.others(),
    };

    // Listen for signals before announcing the start, because a script may send a signal at once.
    let mut signals = Signals::listen()?;
    let mut workers = Vec::new();
    let serves = async {
        tokio::select! {
            announced = announce(&folder, &account, &endpoints, false) => announced?,
            never = tell_progress(&coordinator) => match never {},
        };

        println!("coordinator {} of cluster {} is up", facts.name, facts.cluster_id);
        println!("  batch     {}", endpoints.batch);
        println!("  blob      {}", endpoints.blob);
        if let Some(address) = coordinator.join_address() {
            println!("  join      {}", joinable.join_address(address));
        }
        println!("  settings  {}", folder.env_path().display());
        println!("Let a worker in with:  lote token create --data-dir {}", folder.path().display());

        workers = kept.start(&coordinator, &settings)?;
        keep_announced(&coordinator, &folder, account.clone(), endpoints.clone()).await
    };

    let failure = tokio::select! {
        ended = serves => ended.err(),
        _ = signals.next() => None,
        reason = coordinator.stopped() => Some(anyhow::anyhow!("the coordinator stopped by itself: {reason}")),
    };

    println!("stopping ...");
    if failure.is_none() {
        // Only wait for the workers: they have received the same signal and stop by themselves.
        futures::future::join_all(workers).await;
    }

    folder.remove_env()?;
    tokio::time::timeout(STOP_TIMEOUT, coordinator.shutdown()).await.with_context(|| {
        format!("the coordinator did not stop within {} s", STOP_TIMEOUT.as_secs())
    })?;
    println!("stopped");
    failure.map_or(Ok(ExitCode::SUCCESS), Err)
}

/// Prints the coordinator's progress through the replicated log while it catches up.
async fn tell_progress(coordinator: &Coordinator) -> Infallible {
    let mut before = coordinator.progress();
    loop {
        tokio::time::sleep(TELL_EVERY).await;
        let now = coordinator.progress();
        if now != before {
            let (applied, received) = now;
            eprintln!(
                "lote: catching up with the other coordinators: {applied} of {received} log \
                 entries so far"
            );
            before = now;
        }
    }
}

/// Rewrites `lote.env` when the account's key changes, or when coordinators join, leave or change
/// their address.
async fn keep_announced(
    coordinator: &Coordinator,
    folder: &Folder,
    mut account: Account,
    mut endpoints: Endpoints,
) -> anyhow::Result<Infallible> {
    loop {
        let known = account.key_bytes()?;
        tokio::select! {
            key = coordinator.other_key(&account.name, &known) => {
                account.set_key(&key);
                folder.keep_account(&account)?;
            }
            others = coordinator.changed_others(&endpoints.others) => endpoints.others = others,
        }

        // Do not probe the interfaces first: a new key must be written even while the cluster has
        // no majority.
        folder.write_env(&env_file::settings(folder.path(), &account, &endpoints)?)?;
    }
}

fn joinable(
    settings: &CoordinatorSettings,
    folder: &Folder,
    facts: &SavedCoordinator,
) -> anyhow::Result<Joinable> {
    let bound = [settings.batch_bind, settings.blob_bind, settings.p2p_bind, settings.join_bind];
    let advertise = settings.advertise.as_deref();
    let domain = settings.domain.as_deref();
    let names = cluster::certificate_names(advertise, domain, &bound, &settings.certificate_names);

    Ok(Joinable {
        settings: facts.settings(),
        name: facts.name.clone(),
        authority: Arc::new(facts.authority.clone()),
        tls: facts.tls(folder, &names)?,
        bind: settings.join_bind,
        advertise: settings.advertise.clone(),
        peers: settings.peers.clone(),
        is_embedded: false,
    })
}

/// Joins the cluster, and saves the membership in the data folder.
pub(crate) async fn join(
    settings: &CoordinatorSettings,
    folder: &Folder,
    token: &Token,
) -> anyhow::Result<SavedCoordinator> {
    ensure!(
        token.role == MemberRole::Coordinator,
        "the token is for a {}; make one with `lote token create --role coordinator`",
        token.role
    );

    let name = settings.name.clone().unwrap_or_else(cluster::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;
    let port = settings.p2p_bind.port();
    ensure!(port != 0, "a coordinator that joins needs a fixed port: --p2p-bind ADDRESS:PORT");
    let host = settings.advertise.clone().unwrap_or_else(|| settings.p2p_bind.ip().to_string());

    let home = folder.path().join("coordinator");
    std::fs::create_dir_all(&home).with_context(|| format!("making {}", home.display()))?;
    let identity = Identity::load_or_create(&home.join("identity"))?;

    let newcomer = Newcomer {
        name: name.clone(),
        addresses: vec![multiaddr(&host, port).to_string()],
        machine: lote_shared::machine::hash(),
        replaces: settings.replace.clone(),
    };
    let answer = discover::join(token, &identity, &newcomer, settings.discover).await?;
    let (Some(member), Some(authority), Some(account)) =
        (answer.member, answer.authority, answer.account)
    else {
        bail!("the cluster's answer lacks what a coordinator needs; is it of another version?");
    };

    folder.keep_account(&Account { name: account.name, key: account.key })?;
    let facts = SavedCoordinator {
        name,
        cluster_id: answer.cluster_id,
        lease_ms: answer.lease_ms,
        authority,
        joined: Some(Joined { member, coordinators: answer.members, token: token.id.to_string() }),
    };
    facts.write(folder)?;
    Ok(facts)
}
