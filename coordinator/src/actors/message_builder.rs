//! Builds messages for hosts from committed assignments: batches of tasks to run, and node grants
//! (orders to run a node).
//!
//! Commands, files and environments are read from the store, the rest from the in-memory state.
//! Data that tasks share is sent once. A resource file that names a container of the account's own
//! storage gets a URL with a SAS here, so nodes never hold an account key.

use super::panic_guard::catch_panic;
use super::signed_urls::TaskIdentity;
use super::{
    line_pipefail, own_urls, packages, pool_mounts, store_urls, stored_launch, task_users,
};
use crate::api::batch::upload_headers;
use crate::api::native::job_control::submission::inherited_variables;
use crate::auth::blob::sas::{self, ContainerSas};
use crate::auth::rights::Right;
use crate::auth::task_token::{self, JobToken};
use crate::auth::{bearer, pool_identity};
use crate::chunks::blob_address;
use crate::chunks::storage::FileStorage;
use crate::engine::Engine;
use crate::membership::join::PublicEndpoints;
use crate::sled_store;
use crate::stored_jobs::StorageReader;
use crate::stored_jobs::fingerprint::{Fingerprinter, Fingerprinters};
use crate::stored_jobs::start_check::StartChecker;
use lote_api::cluster::remotes::REMOTE_VARIABLE;
use lote_core::scheduling::{AttemptLaunch, Catalogue, LaunchBatch, cores_of};
use lote_core::state::Cluster;
use lote_types::model::azure_names::AzureRoute;
use lote_types::model::{
    AccountId, AttemptRef, Container, EnvironmentSetting, NodeKey, Producer, RemoteName,
    ResourceFile, ResourceSource, UserIdentity,
};
use lote_types::protocol::host::{AttemptRole, LeaderMessage, NodeGrant};
use lote_types::spec::{StartTask, TaskSpec};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use tracing::field::display;

/// Lifetime in milliseconds of a signed URL (SAS) for a node: longer than a task should ever wait
/// in the node's queue.
const SAS_VALID_MS: u64 = 24 * 3_600_000;

/// Maximum estimated size in bytes of one batch of tasks sent to a host. The value is half the
/// message limit, to leave room for data that `estimate_size` does not count.
const TASK_BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] sled_store::Error),
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

#[derive(Debug)]
struct MessageBuilderInner {
    /// The Batch endpoint that nodes receive, without a final slash.
    batch: String,
    /// Blob endpoint without the account and without a final slash.
    blob: String,
    /// The PEM certificate of the CA that tasks have to trust; `None` for plain HTTP.
    authority: Option<String>,
    /// The fingerprint of the CA, by which a worker's proxy recognises the coordinators.
    fingerprint: Option<[u8; 32]>,
    /// The domain under which each account has its own host name; see [`PublicEndpoints`].
    domain: Option<String>,
    names: Vec<String>,
    catalogue: Catalogue,
    start_checker: OnceLock<StartChecker>,
}

impl MessageBuilderInner {
    /// Returns alternative URLs for the account's storage at `base`: under the account's own domain
    /// name and under each load balancer, both with the port of `base` and with the default port.
    fn alternative_urls(&self, base: &str, account: &str) -> Vec<String> {
        let Some((scheme, host_and_port)) = base.split_once("://") else { return Vec::new() };
        let port = host_and_port.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let port = port.map(|(_, port)| format!(":{port}")).unwrap_or_default();
        let ports = [port.as_str(), ""];

        let account_domain_urls = self.domain.iter().flat_map(|domain| {
            ports.map(|port| format!("{scheme}://{account}.blob.{domain}{port}"))
        });

        // Skip wildcard names: the concrete names that they stand for are unknown.
        let names =
            self.names.iter().filter(|name| !name.starts_with('*')).map(|name| name.to_lowercase());
        let hosts = names.map(|name| if name.contains(':') { format!("[{name}]") } else { name });
        let load_balancer_urls =
            hosts.flat_map(|host| ports.map(|port| format!("{scheme}://{host}{port}/{account}")));
        account_domain_urls.chain(load_balancer_urls).collect()
    }
}

/// Makes messages for hosts; clone freely.
#[derive(Debug, Clone)]
pub struct MessageBuilder(Arc<MessageBuilderInner>);

