//! `lote coordinator`: runs one coordinator, which creates a new cluster or joins an existing one.

use crate::embedded::locked_data_dir::LockedDataDir;
use crate::embedded::workers_after_init::EmbeddedWorkers;
use crate::embedded::write_env_file::write_when_ready;
use crate::membership::guessed_address::GuessedAddress;
use crate::membership::saved_membership;
use crate::membership::saved_membership::{SavedCoordinator, SavedJoin};
use crate::membership::{discover, discovery_switch};
use crate::servers::member_settings::{CoordinatorArguments, CoordinatorSettings};
use crate::servers::stop_signals::StopSignals;
use anyhow::{Context, bail, ensure};
use futures::FutureExt as _;
use lote_api::access::credentials::join_token::JoinToken;
use lote_client::identity::env_file;
use lote_client::identity::env_file::ClientEndpoints;
use lote_client::identity::secret_arguments;
use lote_client::local_cluster::data_dir::{CA_FILE, EmbeddedAccount};
use lote_coordinator::membership::join::client::JoiningMember;
use lote_coordinator::membership::join::message::check_name;
use lote_coordinator::membership::join::{
    HttpsConfig, JoinConfig, PublicEndpoints, batch_and_blob_urls,
};
use lote_coordinator::service::{Coordinator, CoordinatorConfig};
use lote_core::state::AdmissionRequest;
use lote_shared::network::{PeerIdentity, multiaddr};
use lote_terminal::{note, outln};
use lote_types::model::{MemberName, MemberRole};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a coordinator prints its progress while it catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

pub fn main(mut arguments: CoordinatorArguments) -> anyhow::Result<ExitCode> {
    arguments.join = secret_arguments::take_token(arguments.join)?;
    crate::servers::misspelt_settings::warn();
    let settings = arguments.resolve()?;
    let token = settings.join.clone();

    match crate::block_on(run(settings))?? {
        RunEnd::Stopped => Ok(ExitCode::SUCCESS),
        RunEnd::AddressChanged => match secret_arguments::restart(token.as_deref())? {},
    }
}

/// Why a coordinator has shut down without a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunEnd {
    Stopped,
    /// The certificate, `lote.env` and the member list all get the address at the start, so the
    /// process starts again. Workers in this process then adopt their tasks from the keeper.
    AddressChanged,
}

/// Chooses the address to advertise, if the settings imply none.
pub(crate) fn choose_address(
    settings: &mut CoordinatorSettings,
    data_dir: &LockedDataDir,
) -> Option<GuessedAddress> {
    if settings.advertise.is_some() || !settings.p2p_bind.ip().is_unspecified() {
        return None;
    }

    let guess = GuessedAddress::choose(data_dir);
    settings.advertise = Some(guess.address.to_string());
    Some(guess)
}

async fn run(settings: CoordinatorSettings) -> anyhow::Result<RunEnd> {
    let setup = CoordinatorSetup::prepare(settings).await?;
    let CoordinatorSetup { settings, data_dir, saved, account, .. } = &setup;
    let embedded_workers = EmbeddedWorkers::find(data_dir.path())?;

    let config = setup.coordinator_config(embedded_workers.admissions())?;
    let coordinator = Coordinator::start_with_console(lote_console::routes, config).await?;
    embedded_workers.save_memberships(&coordinator, saved)?;
    if let Some(command) = &settings.status_command {
        coordinator.report_status_to(command.clone(), data_dir.path().join("reported-status"));
    }
    let endpoints = setup.client_endpoints(&coordinator);

    // Listen for signals before announcing the start, because a script may send a signal at once.
    let mut signals = StopSignals::listen()?;
    let mut workers = Vec::new();
    let serving = async {
        tokio::select! {
            announced = write_when_ready(data_dir, account, &endpoints, false) => announced?,
            never = print_progress(&coordinator) => match never {},
        };
        setup.print_banner(&coordinator, &endpoints);

        workers = embedded_workers.start(&coordinator, settings)?;
        keep_env_file_current(&coordinator, data_dir, account.clone(), endpoints.clone()).await
    };

    let end = tokio::select! {
        result = serving => result.map(|never| match never {}),
        _ = signals.next() => Ok(RunEnd::Stopped),
        address = setup.new_address() => {
            note!("this machine's address has changed to {address}; restarting");
            Ok(RunEnd::AddressChanged)
        }
        reason = coordinator.stopped() => {
            Err(anyhow::anyhow!("the coordinator stopped unexpectedly: {reason}"))
        }
    };

    outln!("stopping ...");
    if matches!(end, Ok(RunEnd::Stopped)) {
        // Only wait for the workers: they have received the same signal and stop by themselves.
        futures::future::join_all(workers).await;
    }

    if let Err(error) = data_dir.remove_env() {
        // If a failed disk has stopped the coordinator, that is the error to report.
        return end.and(Err(error));
    }
    tokio::time::timeout(STOP_TIMEOUT, coordinator.shutdown()).await.with_context(|| {
        format!("the coordinator did not stop within {} s", STOP_TIMEOUT.as_secs())
    })?;
    outln!("stopped");

    // A signal that arrived during the shutdown cancels a restart.
    let is_signalled = signals.next().now_or_never().is_some();
    end.map(|end| if is_signalled { RunEnd::Stopped } else { end })
}

