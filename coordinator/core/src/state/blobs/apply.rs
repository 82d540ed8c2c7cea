//! Applying actions to one account's containers and blobs.

use super::super::keys::{self, Table};
use super::super::reply::{Outcome, Refusal, RefusalCode, Reply, Version};
use super::super::{Batch, Condition};
use super::by_name::ByName;
use super::leases::{self, LeaseChange, Leased};
use super::records::{Blob, BlobExtra, Block, BlockRow, BlockSet, Container, Headers, Row, encode};
use super::{ACCOUNT_ROW, BlobAction, COPIES_MAX, Composed, SERVICE_ROW, STAGED_MAX, Space};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeMap;

/// The destination of row writes: the account, and the batch of the current log entry.
pub(super) struct Rows<'a> {
    pub account: AccountId,
    pub batch: &'a mut Batch,
}

impl Rows<'_> {
    pub fn put(&mut self, table: Table, numbers: &[u64], row: &impl Row) {
        self.batch.writes.push((self.key(table, numbers), Some(encode(row))));
    }

    fn put_of_account(&mut self, name: u8, row: &impl Row) {
        let key = keys::key(self.account, Table::Container, &[name]).into_vec();
        self.batch.writes.push((key, Some(encode(row))));
    }

    pub fn remove(&mut self, table: Table, numbers: &[u64]) {
        self.batch.writes.push((self.key(table, numbers), None));
    }

    pub fn remove_blob(&mut self, blob: &Blob) {
        self.remove(Table::Blob, &[blob.key]);
        if !blob.extras.is_empty() {
            self.remove(Table::Blob, &[blob.key, 0]);
        }
    }

    fn key(&self, table: Table, numbers: &[u64]) -> Vec<u8> {
        let rest: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
        keys::key(self.account, table, &rest).into_vec()
    }
}

impl Space {
    pub(super) fn apply(
        &mut self,
        account: AccountId,
        now: Timestamp,
        action: &BlobAction,
        batch: &mut Batch,
    ) -> Reply {
        let before = self.next;
        let mut rows = Rows { account, batch };
        let reply = self.act(now, action, &mut rows);

        if self.next != before {
            rows.put(Table::Container, &[], &self.next);
        }
        reply
    }