impl MessageBuilder {
    pub fn new(
        batch_endpoint: &str,
        blob_endpoint: &str,
        endpoints: &PublicEndpoints,
    ) -> MessageBuilder {
        let trim = |text: &str| text.trim_end_matches('/').to_owned();
        let https = endpoints.https.as_ref().filter(|_| endpoints.requires_https);
        MessageBuilder(Arc::new(MessageBuilderInner {
            authority: https.map(|https| https.authority.clone()),
            fingerprint: endpoints.fingerprint(),
            domain: endpoints.domain.clone(),
            names: endpoints.names.clone(),
            batch: trim(batch_endpoint),
            blob: trim(blob_endpoint),
            catalogue: Catalogue::default(),
            start_checker: OnceLock::new(),
        }))
    }

    /// Lets launches read the recipes of stored jobs. Call this before any host has a session.
    pub fn use_storage(&self, files: &FileStorage) {
        self.0.start_checker.get_or_init(|| StartChecker::new(files));
    }

    pub fn authority(&self) -> Option<&str> {
        self.0.authority.as_deref()
    }

    /// Builds the messages (batches of tasks) for attempts that were just assigned to `node`; empty
    /// if no assignment is still valid. Reads the store, so it runs on a blocking thread.
    ///
    /// After an error the host's session has to end, so that the next one sends the tasks. A fault
    /// that concerns only one task is no error: it would recur in every session, so that task fails.
    pub async fn build(
        &self,
        engine: &Engine,
        node: NodeKey,
        attempts: Vec<AttemptRef>,
    ) -> Result<Vec<LeaderMessage>, Error> {
        let this = self.clone();
        let engine = engine.clone();
        let build = move || this.build_messages(&engine, node, &attempts);
        Ok(tokio::task::spawn_blocking(build).await??)
    }

    /// Like [`MessageBuilder::build`], but runs on the calling thread.
    fn build_messages(
        &self,
        engine: &Engine,
        node: NodeKey,
        attempts: &[AttemptRef],
    ) -> Result<Vec<LeaderMessage>, sled_store::Error> {
        let mut bytes = 0;
        let message = self.build_message(engine, node, attempts, &mut bytes)?;
        if bytes <= TASK_BATCH_BYTES_MAX || attempts.len() < 2 {
            return Ok(message.into_iter().collect());
        }

        let (first, rest) = attempts.split_at(attempts.len() / 2);
        let mut messages = self.build_messages(engine, node, first)?;
        messages.extend(self.build_messages(engine, node, rest)?);
        Ok(messages)
    }

    /// Builds a single message for all `attempts`, and adds its approximate size to `bytes`.
    fn build_message(
        &self,
        engine: &Engine,
        node: NodeKey,
        attempts: &[AttemptRef],
        bytes: &mut usize,
    ) -> Result<Option<LeaderMessage>, sled_store::Error> {
        let batch = engine.read(|cluster| LaunchBatch::for_attempts(cluster, attempts));
        let remote =
            engine.read(|cluster| cluster.remote_of_host(cluster.node(node)?.host).cloned());
        let remote = remote.as_ref();

        let mut fingerprinters = Fingerprinters::new(engine);
        let mut store_failure = None;
        let message = batch.into_message(node, |task| {
            let prepared = catch_panic(|| {
                let Some(spec) = load_task_spec(engine, task, remote)? else { return Ok(None) };
                Ok(self.prepare_task(engine, node, remote, &mut fingerprinters, task, spec))
            });
            let (spec, role) = match prepared {
                Ok(Ok(prepared)) => prepared?,
                Ok(Err(sled_store::Error::Damaged(fault))) | Err(fault) => {
                    self.failing_task(engine, task, &fault)?
                }
                Ok(Err(error)) => {
                    store_failure = Some(error);
                    return None;
                }
            };

            *bytes += estimate_size(&spec);
            Some((spec, role))
        });
        store_failure.map_or(Ok(message), Err)
    }

