//! Signs the URLs of files that a task accesses with its own identity: unsigned URLs in containers
//! that the pool's tasks may use.

use super::message_builder::MessageBuilder;
use crate::auth::bearer::AllowedContainer;
use crate::auth::rights::Right;
use crate::chunks::blob_address::{self, AccountHints};
use crate::chunks::{container_rights, identity_url};
use crate::engine::Engine;
use lote_types::model::{AccountId, OutputFile, Owner, ResourceFile, ResourceSource};

/// The identity with which a task reads and writes files.
#[derive(Clone, Copy)]
pub struct TaskIdentity<'a> {
    pub account: AccountId,
    /// The user who owns the job, if any.
    pub person: Option<&'a Owner>,
    pub containers: &'a [AllowedContainer],
}

impl TaskIdentity<'_> {
    /// Signs the URLs of files that name an identity. A URL that this identity may not use stays
    /// unsigned, so access to it is refused later.
    pub fn sign(
        self,
        builder: &MessageBuilder,
        engine: &Engine,
        files: &mut [ResourceFile],
        outputs: &mut [OutputFile],
    ) {
        let inputs = files.iter_mut().filter_map(|file| match &mut file.source {
            ResourceSource::HttpUrl(url) | ResourceSource::ContainerUrl { url, .. } => {
                Some((url, "rl"))
            }
            _ => None,
        });
        let outputs = outputs.iter_mut().map(|file| (&mut file.destination.url, "racwl"));
        for (url, permissions) in inputs.chain(outputs) {
            self.sign_url(builder, engine, url, permissions);
        }
    }

    /// Whether the job is owned by a user who has `right` on this container.
    pub fn owns(self, engine: &Engine, container: &str, right: Right) -> bool {
        self.person.is_some_and(|person| {
            container_rights::has_right(engine, self.account, container, right, person)
        })
    }

    pub fn sign_url(
        self,
        builder: &MessageBuilder,
        engine: &Engine,
        url: &mut String,
        permissions: &str,
    ) {
        builder.redirect_azure_url(engine, url);
        if let (plain, Some(_)) = identity_url::split(url) {
            *url = self
                .signed_url(builder, engine, plain, permissions)
                .unwrap_or_else(|| plain.to_owned());
        }
    }

    fn signed_url(
        self,
        builder: &MessageBuilder,
        engine: &Engine,
        url: &str,
        permissions: &str,
    ) -> Option<String> {
        if !builder.storage_endpoints(engine).iter().any(|endpoint| url.starts_with(endpoint)) {
            return None;
        }

        let name = engine
            .read(|cluster| cluster.account(self.account).map(|account| account.name.clone()))?;
        let parts = blob_address::split(url)?;
        let hints = AccountHints { host: Some(parts.host), claimed: None, default: &name };
        let located =
            blob_address::locate(parts.path, hints, |candidate| candidate == name).ok()?;
        let container = located.container.filter(|_| located.account == name)?;

        let is_allowed = |candidate: &&AllowedContainer| {
            candidate.name == container && !(candidate.read_only && permissions != "rl")
        };
        let right = if permissions == "rl" { Right::Read } else { Right::Change };
        if !self.containers.iter().any(|candidate| is_allowed(&candidate))
            && !self.owns(engine, &container, right)
        {
            return None;
        }

        let query = builder.container_query(engine, self.account, &container, permissions);
        let separator = if parts.query.is_empty() { "?" } else { "&" };
        Some(format!("{}{separator}{query}", url.trim_end_matches('?')))
    }
}