/// What a coordinator starts from: its settings, its locked data folder, and what that folder says
/// about the cluster.
struct CoordinatorSetup {
    settings: CoordinatorSettings,
    data_dir: LockedDataDir,
    saved: SavedCoordinator,
    account: EmbeddedAccount,
    joinable: JoinConfig,
    /// `None` if the settings name the address.
    guess: Option<GuessedAddress>,
}

impl CoordinatorSetup {
    /// Locks and reads the data folder. A folder that belongs to no cluster joins one first.
    async fn prepare(mut settings: CoordinatorSettings) -> anyhow::Result<CoordinatorSetup> {
        let token = settings.join.as_deref().map(JoinToken::parse).transpose()?;
        let data_dir = LockedDataDir::open(&settings.data_dir)?;
        check_not_superseded(&data_dir)?;
        data_dir.remove_env()?;
        let guess = choose_address(&mut settings, &data_dir);

        let saved = read_membership_or_join(&settings, &data_dir, token.as_ref()).await?;
        let account = data_dir.account()?;
        let joinable = build_joinable(&settings, &data_dir, &saved)?;
        Ok(CoordinatorSetup { settings, data_dir, saved, account, joinable, guess })
    }

    /// Waits until another address should replace the guessed one.
    async fn new_address(&self) -> Ipv4Addr {
        match &self.guess {
            Some(guess) => guess.superseded().await,
            None => std::future::pending().await,
        }
    }

    fn coordinator_config(
        &self,
        admit: Vec<AdmissionRequest>,
    ) -> anyhow::Result<CoordinatorConfig> {
        let CoordinatorSetup { settings, data_dir, saved, account, joinable, guess } = self;

        let discover = discovery_switch::for_coordinator(data_dir, settings.discovery);
        let mut names = settings.web.certificate_names.clone();
        names.extend(guess.iter().flat_map(GuessedAddress::earlier));

        Ok(CoordinatorConfig {
            data_dir: data_dir.path().join("coordinator"),
            account_name: account.name.clone(),
            account_key: account.key_bytes()?,
            batch_bind: settings.batch_bind,
            blob_bind: settings.blob_bind,
            p2p_bind: settings.p2p_bind,
            discover,
            admit,
            front: PublicEndpoints {
                https: Some(HttpsConfig {
                    tls: joinable.tls.clone(),
                    authority: saved.authority.certificate.clone(),
                }),
                requires_https: settings.https,
                domain: settings.domain.clone(),
                names,
                origins: settings.web.origins.clone(),
            },
            joinable: Some(joinable.clone()),
            joined: saved.joined.as_ref().map(SavedJoin::join_info),
            is_personal_queue: false,
            lease_ms: saved.lease_ms,
            storage: settings.storage,
            faults: Default::default(),
        })
    }