    /// Returns what a node gets in place of a task that could not be prepared.
    fn failing_task(
        &self,
        engine: &Engine,
        task: &AttemptLaunch,
        fault: &str,
    ) -> Option<(TaskSpec, AttemptRole)> {
        let (job, id) = engine.read(|cluster| {
            Some((cluster.job(task.job)?.id.clone(), cluster.task(task.whole().task)?.id.clone()))
        })?;
        tracing::error!(%job, task = %id, fault, "could not prepare a task, so it fails");

        let mut spec = TaskSpec::new(id, "/bin/false".to_owned());
        spec.assignment.get_or_insert_default().is_unprepared = true;
        let role = self.assign_role(task, &mut spec);
        Some((spec, role))
    }

    fn assign_role(&self, task: &AttemptLaunch, spec: &mut TaskSpec) -> AttemptRole {
        match &task.member {
            Some((_, member)) => member.rewrite_spec(spec, &self.0.catalogue),
            None => AttemptRole::Whole,
        }
    }

    /// Adds to a task's spec what its node needs to run it; `None` if it cannot be sent now.
    fn prepare_task(
        &self,
        engine: &Engine,
        node: NodeKey,
        remote: Option<&RemoteName>,
        fingerprinters: &mut Fingerprinters<'_>,
        task: &AttemptLaunch,
        mut spec: TaskSpec,
    ) -> Option<(TaskSpec, AttemptRole)> {
        let job = || engine.read(|cluster| Some(display(cluster.job(task.job)?.id.clone())));
        let node_id = || engine.read(|cluster| Some(cluster.node(node)?.id.clone()));
        let mut part = self.assign_role(task, &mut spec);

        inherited_variables::add_to_vouched_task(engine, task.job, &mut spec);
        if spec.is_person_optional && !engine.read(|cluster| task_users::runs_people(cluster, node))
        {
            spec.user_identity = UserIdentity::default();
        }
        let Some(identity) =
            engine.read(|cluster| task_users::resolve(cluster, node, &spec.user_identity))
        else {
            tracing::warn!(
                job = job(),
                task = %task.launch,
                %node,
                "a worker's version of Lote is too old to run tasks as the submitting user; \
                 the task waits until the worker is upgraded"
            );
            return None;
        };
        spec.user_identity = identity;

        let (owner, containers) = engine.read(|cluster| {
            (cluster.exact_owner(task.job), bearer::job_containers(cluster, task.job))
        });
        let identity = TaskIdentity {
            account: task.account,
            person: owner.as_ref(),
            containers: &containers,
            has_pool_identity: engine
                .read(|cluster| pool_identity::applies_to_job(cluster, task.job)),
        };
        let url =
            |container: &str, blob: &str| self.blob_url(engine, task.account, container, blob);
        if let Some(fingerprinter) = fingerprinters.of(task.job) {
            let has_old_start = engine
                .read(|cluster| stored_launch::has_old_start(cluster, node, task.member.is_some()));
            let check = |fingerprinter: &Fingerprinter<'_>, spec: &TaskSpec| {
                let checker = self.0.start_checker.get();
                checker.map_or(Ok(()), |checker| checker.check(task.job, fingerprinter, spec))
            };
            let lists = engine.read(|cluster| {
                let now = crate::clock::wall();
                store_urls::list_target(cluster, task.job, &self.0.blob, now, remote.is_some())
            });
            stored_launch::prepare(fingerprinter, &mut spec, has_old_start, check, lists, url);
        } else if spec.has_whole_inputs {
            let storage = StorageReader { engine, account: task.account, person: owner.clone() };
            stored_launch::narrow_inputs(&storage, &mut spec, url);
        }

        let stored = fingerprinters.of(task.job).map(|fingerprinter| fingerprinter.job());
        let read_job = || engine.read(|cluster| Some(Arc::clone(&cluster.job(task.job)?.spec)));
        line_pipefail::prepare(&mut spec, stored, read_job);

        // Renew first: the store is known by its original address, which signing may replace.
        if !spec.output_files.is_empty() {
            let now = crate::clock::wall();
            engine
                .read(|cluster| store_urls::renew(cluster, task.job, &self.0.blob, now, &mut spec));
        }
        self.sign_auto_storage(engine, identity, &mut spec.resource_files);
        identity.sign(self, engine, &mut spec.resource_files, &mut spec.output_files);
        upload_headers::remove_ignored(&mut spec.output_files);

