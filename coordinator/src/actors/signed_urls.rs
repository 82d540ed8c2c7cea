//! Signs the URLs of files that a task accesses with its own identity: unsigned URLs in containers
//! that the pool's tasks may use.

use super::message_builder::MessageBuilder;
use crate::auth::bearer::AllowedContainer;
use crate::auth::pool_identity;
use crate::auth::rights::Right;
use crate::chunks::{blob_address, container_rights, identity_url};
use crate::engine::Engine;
use lote_types::model::{AccountId, OutputFile, Owner, ResourceFile, ResourceSource};

/// The identity with which a task reads and writes files.
#[derive(Clone, Copy)]
pub struct TaskIdentity<'a> {
    pub account: AccountId,
    /// The user who owns the job, if any.
    pub person: Option<&'a Owner>,
    pub containers: &'a [AllowedContainer],
    /// Whether the task acts as its pool's managed identity.
    pub has_pool_identity: bool,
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

    pub(crate) fn sign_url(
        self,
        builder: &MessageBuilder,
        engine: &Engine,
        url: &mut String,
        permissions: &str,
    ) {
        builder.redirect_own_url(engine, url);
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
        let located = blob_address::locate_below(&builder.storage_endpoints(engine), url)?;
        let container = located.container?;
        let account = engine.read(|cluster| Some(cluster.account_by_name(&located.account)?.0))?;
        let old_query = blob_address::split(url)?.query;
        let is_signed = old_query.split('&').any(|parameter| parameter.starts_with("sig="));
        if account != self.account || is_signed {
            return None;
        }

        let right = if permissions == "rl" { Right::Read } else { Right::Change };
        let query = if self.may_use(engine, &container, right) {
            builder.container_query(engine, self.account, &container, permissions)
        } else {
            identity_url::REFUSED_PARAMETER.to_owned()
        };
        let separator = if old_query.is_empty() { "?" } else { "&" };
        Some(format!("{}{separator}{query}", url.trim_end_matches('?')))
    }

    fn may_use(self, engine: &Engine, container: &str, right: Right) -> bool {
        if self.has_pool_identity {
            return engine
                .read(|cluster| pool_identity::opens(cluster.blobs(), self.account, container));
        }

        let allows = |listed: &AllowedContainer| {
            listed.name == container && (right == Right::Read || !listed.read_only)
        };
        self.containers.iter().any(allows) || self.owns(engine, container, right)
    }
}