    /// The addresses that clients find in `lote.env`.
    fn client_endpoints(&self, coordinator: &Coordinator) -> ClientEndpoints {
        let CoordinatorSetup { settings, data_dir, account, joinable, .. } = self;
        let (batch, blob) = batch_and_blob_urls(
            Some(joinable),
            settings.https,
            coordinator.batch_address(),
            coordinator.blob_address(),
        );

        let blob = match &settings.domain {
            Some(domain) => {
                let scheme = if settings.https { "https" } else { "http" };
                let port = coordinator.blob_address().port();
                format!("{scheme}://{}.blob.{domain}:{port}", account.name)
            }
            None => format!("{blob}/{}", account.name),
        };

        ClientEndpoints {
            batch,
            blob,
            ca_file: settings.https.then(|| data_dir.path().join(CA_FILE)),
            authority: joinable.authority.fingerprint().ok(),
            others: coordinator.others(),
        }
    }

    fn print_banner(&self, coordinator: &Coordinator, endpoints: &ClientEndpoints) {
        let CoordinatorSetup { data_dir, saved, joinable, .. } = self;

        outln!("coordinator {} of cluster {} is up", saved.name, saved.cluster_id);
        outln!("  batch     {}", endpoints.batch);
        outln!("  blob      {}", endpoints.blob);
        if let Some(address) = coordinator.join_address() {
            outln!("  join      {}", joinable.join_address(address));
        }
        outln!("  settings  {}", data_dir.env_path().display());
        outln!(
            "To add a worker, create a join token with:  lote token create --data-dir {}",
            data_dir.path().display()
        );
    }
}

fn check_not_superseded(data_dir: &LockedDataDir) -> anyhow::Result<()> {
    let mark = data_dir.path().join(lote_client::local_cluster::data_dir::SUPERSEDED_FILE);
    ensure!(
        !mark.try_exists()?,
        "this coordinator has been replaced or removed from its cluster, and starting it would run \
         its old jobs again; to start it anyway, delete {}",
        mark.display()
    );
    Ok(())
}

/// Returns the membership that the data folder has saved. If it has none, joins with `token`.
async fn read_membership_or_join(
    settings: &CoordinatorSettings,
    data_dir: &LockedDataDir,
    token: Option<&JoinToken>,
) -> anyhow::Result<SavedCoordinator> {
    if let Some(saved) = saved_membership::read_membership::<SavedCoordinator>(data_dir.path())? {
        if let Some(token) = token {
            check_joined_with(token, &saved, data_dir)?;
        }

        // Only warn about `--replace`, because the option may have been left in a unit file.
        if let Some(replaced) = &settings.replace {
            note!(
                "--replace is ignored, because this coordinator has already joined; if {replaced} \
                 is still a member, remove it with `lote host remove {replaced}`"
            );
        }
        return Ok(saved);
    }

    let Some(token) = token else {
        bail!(
            "{} does not belong to a cluster; create one with `lote init --data-dir {0}`, or join \
             one with --join TOKEN",
            data_dir.path().display()
        );
    };

    // Check the ports first: a coordinator that joins and then cannot listen counts towards the
    // quorum but cannot vote.
    settings.check_ports()?;
    join(settings, data_dir, token).await
}

/// Fails unless `token` is the one with which the saved coordinator joined.
fn check_joined_with(
    token: &JoinToken,
    saved: &SavedCoordinator,
    data_dir: &LockedDataDir,
) -> anyhow::Result<()> {
    let authority = saved.authority.fingerprint()?;
    saved_membership::check_token(data_dir.path(), &saved.cluster_id, &authority, token)?;
    ensure!(
        saved.has_joined_by(token),
        "{} already belongs to a coordinator; start it without --join, or join with an empty \
         --data-dir",
        data_dir.path().display()
    );
    Ok(())
}

/// Prints the coordinator's progress through the replicated log while it catches up.
async fn print_progress(coordinator: &Coordinator) -> Infallible {
    let mut previous = coordinator.progress();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let current = coordinator.progress();
        if current != previous {
            let (applied, received) = current;
            note!(
                "catching up with the other coordinators: {applied} of {received} log entries so \
                 far"
            );
            previous = current;
        }
    }
}