        let task_packages = std::mem::take(&mut spec.packages);
        let packages = engine
            .read(|cluster| packages::resolve(cluster, node, &task_packages, owner.as_ref()))?;
        if let AttemptRole::Coordination { common, .. } = &mut part {
            // The packages go to the front of the file list, so they count as common files.
            *common = common.saturating_add(u32::try_from(packages.len()).unwrap_or(u32::MAX));
        }
        packages::add_to_task(
            packages,
            &mut spec.resource_files,
            &mut spec.environment,
            |name| engine.read(|cluster| packages::job_sets_variable(cluster, task.job, name)),
            url,
        );
        own_urls::mark(&self.0.blob, &mut spec.resource_files, &mut spec.output_files);

        if let Some(container) = &mut spec.container {
            engine.read(|cluster| add_registries(cluster, node, container));
        }
        if remote.is_none() && engine.read(|cluster| cluster.uses_azure_names(task.job)) {
            let assignment = spec.assignment.get_or_insert_default();
            assignment.azure_route = self.azure_route(engine, task.account);
        }
        if spec.process.is_some() || fingerprinters.of(task.job).is_some() {
            let producer = Producer { node, attempt: task.launch };
            engine.read(|cluster| {
                crate::folder_snapshots::add_to_spec(cluster, task.job, producer, part, &mut spec)
            });
        }