    fn act(&mut self, now: Timestamp, action: &BlobAction, rows: &mut Rows) -> Reply {
        let (lease, action) = match action {
            BlobAction::Holding { lease, action } => (Some(*lease), &**action),
            action => (None, action),
        };
        self.check_lease(now, lease, action)?;

        match action {
            BlobAction::Holding { .. } => Err(RefusalCode::InternalError.into()),
            BlobAction::Lease { container, blob: Some(blob), condition, change } => {
                self.lease_blob(now, (container, blob), condition, *change, rows)
            }
            BlobAction::Lease { container, blob: None, condition, change } => {
                self.lease_container(now, container, condition, *change, rows)
            }
            BlobAction::ContainerCreate { name, metadata } => {
                self.create_container(now, name, metadata, rows)
            }
            BlobAction::ContainerDelete { name, condition } => {
                self.delete_container(name, condition, rows)
            }
            BlobAction::ContainerMetadata { name, condition, metadata } => {
                self.change_container(now, name, condition, rows, |_, _, container| {
                    container.metadata.clone_from(metadata);
                })
            }
            BlobAction::Put {
                container,
                blob,
                condition,
                content,
                headers,
                metadata,
                composed,
            } => {
                let new = NewBlob {
                    content,
                    headers,
                    metadata,
                    composed: composed.as_ref(),
                    extras: &[],
                };
                self.put(now, container, blob, condition, new, rows)
            }
            BlobAction::Stage { container, blob, id, content } => {
                self.stage(now, container, blob, id, content, rows)
            }
            BlobAction::Delete { container, blob, condition } => {
                let (_, container) = self.container_mut(container)?;
                let found = container.blobs.get(blob.as_str()).ok_or(RefusalCode::BlobNotFound)?;
                condition.check_blob(Some(found.version))?;

                rows.remove_blob(found);
                container.blobs.remove(blob.as_str());
                Ok(Outcome::Done)
            }
            BlobAction::SetMetadata { container, blob, condition, metadata } => {
                self.change(now, container, blob, condition, rows, |blob| {
                    blob.metadata = metadata.clone().into();
                })
            }
            BlobAction::SwapMetadata {
                container,
                blob: name,
                base,
                before,
                metadata,
                keeps_etag,
            } => {
                let (key, holder) = self.container_mut(container)?;
                let found = holder.blobs.get(name.as_str()).ok_or(RefusalCode::BlobNotFound)?;
                if found.version.etag != *base || found.metadata[..] != before[..] {
                    return Err(RefusalCode::ConditionNotMet.into());
                }

                let edit = |blob: &mut Blob| blob.metadata = metadata.clone().into();
                if !keeps_etag {
                    return self.change(now, container, name, &Condition::default(), rows, edit);
                }

                let blob = holder.blobs.change(name, edit).ok_or(RefusalCode::BlobNotFound)?;
                rows.put(Table::Blob, &[blob.key], &blob.row(key, name));
                Ok(Outcome::Blob(blob.version))
            }
            BlobAction::SetHeaders { container, blob, condition, headers } => {
                self.change(now, container, blob, condition, rows, |blob| blob.set_headers(headers))
            }
            BlobAction::Sweep => Ok(Outcome::Continued { more: self.sweep(now, rows) }),
            BlobAction::ContainerPolicies { name, condition, policies } => {
                self.change_container(now, name, condition, rows, |rows, key, container| {
                    container.policies.clone_from(policies);
                    if policies.is_empty() {
                        rows.remove(Table::Container, &[key, 0])
                    } else {
                        rows.put(Table::Container, &[key, 0], policies)
                    }
                })
            }
            BlobAction::PutWith {
                container,
                blob,
                condition,
                content,
                headers,
                metadata,
                extras,
            } => {
                let new = NewBlob { content, headers, metadata, composed: None, extras };
                self.put(now, container, blob, condition, new, rows)
            }
            BlobAction::Copies { copies } => {
                let copies = *copies;
                if !(1..=COPIES_MAX).contains(&copies) {
                    let why = format!("copies is {copies}; it must be 1 to {COPIES_MAX}");
                    return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(why));
                }

                self.copies = Some(copies);
                rows.put_of_account(ACCOUNT_ROW, &copies);
                Ok(Outcome::Done)
            }
            BlobAction::Service { parts } => {
                self.service.extend(parts.iter().cloned());
                rows.put_of_account(SERVICE_ROW, &self.service);
                Ok(Outcome::Done)
            }
            BlobAction::Append { container, blob, condition, base, content } => {
                self.append(now, (container, blob), condition, *base, content, rows)
            }
        }
    }

    /// Refuses a change to a blob or container that another client has leased.
    fn check_lease(
        &mut self,
        now: Timestamp,
        named: Option<u128>,
        action: &BlobAction,
    ) -> Result<(), Refusal> {
        let (container, blob, needs_it) = match action {
            BlobAction::Put { container, blob, .. }
            | BlobAction::PutWith { container, blob, .. }
            | BlobAction::Stage { container, blob, .. }
            | BlobAction::Append { container, blob, .. }
            | BlobAction::Delete { container, blob, .. }
            | BlobAction::SetMetadata { container, blob, .. }
            | BlobAction::SwapMetadata { container, blob, .. }
            | BlobAction::SetHeaders { container, blob, .. } => (container, Some(blob), true),
            BlobAction::ContainerDelete { name, .. } => (name, None, true),
            BlobAction::ContainerMetadata { name, .. }
            | BlobAction::ContainerPolicies { name, .. } => (name, None, false),
            _ => return Ok(()),
        };

        // Skip the lease check if the container is missing: applying the action reports that error.
        let Ok((_, container)) = self.container_mut(container) else { return Ok(()) };
        let (lease, kind) = match blob {
            Some(blob) => (container.blobs.get(blob.as_str()).and_then(Blob::lease), Leased::Blob),
            None => (container.lease.as_ref(), Leased::Container),
        };

        leases::check(lease, named, (kind, needs_it), now)
            .map_err(|code| RefusalCode::Lease(code).into())
    }

    fn lease_blob(
        &mut self,
        now: Timestamp,
        (container, name): (&str, &str),
        condition: &Condition,
        change: LeaseChange,
        rows: &mut Rows,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container)?;
        let found = container.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(found.version))?;

        let (lease, seconds) =
            leases::change(found.lease().copied(), change, now).map_err(RefusalCode::Lease)?;
        let changed = container.blobs.change(name, |blob| blob.set_lease(lease));
        let blob = changed.ok_or(RefusalCode::BlobNotFound)?;

        if blob.extras.is_empty() {
            rows.remove(Table::Blob, &[blob.key, 0])
        } else {
            rows.put(Table::Blob, &[blob.key, 0], &blob.extras_row(container_key, name))
        }
        Ok(Outcome::Leased { version: blob.version, seconds })
    }

    fn lease_container(
        &mut self,
        now: Timestamp,
        name: &str,
        condition: &Condition,
        change: LeaseChange,
        rows: &mut Rows,
    ) -> Reply {
        let (key, container) = self.container_mut(name)?;
        check_container(condition, container)?;

        let (lease, seconds) =
            leases::change(container.lease, change, now).map_err(RefusalCode::Lease)?;
        container.lease = lease;

        match &container.lease {
            Some(lease) => rows.put(Table::Container, &[key, 1], lease),
            None => rows.remove(Table::Container, &[key, 1]),
        }
        Ok(Outcome::Leased { version: container.version, seconds })
    }

    fn draw(&mut self) -> u64 {
        // Skip 0, which means "no key" and "no generation".
        self.next = self.next.max(1).saturating_add(1);
        self.next
    }

    fn new_version(&mut self, now: Timestamp) -> Version {
        Version { etag: self.draw(), modified: now }
    }

    fn container_mut(&mut self, name: &str) -> Result<(u64, &mut Container), Refusal> {
        let key = *self.names.get(name).ok_or(RefusalCode::ContainerNotFound)?;
        let container = self.containers.get_mut(&key).ok_or(RefusalCode::ContainerNotFound)?;
        Ok((key, container))
    }

    fn change_container(
        &mut self,
        now: Timestamp,
        name: &str,
        condition: &Condition,
        rows: &mut Rows,
        edit: impl FnOnce(&mut Rows, u64, &mut Container),
    ) -> Reply {
        check_container(condition, self.container_mut(name)?.1)?;

        let version = self.new_version(now);
        let (key, container) = self.container_mut(name)?;
        edit(rows, key, container);
        container.version = version;
        rows.put(Table::Container, &[key], &container.row(false));
        Ok(Outcome::Record(version))
    }

    fn create_container(
        &mut self,
        now: Timestamp,
        name: &str,
        metadata: &super::Metadata,
        rows: &mut Rows,
    ) -> Reply {
        if self.names.contains_key(name) {
            return Err(RefusalCode::ContainerAlreadyExists.into());
        }

        let key = self.draw();
        let version = self.new_version(now);
        let container = Container {
            name: name.into(),
            created: now,
            version,
            metadata: metadata.clone(),
            policies: Vec::new(),
            lease: None,
            blobs: ByName::default(),
            staged: BTreeMap::new(),
        };

        rows.put(Table::Container, &[key], &container.row(false));
        self.containers.insert(key, container);
        self.names.insert(name.into(), key);
        Ok(Outcome::Record(version))
    }

    fn delete_container(&mut self, name: &str, condition: &Condition, rows: &mut Rows) -> Reply {
        let (key, container) = self.container_mut(name)?;
        check_container(condition, container)?;

        rows.put(Table::Container, &[key], &container.row(true));
        self.names.remove(name);
        self.dead_containers.insert(key);
        Ok(Outcome::Done)
    }

    fn put(
        &mut self,
        now: Timestamp,
        container_name: &str,
        name: &str,
        condition: &Condition,
        new: NewBlob,
        rows: &mut Rows,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container_name)?;
        let old = container.blobs.get(name);
        let old_key = old.map(|old| old.key);
        let created = old.map_or(now, |old| old.created);
        let old_version = old.map(|old| old.version);
        let had_extras = old.is_some_and(|old| !old.extras.is_empty());
        // An active lease survives its holder's write. Any other write clears the lease.
        let lease = old.and_then(Blob::lease).filter(|lease| lease.is_active(now)).copied();
        let staged = container.staged.get(name).copied();

        condition.check_blob(old_version)?;
        if let Some(composed) = new.composed {
            let generation =
                staged.and_then(|set| self.sets.get(&set)).map_or(0, |set| set.generation);
            let base_changed =
                composed.base.is_some() && composed.base != old_version.map(|old| old.etag);
            if composed.generation != generation || base_changed {
                return Err(RefusalCode::Fenced.into());
            }
        }

        let key = match old_key {
            Some(key) => key,
            None => self.draw(),
        };
        let version = self.new_version(now);
        let mut blob = Blob {
            key,
            created,
            version,
            content: *new.content,
            blocks: new.composed.map(|composed| Box::new(composed.list)),
            metadata: new.metadata.clone().into(),
            content_md5: None,
            other_headers: None,
            extras: new.extras.into(),
        };

        blob.set_headers(new.headers);
        if lease.is_some() {
            blob.set_lease(lease);
        }

        rows.put(Table::Blob, &[key], &blob.row(container_key, name));
        if !blob.extras.is_empty() {
            rows.put(Table::Blob, &[key, 0], &blob.extras_row(container_key, name));
        } else if had_extras {
            rows.remove(Table::Blob, &[key, 0]);
        }

        if let Some(container) = self.containers.get_mut(&container_key) {
            container.blobs.insert(name.into(), blob);
        }
        if let Some(set) = staged {
            self.detach_set(set, rows);
        }
        Ok(Outcome::Blob(version))
    }

    fn append(
        &mut self,
        now: Timestamp,
        (container, name): (&str, &str),
        condition: &Condition,
        base: u64,
        content: &Manifest,
        rows: &mut Rows,
    ) -> Reply {
        let found =
            self.container_mut(container)?.1.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(found.version))?;

        let grows = found.appended().is_some() && found.content.length <= content.length;
        if found.version.etag != base || !grows {
            return Err(RefusalCode::Fenced.into());
        }

        let outcome = self.change(now, container, name, &Condition::default(), rows, |blob| {
            blob.content = *content;
            for extra in &mut blob.extras {
                if let BlobExtra::Append { blocks } = extra {
                    *blocks = blocks.saturating_add(1);
                }
            }
        })?;

        let (container_key, container) = self.container_mut(container)?;
        if let Some(blob) = container.blobs.get(name) {
            rows.put(Table::Blob, &[blob.key, 0], &blob.extras_row(container_key, name));
        }
        Ok(outcome)
    }

    fn change(
        &mut self,
        now: Timestamp,
        container: &str,
        name: &str,
        condition: &Condition,
        rows: &mut Rows,
        edit: impl FnOnce(&mut Blob),
    ) -> Reply {
        let found =
            self.container_mut(container)?.1.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(found.version))?;

        // Allocate the new version (ETag) only after the checks, so that a refusal does not advance
        // the counter.
        let version = self.new_version(now);
        let (container_key, container) = self.container_mut(container)?;

        let mut had_lease = false;
        let changed = container.blobs.change(name, |blob| {
            edit(blob);
            blob.version = version;
            // Remove an expired lease, so that its holder cannot renew it after another client has
            // written the blob.
            had_lease = blob.lease().is_some_and(|lease| !lease.is_active(now));
            if had_lease {
                blob.set_lease(None);
            }
        });
        let blob = changed.ok_or(RefusalCode::BlobNotFound)?;

        if had_lease {
            if blob.extras.is_empty() {
                rows.remove(Table::Blob, &[blob.key, 0])
            } else {
                rows.put(Table::Blob, &[blob.key, 0], &blob.extras_row(container_key, name))
            }
        }
        rows.put(Table::Blob, &[blob.key], &blob.row(container_key, name));
        Ok(Outcome::Blob(version))
    }

    fn stage(
        &mut self,
        now: Timestamp,
        container_name: &str,
        name: &str,
        id: &str,
        content: &Manifest,
        rows: &mut Rows,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container_name)?;
        let known = container.staged.get(name).copied();
        if let Some(set) = known.and_then(|set| self.sets.get(&set)) {
            if set.blocks.keys().next().is_some_and(|other| other.len() != id.len()) {
                let detail = "all block ids of a blob must have the same length";
                return Err(Refusal::from(RefusalCode::InvalidBlobOrBlock).because(detail));
            }
            if set.blocks.len() >= STAGED_MAX && !set.blocks.contains_key(id) {
                let detail = format!("a blob can have at most {STAGED_MAX} uncommitted blocks");
                return Err(Refusal::from(RefusalCode::InvalidBlobOrBlock).because(detail));
            }
        }

        let set_key = match known {
            Some(key) => key,
            None => self.draw(),
        };
        let generation = self.draw();
        if known.is_none()
            && let Some(container) = self.containers.get_mut(&container_key)
        {
            container.staged.insert(name.into(), set_key);
        }

        let set = self.sets.entry(set_key).or_insert_with(|| BlockSet {
            container: container_key,
            blob: name.into(),
            generation,
            last: now,
            blocks: BTreeMap::new(),
        });

        self.by_age.remove(&(set.last, set_key));
        set.last = now;
        set.generation = generation;
        self.by_age.insert((now, set_key));

        // A replaced block keeps its row key. A new block uses the generation number as its key,
        // because that number is never reused.
        let n = set.blocks.get(id).map_or(generation, |block| block.n);
        rows.put(Table::Block, &[set_key], &set.row(false));
        rows.put(Table::Block, &[set_key, n], &BlockRow { id: id.into(), content: *content });
        set.blocks.insert(id.into(), Block { n, content: *content });
        Ok(Outcome::Blob(Version { etag: generation, modified: now }))
    }
}

struct NewBlob<'a> {
    content: &'a Manifest,
    headers: &'a Headers,
    metadata: &'a super::Metadata,
    composed: Option<&'a Composed>,
    extras: &'a [BlobExtra],
}

fn check_container(condition: &Condition, container: &Container) -> Result<(), RefusalCode> {
    condition.judge(Some(container.version)).map_err(|_| RefusalCode::ConditionNotMet)
}