/// Rewrites `lote.env` when the account's key changes, or when coordinators join, leave or change
/// their address.
async fn keep_env_file_current(
    coordinator: &Coordinator,
    data_dir: &LockedDataDir,
    mut account: EmbeddedAccount,
    mut endpoints: ClientEndpoints,
) -> anyhow::Result<Infallible> {
    loop {
        let known_key = account.key_bytes()?;
        tokio::select! {
            key = coordinator.other_key(&account.name, &known_key) => {
                account.set_key(&key);
                data_dir.save_account(&account)?;
            }
            others = coordinator.changed_others(&endpoints.others) => endpoints.others = others,
        }

        // Do not probe the interfaces first: a new key must be written even while the cluster has
        // no majority.
        data_dir.write_env(&env_file::client_variables(data_dir.path(), &account, &endpoints)?)?;
    }
}

fn build_joinable(
    settings: &CoordinatorSettings,
    data_dir: &LockedDataDir,
    saved: &SavedCoordinator,
) -> anyhow::Result<JoinConfig> {
    let bound = [settings.batch_bind, settings.blob_bind, settings.p2p_bind, settings.join_bind];
    let advertise = settings.advertise.as_deref();
    let domain = settings.domain.as_deref();
    let names = saved_membership::certificate_names(
        advertise,
        domain,
        &bound,
        &settings.web.certificate_names,
    );

    Ok(JoinConfig {
        settings: saved.settings(),
        name: saved.name.clone(),
        authority: Arc::new(saved.authority.clone()),
        tls: saved.tls(data_dir, &names)?,
        bind: settings.join_bind,
        advertise: settings.advertise.clone(),
        peers: settings.peers.clone(),
        is_embedded: false,
    })
}

/// The argument of `--replace` without its role, which the cluster does not expect.
fn coordinator_name(argument: &str) -> anyhow::Result<String> {
    let replaced = MemberName::parse(argument);
    ensure!(
        replaced.allows(MemberRole::Coordinator),
        "--replace {argument}: only a coordinator can be replaced"
    );
    Ok(replaced.name.to_owned())
}

/// Joins the cluster, and saves the membership in the data folder.
pub(crate) async fn join(
    settings: &CoordinatorSettings,
    data_dir: &LockedDataDir,
    token: &JoinToken,
) -> anyhow::Result<SavedCoordinator> {
    ensure!(
        token.role == MemberRole::Coordinator,
        "the token is for a {}; create a coordinator's token with `lote token create --role \
         coordinator`",
        token.role
    );

    let name = settings.name.clone().unwrap_or_else(saved_membership::machine_name);
    check_name(&name).map_err(anyhow::Error::msg)?;
    let port = settings.p2p_bind.port();
    ensure!(
        port != 0,
        "a coordinator that joins needs a fixed port; set one with --p2p-bind ADDRESS:PORT"
    );
    let host = settings.advertise.clone().unwrap_or_else(|| settings.p2p_bind.ip().to_string());

    let coordinator_dir = data_dir.path().join("coordinator");
    fs_err::create_dir_all(&coordinator_dir)?;
    let identity = PeerIdentity::load_or_create(&coordinator_dir.join("identity"))?;

    let joining_member = JoiningMember {
        name: name.clone(),
        addresses: vec![multiaddr(&host, port).to_string()],
        machine: lote_shared::machine_id::hash(),
        replaces: settings.replace.as_deref().map(coordinator_name).transpose()?,
    };
    let response =
        discover::join(token, &identity, &joining_member, settings.discovery.is_requested())
            .await?;
    let (Some(member), Some(authority), Some(account)) =
        (response.member, response.authority, response.account)
    else {
        bail!(
            "the cluster's reply lacks information that a coordinator needs; check that both run \
             the same version of Lote"
        );
    };

    data_dir.save_account(&EmbeddedAccount { name: account.name, key: account.key })?;
    let saved = SavedCoordinator {
        name,
        cluster_id: response.cluster_id,
        lease_ms: response.lease_ms,
        authority,
        joined: Some(SavedJoin {
            member,
            coordinators: response.members,
            token: token.id.to_string(),
        }),
    };
    saved.write(data_dir)?;
    Ok(saved)
}