        if let AttemptRole::Coordination { number, .. } = part {
            // Drop the process settings: they apply to the task's main command, not to its
            // coordination command.
            let folder = spec.process.take().and_then(|process| process.folder);
            if number > 0 && engine.read(|cluster| cluster.needs_folder_on_each_host(task.job)) {
                spec.assignment.get_or_insert_default().needed_folder = folder;
            }
        }
        tracing::debug!(job = job(), task = %spec.id, node = node_id(), "a task was assigned");
        Some((spec, part))
    }

    /// Builds the message that tells a host to run `node`; `None` if the node no longer exists.
    pub fn grant(&self, engine: &Engine, node: NodeKey) -> Option<NodeGrant> {
        let (record, pool_id, account_name, cores, start_task) = engine.read(|cluster| {
            let node = cluster.node(node)?.clone();
            let pool = cluster.pool(node.pool)?;
            let account = cluster.account(node.account)?.name.clone();
            let cores = cores_of(cluster, &node, &self.0.catalogue);
            let start_task = task_users::allowed_start_task(cluster, &node, pool);
            let mut start_task =
                pool_mounts::add_to_start_task(pool.spec.others.text(), start_task);
            if let Some(system) = cluster.node_system(node.key) {
                let carrier = start_task.get_or_insert_with(pool_mounts::empty_start_task);
                carrier.system = Some(Box::new(system.clone()));
            } else if let Some(task) = &mut start_task
                && task.user_identity.is_admin()
            {
                task.system_obstacle = cluster.system_obstacle(node.host, pool).map(Box::new);
            }
            Some((node, pool.id.to_string(), account, cores, start_task))
        })?;

        let start_task = start_task.map(|mut start: StartTask| {
            let containers = engine.read(|cluster| {
                bearer::containers_from_metadata(cluster.pool_metadata(record.pool))
            });
            let identity = TaskIdentity {
                account: record.account,
                person: None,
                containers: &containers,
                has_pool_identity: engine
                    .read(|cluster| pool_identity::applies_to_pool(cluster, record.pool)),
            };
            self.sign_auto_storage(engine, identity, &mut start.resource_files);
            identity.sign(self, engine, &mut start.resource_files, &mut []);

            let uses_azure_names = engine.read(|cluster| {
                cluster.pool(record.pool).is_some_and(|pool| pool.spec.uses_azure_names)
            });
            if uses_azure_names {
                start.azure_route = self.azure_route(engine, record.account);
            }

            if let Some(container) = &mut start.container {
                engine.read(|cluster| add_registries(cluster, node, container));
            }
            if let Some(identity) =
                engine.read(|cluster| task_users::resolve(cluster, node, &start.user_identity))
            {
                start.user_identity = identity;
            }
            start.has_shared_on_path = !engine.read(Cluster::may_have_users);

            let packages = engine
                .read(|cluster| packages::resolve(cluster, node, &[], None))
                .unwrap_or_default();
            let url = |container: &str, blob: &str| {
                self.blob_url(engine, record.account, container, blob)
            };
            packages::add_to_task(
                packages,
                &mut start.resource_files,
                &mut start.environment,
                |_| false,
                url,
            );
            own_urls::mark(&self.0.blob, &mut start.resource_files, &mut []);
            start
        });

        Some(NodeGrant {
            node,
            node_id: record.id,
            pool_id,
            account: record.account,
            account_url: self.0.batch.clone(),
            account_name,
            dedicated: record.dedicated,
            slots: record.slots,
            cores,
            start_task,
        })
    }

    /// Returns the URL prefixes of every account's storage at every coordinator, for sending to
    /// hosts.
    pub fn storage_endpoints(&self, engine: &Engine) -> Vec<String> {
        engine.read(|cluster| {
            let announced = cluster
                .coordinators()
                .filter_map(|member| Some(member.endpoints.as_ref()?.blob.clone()));
            let bases: BTreeSet<String> = announced.chain([self.0.blob.clone()]).collect();
            let accounts = cluster.accounts().map(|(_, record)| &record.name);

            let account_urls = |name: &'_ String| {
                let alternatives =
                    bases.iter().flat_map(|base| self.0.alternative_urls(base, name));
                bases
                    .iter()
                    .map(|base| format!("{base}/{name}"))
                    .chain(alternatives)
                    .filter_map(|url| blob_address::normalise_endpoint(&url))
                    .collect::<BTreeSet<_>>()
            };
            accounts.flat_map(account_urls).collect()
        })
    }

    /// Tells a worker's proxy where the cluster is. The endpoints are sorted, so that a new leader
    /// sends the same route and the worker keeps its proxy.
    fn azure_route(&self, engine: &Engine, account: AccountId) -> Option<Box<AzureRoute>> {
        engine.read(|cluster| {
            let mut batch_urls = BTreeSet::from([self.0.batch.clone()]);
            let mut blob_urls = BTreeSet::from([self.0.blob.clone()]);
            for endpoints in cluster.coordinators().filter_map(|member| member.endpoints.as_ref()) {
                batch_urls.insert(endpoints.batch.clone());
                blob_urls.insert(endpoints.blob.clone());
            }

            Some(Box::new(AzureRoute {
                account: cluster.account(account)?.name.clone(),
                batch_urls: batch_urls.into_iter().collect(),
                blob_urls: blob_urls.into_iter().collect(),
                authority: self.0.fingerprint,
            }))
        })
    }

    /// Points the URL at this coordinator's endpoint, if the file is the cluster's own.
    pub(super) fn redirect_own_url(&self, engine: &Engine, url: &mut String) {
        let own = engine.read(|cluster| own_urls::to_cluster_url(cluster, &self.0.blob, url));
        if let Some(own) = own {
            *url = own;
        }
    }

    /// Gives signed URLs to resource files that name a container of the account's own storage.
    /// Containers that the job's owner may not read stay unsigned, so the host refuses them.
    fn sign_auto_storage(
        &self,
        engine: &Engine,
        identity: TaskIdentity,
        files: &mut [ResourceFile],
    ) {
        for file in files {
            if let ResourceSource::AutoStorage { container, prefix } = &file.source
                && identity.person.is_none_or(|_| identity.owns(engine, container, Right::Read))
            {
                let url = self.container_url(engine, identity.account, container);
                file.source = ResourceSource::ContainerUrl { url, prefix: prefix.clone() };
            }
        }
    }

    /// Returns a URL with read permission for a blob of the account's own storage.
    fn blob_url(&self, engine: &Engine, account: AccountId, container: &str, blob: &str) -> String {
        let url = self.container_url(engine, account, container);
        url.replacen('?', &format!("/{blob}?"), 1)
    }

    /// Returns a URL with read and list permission for a container of the account's own storage.
    fn container_url(&self, engine: &Engine, account: AccountId, container: &str) -> String {
        let name =
            engine.read(|cluster| cluster.account(account).map(|account| account.name.clone()));
        let query = self.container_query(engine, account, container, "rl");
        format!("{}/{}/{container}?{query}", self.0.blob, name.unwrap_or_default())
    }

    /// Returns the SAS query string with which a host accesses a container of the account's own
    /// storage.
    pub(crate) fn container_query(
        &self,
        engine: &Engine,
        account: AccountId,
        container: &str,
        permissions: &str,
    ) -> String {
        let record = engine.read(|cluster| cluster.account(account).cloned());
        let (name, key) = record
            .map(|record| (record.name, record.keys.into_iter().next().unwrap_or_default()))
            .unwrap_or_default();
        sas::sign_container(&ContainerSas {
            account: &name,
            key: &key,
            container,
            permissions,
            expiry: crate::clock::wall().plus_ms(SAS_VALID_MS),
            protocol: None,
        })
    }
}

