//! Lote's own facts that released versions keep among a job's properties.

use super::{ParsedProperties, PropertyError, PropertyFacts, parse_member};
use crate::model::{ExtraProperties, HostChoice, Timestamp};
use serde_json::{Map, Value, json};
use std::sync::Arc;

const OWNER: &str = "owner";
const SHARE: &str = "share";
const KEEP: &str = "keep";
const HOSTS: &str = "hosts";
const ENABLE_AT: &str = "enableAt";

/// The `others` of a job, or of the template in a schedule.
pub type JobProperties = ParsedProperties<JobFacts>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobFacts {
    owner_name: Option<Arc<str>>,
    is_shared: bool,
    is_kept: bool,
    hosts: Option<Box<HostChoice>>,
    enable_at: Option<Timestamp>,
}

impl PropertyFacts for JobFacts {
    fn parse(members: &Map<String, Value>) -> Result<JobFacts, PropertyError> {
        let owner_name: Option<String> = parse_member(members, OWNER)?;
        let enable_at: Option<String> = parse_member(members, ENABLE_AT)?;

        Ok(JobFacts {
            owner_name: owner_name.filter(|name| !name.is_empty()).map(Arc::from),
            is_shared: parse_member(members, SHARE)?.unwrap_or(false),
            is_kept: parse_member(members, KEEP)?.unwrap_or(false),
            hosts: parse_member(members, HOSTS)?,
            enable_at: enable_at.as_deref().map(parse_enable_at).transpose()?,
        })
    }
}

fn parse_enable_at(text: &str) -> Result<Timestamp, PropertyError> {
    Timestamp::parse(text).ok_or_else(|| PropertyError::Invalid {
        name: ENABLE_AT,
        reason: format!("`{text}` is not a date and time"),
    })
}

impl JobProperties {
    /// Properties that only name an owner. An empty name stands for the account.
    pub fn owned_by(name: &str) -> JobProperties {
        let mut properties = JobProperties::default();
        properties.set_owner_name(Some(name));
        properties
    }

    /// Whether a change sets nothing but who may read the job, and whether it is kept.
    pub fn changes_only_share_or_keep(change: &ExtraProperties) -> bool {
        change.members().keys().all(|name| [SHARE, KEEP].contains(&name.as_str()))
    }

    /// `None` if the account itself owns the job. Checks of rights need
    /// [`JobSpec::owner`](crate::spec::JobSpec::owner), because two users can have one name.
    pub fn owner_name(&self) -> Option<&Arc<str>> {
        self.facts.owner_name.as_ref()
    }

    /// Whether other users may read the job (`--share`).
    pub fn is_shared(&self) -> bool {
        self.facts.is_shared
    }

    /// Whether the job is exempt from automatic deletion (`--keep`).
    pub fn is_kept(&self) -> bool {
        self.facts.is_kept
    }

    /// The hosts that the job may use; `None` if it may use all.
    pub fn hosts(&self) -> Option<&HostChoice> {
        self.facts.hosts.as_deref()
    }

    /// When to enable the job, if it is disabled at that time.
    pub fn enable_at(&self) -> Option<Timestamp> {
        self.facts.enable_at
    }

    pub fn set_owner_name(&mut self, name: Option<&str>) {
        let name = name.filter(|name| !name.is_empty());
        self.text.set(OWNER, name.into());
        self.facts.owner_name = name.map(Arc::from);
    }

    pub fn mark_shared(&mut self) {
        self.text.set(SHARE, true.into());
        self.facts.is_shared = true;
    }

    pub fn mark_kept(&mut self) {
        self.text.set(KEEP, true.into());
        self.facts.is_kept = true;
    }

    pub fn set_hosts(&mut self, hosts: &HostChoice) {
        self.text.set(HOSTS, json!(hosts));
        self.facts.hosts = Some(Box::new(hosts.clone()));
    }

    pub fn clear_enable_at(&mut self) {
        self.text.set(ENABLE_AT, Value::Null);
        self.facts.enable_at = None;
    }
}