/// Estimates how many bytes a task takes in a message.
fn estimate_size(spec: &TaskSpec) -> usize {
    let environment =
        spec.environment.iter().map(|setting| setting.name.len() + setting.value.len() + 16);
    let inputs = spec.resource_files.iter().map(|file| {
        let source = match &file.source {
            ResourceSource::HttpUrl(url) => url.len(),
            ResourceSource::ContainerUrl { url, prefix } => url.len() + prefix.len(),
            _ => 256,
        };
        source + file.file_path.len() + 32
    });
    let outputs =
        spec.output_files.iter().map(|file| file.pattern.len() + file.destination.url.len() + 64);

    let lists_size = environment.chain(inputs).chain(outputs).sum::<usize>();
    let process = spec.process.as_ref().and_then(|process| serde_json::to_string(process).ok());
    let mounted = spec
        .assignment
        .as_ref()
        .and_then(|task| serde_json::to_string(task.mounted.as_ref()?).ok());

    lists_size
        + mounted.map_or(0, |text| text.len())
        + process.map_or(0, |text| text.len())
        + spec.command_line.len()
        + spec.others.as_str().len()
        + 128
}

/// Prepends the pool's image registries to the container's registries. The later entry for a server
/// wins, so the container overrides the pool.
fn add_registries(cluster: &Cluster, node: NodeKey, container: &mut Container) {
    if let Some(pool) = cluster.node(node).and_then(|node| cluster.pool(node.pool)) {
        container.registries.splice(0..0, pool.spec.registries.iter().cloned());
    }
}

/// Loads a task's spec, and adds a job token to its environment if the task needs one. A task on a
/// `remote` gets no token, with which it could add tasks that run on the cluster's own machines.
/// Returns `None` if the task or its account has been deleted.
fn load_task_spec(
    engine: &Engine,
    task: &AttemptLaunch,
    remote: Option<&RemoteName>,
) -> Result<Option<TaskSpec>, sled_store::Error> {
    if task.spec.is_some() {
        return Ok(task.spec.clone());
    }

    let &AttemptLaunch { account, job, .. } = task;
    let attempt = task.whole();
    let Some(mut spec) = engine.task_spec(account, attempt.task)? else { return Ok(None) };

    // A task added later to an `sbatch` job inherits the job's environment variables, as the Batch
    // API shows them.
    if spec.process.is_none()
        && engine.read(|cluster| cluster.first_task(job)) != Some(attempt.task)
    {
        spec.environment.splice(..0, engine.slurm_variables(job)?);
    }

    if let Some(remote) = remote {
        spec.environment.retain(|setting| setting.name != REMOTE_VARIABLE);
        spec.environment.push(EnvironmentSetting {
            name: REMOTE_VARIABLE.to_owned(),
            value: remote.to_string(),
        });
        return Ok(Some(spec));
    }

    let has_token = spec.has_token;
    let has_identity = has_token
        || engine.read(|cluster| {
            pool_identity::applies_to_job(cluster, job)
                || !bearer::job_containers(cluster, job).is_empty()
        });
    if has_identity {
        let key = engine.read(|cluster| cluster.account(account)?.keys.first().cloned());
        let Some(key) = key else { return Ok(None) };
        let token = JobToken { account, job, attempt }.sign(&key);
        if has_token {
            spec.environment.retain(|setting| setting.name != task_token::VARIABLE);
            spec.environment.push(EnvironmentSetting {
                name: task_token::VARIABLE.to_owned(),
                value: token.clone(),
            });
        }

        // With these variables `DefaultAzureCredential` signs in as the task, unless the task sets
        // its own endpoint.
        if !spec.environment.iter().any(|setting| setting.name == "IDENTITY_ENDPOINT") {
            let endpoint = "$AZ_BATCH_ACCOUNT_URL/lote/identity/token".to_owned();
            for (name, value) in [("IDENTITY_ENDPOINT", endpoint), ("IDENTITY_HEADER", token)] {
                spec.environment.push(EnvironmentSetting { name: name.to_owned(), value });
            }
        }
    }

    Ok(Some(spec))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sled_store::{MemoryStore, RowStore, RowWrite};
    use lote_core::state::command::TaskAdd;
    use lote_core::state::persistence::keys;
    use lote_core::state::testing::{ACCOUNT, World, task_add};
    use lote_types::protocol::codec;

    #[test]
    fn storage_is_known_by_all_its_names() {
        let front = PublicEndpoints {
            domain: Some("core.lote.example".to_owned()),
            names: ["LB.example", "*.other.example", "fd00::9"].map(str::to_owned).into(),
            ..PublicEndpoints::default()
        };
        let builder = MessageBuilder::new("https://10.0.0.1:1", "https://10.0.0.1:2", &front);
        assert_eq!(
            builder.0.alternative_urls("https://10.0.0.1:2", "lote"),
            [
                "https://lote.blob.core.lote.example:2",
                "https://lote.blob.core.lote.example",
                "https://lb.example:2/lote",
                "https://lb.example/lote",
                "https://[fd00::9]:2/lote",
                "https://[fd00::9]/lote",
            ]
        );
    }

    #[test]
    fn a_task_with_a_damaged_spec_fails_and_the_others_run() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let tasks = ["damaged", "whole"].map(|id| w.task("j", id));
        let attempts = w.assign(node, &tasks);

        let store = MemoryStore::new();
        let mut rows: Vec<RowWrite> =
            w.rows.iter().map(|(key, row)| (key.clone(), Some(row.clone()))).collect();
        rows.push((keys::task_spec(ACCOUNT, tasks[0]).to_vec(), Some(vec![0xff; 4])));
        store.write(&rows).unwrap();
        let (engine, _queue) = Engine::new(w.reload(), Arc::new(store));

        let builder =
            MessageBuilder::new("http://batch/", "http://blob/", &PublicEndpoints::default());
        let messages = builder.build_messages(&engine, node, &attempts).unwrap();
        let [LeaderMessage::Run(chunk)] = &messages[..] else { panic!("{messages:?}") };
        let unprepared = chunk.tasks.iter().map(|task| {
            (task.spec.id.as_str(), task.spec.assignment.as_ref().unwrap().is_unprepared)
        });
        assert_eq!(Vec::from_iter(unprepared), [("damaged", true), ("whole", false)]);
    }

    #[test]
    fn what_would_be_too_large_for_one_message_goes_in_several() {
        let mut w = World::new();
        w.pool("p", 1, 4);
        w.job("j", "p");
        let node = w.nodes("p")[0];
        let add = |n: u32| {
            let mut add: TaskAdd = task_add(&format!("t{n}"));
            add.spec.command_line = "x".repeat(240_000);
            add
        };
        let tasks: Vec<_> = (0..60).map(|n| w.task_with("j", add(n))).collect();
        let attempts = w.assign(node, &tasks);
        let store = MemoryStore::new();
        let rows: Vec<RowWrite> =
            w.rows.iter().map(|(key, row)| (key.clone(), Some(row.clone()))).collect();
        store.write(&rows).unwrap();
        let (engine, _queue) = Engine::new(w.reload(), Arc::new(store));
        let messages =
            MessageBuilder::new("http://batch/", "http://blob/", &PublicEndpoints::default())
                .build_messages(&engine, node, &attempts)
                .unwrap();
        let mut sent = Vec::new();
        for message in &messages {
            assert!(
                codec::encode(1, message).unwrap().len() as u64
                    <= codec::LIMIT_DEFAULT / 2 + 300_000
            );
            let LeaderMessage::Run(chunk) = message else { panic!("{message:?}") };
            sent.extend(chunk.tasks.iter().map(|task| task.attempt));
        }
        assert_eq!((messages.len(), sent), (2, attempts));
    }
}
