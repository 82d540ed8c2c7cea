//! Applying actions to one account's containers and blobs.

use super::super::persistence::keys;
use super::super::persistence::keys::StoreTable;
use super::super::reply::{CommandOutcome, RecordVersion, Refusal, RefusalCode, Reply};
use super::super::{Precondition, WriteBatch};
use super::blob_map::BlobMap;
use super::leases::{self, LeaseChange, LeaseTarget};
use super::records::{
    BlobContainer, BlobExtra, BlobRecord, BlobTableRow, BlockRow, BlockSet, Headers, StagedBlock,
    encode,
};
use super::{
    ACCOUNT_ROW, AccountBlobs, BlobAction, BlockListBasis, COPIES_MAX, SERVICE_ROW, STAGED_MAX,
};
use lote_types::content::Manifest;
use lote_types::model::{AccountId, Timestamp};
use std::collections::BTreeMap;

/// A blob of an account, as commands name it.
#[derive(Clone, Copy)]
struct BlobPath<'a> {
    container: &'a str,
    name: &'a str,
}

/// The destination of row writes: the account, and the batch of the current log entry.
pub(super) struct BlobRowWriter<'a> {
    pub account: AccountId,
    pub batch: &'a mut WriteBatch,
}

impl BlobRowWriter<'_> {
    pub fn put(&mut self, table: StoreTable, numbers: &[u64], row: &impl BlobTableRow) {
        self.batch.writes.push((self.key(table, numbers), Some(encode(row))));
    }

    fn put_account_row(&mut self, suffix: u8, row: &impl BlobTableRow) {
        let key = keys::key(self.account, StoreTable::Container, &[suffix]).into_vec();
        self.batch.writes.push((key, Some(encode(row))));
    }

    pub fn remove(&mut self, table: StoreTable, numbers: &[u64]) {
        self.batch.writes.push((self.key(table, numbers), None));
    }

    pub fn remove_blob(&mut self, blob: &BlobRecord) {
        self.remove(StoreTable::Blob, &[blob.key]);
        if !blob.extras.is_empty() {
            self.remove(StoreTable::Blob, &[blob.key, 0]);
        }
    }

    fn key(&self, table: StoreTable, numbers: &[u64]) -> Vec<u8> {
        let suffix: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
        keys::key(self.account, table, &suffix).into_vec()
    }
}

impl AccountBlobs {
    pub(super) fn apply(
        &mut self,
        account: AccountId,
        now: Timestamp,
        action: &BlobAction,
        batch: &mut WriteBatch,
    ) -> Reply {
        let previous_counter = self.counter;
        let mut rows = BlobRowWriter { account, batch };
        let reply = self.apply_under_lease(now, action, &mut rows);

        if self.counter != previous_counter {
            rows.put(StoreTable::Container, &[], &self.counter);
        }
        reply
    }

    /// Applies an action, unless it conflicts with a lease that the client does not hold.
    fn apply_under_lease(
        &mut self,
        now: Timestamp,
        action: &BlobAction,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (lease, action) = match action {
            BlobAction::Holding { lease, action } => (Some(*lease), &**action),
            action => (None, action),
        };
        self.check_lease(now, lease, action)?;
        self.apply_action(now, action, rows)
    }

    fn apply_action(
        &mut self,
        now: Timestamp,
        action: &BlobAction,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        match action {
            BlobAction::Holding { .. } => Err(RefusalCode::InternalError.into()),
            BlobAction::Lease { container, blob: Some(blob), condition, change } => {
                self.lease_blob(now, BlobPath { container, name: blob }, condition, *change, rows)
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
                let new_blob = NewBlob {
                    content,
                    headers,
                    metadata,
                    composed: composed.as_ref(),
                    extras: &[],
                };
                self.put_blob(now, container, blob, condition, new_blob, rows)
            }
            BlobAction::Stage { container, blob, id, content } => {
                self.stage_block(now, container, blob, id, content, rows)
            }
            BlobAction::Delete { container, blob, condition } => {
                self.delete_blob(container, blob, condition, rows)
            }
            BlobAction::SetMetadata { container, blob, condition, metadata } => {
                self.change_blob(now, container, blob, condition, rows, |blob| {
                    blob.metadata = metadata.clone().into();
                })
            }
            BlobAction::SwapMetadata { container, blob, base, before, metadata, keeps_etag } => {
                let swap = MetadataSwap { base: *base, before, metadata, keeps_etag: *keeps_etag };
                self.swap_metadata(now, container, blob, swap, rows)
            }
            BlobAction::SetHeaders { container, blob, condition, headers } => {
                self.change_blob(now, container, blob, condition, rows, |blob| {
                    blob.set_headers(headers)
                })
            }
            BlobAction::Sweep => Ok(CommandOutcome::Continued { more: self.sweep(now, rows) }),
            BlobAction::ContainerPolicies { name, condition, policies } => {
                self.change_container(now, name, condition, rows, |rows, key, container| {
                    container.policies.clone_from(policies);
                    store_policies(rows, key, container);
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
                let new_blob = NewBlob { content, headers, metadata, composed: None, extras };
                self.put_blob(now, container, blob, condition, new_blob, rows)
            }
            BlobAction::Copies { copies } => self.set_copies(*copies, rows),
            BlobAction::Service { parts } => {
                self.service_properties.extend(parts.iter().cloned());
                rows.put_account_row(SERVICE_ROW, &self.service_properties);
                Ok(CommandOutcome::Done)
            }
            BlobAction::Append { container, blob, condition, base, content } => self.append_block(
                now,
                BlobPath { container, name: blob },
                condition,
                *base,
                content,
                rows,
            ),
        }
    }

    /// Refuses a change to a blob or container that another client has leased.
    fn check_lease(
        &mut self,
        now: Timestamp,
        lease_id: Option<u128>,
        action: &BlobAction,
    ) -> Result<(), Refusal> {
        let (container, blob, requires_lease_id) = match action {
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
            Some(blob) => {
                (container.blobs.get(blob.as_str()).and_then(BlobRecord::lease), LeaseTarget::Blob)
            }
            None => (container.lease.as_ref(), LeaseTarget::Container),
        };

        leases::check(lease, lease_id, (kind, requires_lease_id), now)
            .map_err(|code| RefusalCode::Lease(code).into())
    }

    fn lease_blob(
        &mut self,
        now: Timestamp,
        BlobPath { container, name }: BlobPath<'_>,
        condition: &Precondition,
        change: LeaseChange,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container)?;
        let existing = container.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(existing.version))?;

        let (lease, seconds) = leases::apply_change(existing.lease().copied(), change, now)
            .map_err(RefusalCode::Lease)?;
        let changed = container.blobs.change(name, |blob| blob.set_lease(lease));
        let blob = changed.ok_or(RefusalCode::BlobNotFound)?;

        if blob.extras.is_empty() {
            rows.remove(StoreTable::Blob, &[blob.key, 0])
        } else {
            rows.put(StoreTable::Blob, &[blob.key, 0], &blob.extras_row(container_key, name))
        }
        Ok(CommandOutcome::Leased { version: blob.version, seconds })
    }

    fn lease_container(
        &mut self,
        now: Timestamp,
        name: &str,
        condition: &Precondition,
        change: LeaseChange,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (key, container) = self.container_mut(name)?;
        check_container(condition, container)?;

        let (lease, seconds) =
            leases::apply_change(container.lease, change, now).map_err(RefusalCode::Lease)?;
        container.lease = lease;

        match &container.lease {
            Some(lease) => rows.put(StoreTable::Container, &[key, 1], lease),
            None => rows.remove(StoreTable::Container, &[key, 1]),
        }
        Ok(CommandOutcome::Leased { version: container.version, seconds })
    }

    fn set_copies(&mut self, copies: u8, rows: &mut BlobRowWriter) -> Reply {
        if !(1..=COPIES_MAX).contains(&copies) {
            let reason = format!("copies is {copies}; it must be 1 to {COPIES_MAX}");
            return Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        }

        self.copies = Some(copies);
        rows.put_account_row(ACCOUNT_ROW, &copies);
        Ok(CommandOutcome::Done)
    }

    fn next_number(&mut self) -> u64 {
        // Skip 0, which means "no key" and "no generation".
        self.counter = self.counter.max(1).saturating_add(1);
        self.counter
    }

    fn new_version(&mut self, now: Timestamp) -> RecordVersion {
        RecordVersion { etag: self.next_number(), modified: now }
    }

    fn container_mut(&mut self, name: &str) -> Result<(u64, &mut BlobContainer), Refusal> {
        let key = *self.container_keys.get(name).ok_or(RefusalCode::ContainerNotFound)?;
        let container = self.containers.get_mut(&key).ok_or(RefusalCode::ContainerNotFound)?;
        Ok((key, container))
    }

    fn change_container(
        &mut self,
        now: Timestamp,
        name: &str,
        condition: &Precondition,
        rows: &mut BlobRowWriter,
        edit: impl FnOnce(&mut BlobRowWriter, u64, &mut BlobContainer),
    ) -> Reply {
        check_container(condition, self.container_mut(name)?.1)?;

        let version = self.new_version(now);
        let (key, container) = self.container_mut(name)?;
        edit(rows, key, container);
        container.version = version;
        rows.put(StoreTable::Container, &[key], &container.row(false));
        Ok(CommandOutcome::Record(version))
    }

    fn create_container(
        &mut self,
        now: Timestamp,
        name: &str,
        metadata: &super::Metadata,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        if self.container_keys.contains_key(name) {
            return Err(RefusalCode::ContainerAlreadyExists.into());
        }

        let key = self.next_number();
        let version = self.new_version(now);
        let container = BlobContainer {
            name: name.into(),
            created: now,
            version,
            metadata: metadata.clone(),
            policies: Vec::new(),
            lease: None,
            blobs: BlobMap::default(),
            staged: BTreeMap::new(),
        };

        rows.put(StoreTable::Container, &[key], &container.row(false));
        self.containers.insert(key, container);
        self.container_keys.insert(name.into(), key);
        Ok(CommandOutcome::Record(version))
    }

    fn delete_container(
        &mut self,
        name: &str,
        condition: &Precondition,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (key, container) = self.container_mut(name)?;
        check_container(condition, container)?;

        rows.put(StoreTable::Container, &[key], &container.row(true));
        self.container_keys.remove(name);
        self.detached_containers.insert(key);
        Ok(CommandOutcome::Done)
    }

    fn put_blob(
        &mut self,
        now: Timestamp,
        container_name: &str,
        name: &str,
        condition: &Precondition,
        new_blob: NewBlob,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container_name)?;
        let old = container.blobs.get(name);
        let old_key = old.map(|old| old.key);
        let created = old.map_or(now, |old| old.created);
        let old_version = old.map(|old| old.version);
        let had_extras = old.is_some_and(|old| !old.extras.is_empty());
        // An active lease survives its holder's write. Any other write clears the lease.
        let lease = old.and_then(BlobRecord::lease).filter(|lease| lease.is_active(now)).copied();
        let staged = container.staged.get(name).copied();

        condition.check_blob(old_version)?;
        if let Some(composed) = new_blob.composed {
            let generation =
                staged.and_then(|set| self.block_sets.get(&set)).map_or(0, |set| set.generation);
            let base_changed =
                composed.base.is_some() && composed.base != old_version.map(|old| old.etag);
            if composed.generation != generation || base_changed {
                return Err(RefusalCode::Fenced.into());
            }
        }

        let key = match old_key {
            Some(key) => key,
            None => self.next_number(),
        };
        let version = self.new_version(now);
        let mut blob = BlobRecord {
            key,
            created,
            version,
            content: *new_blob.content,
            blocks: new_blob.composed.map(|composed| Box::new(composed.list)),
            metadata: new_blob.metadata.clone().into(),
            content_md5: None,
            other_headers: None,
            extras: new_blob.extras.into(),
        };

        blob.set_headers(new_blob.headers);
        if lease.is_some() {
            blob.set_lease(lease);
        }

        rows.put(StoreTable::Blob, &[key], &blob.row(container_key, name));
        if !blob.extras.is_empty() {
            rows.put(StoreTable::Blob, &[key, 0], &blob.extras_row(container_key, name));
        } else if had_extras {
            rows.remove(StoreTable::Blob, &[key, 0]);
        }

        if let Some(container) = self.containers.get_mut(&container_key) {
            container.blobs.insert(name.into(), blob);
        }
        if let Some(set) = staged {
            self.detach_set(set, rows);
        }
        Ok(CommandOutcome::Blob(version))
    }

    fn delete_blob(
        &mut self,
        container: &str,
        name: &str,
        condition: &Precondition,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (_, container) = self.container_mut(container)?;
        let existing = container.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(existing.version))?;

        rows.remove_blob(existing);
        container.blobs.remove(name);
        Ok(CommandOutcome::Done)
    }

    /// Replaces a blob's metadata, if the blob still has the ETag and the metadata that the
    /// proposer saw.
    fn swap_metadata(
        &mut self,
        now: Timestamp,
        container_name: &str,
        name: &str,
        swap: MetadataSwap,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container_name)?;
        let existing = container.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        if existing.version.etag != swap.base || existing.metadata[..] != swap.before[..] {
            return Err(RefusalCode::ConditionNotMet.into());
        }

        let edit = |blob: &mut BlobRecord| blob.metadata = swap.metadata.clone().into();
        if !swap.keeps_etag {
            let no_condition = Precondition::default();
            return self.change_blob(now, container_name, name, &no_condition, rows, edit);
        }

        let blob = container.blobs.change(name, edit).ok_or(RefusalCode::BlobNotFound)?;
        rows.put(StoreTable::Blob, &[blob.key], &blob.row(container_key, name));
        Ok(CommandOutcome::Blob(blob.version))
    }

    fn append_block(
        &mut self,
        now: Timestamp,
        BlobPath { container, name }: BlobPath<'_>,
        condition: &Precondition,
        base: u64,
        content: &Manifest,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let existing =
            self.container_mut(container)?.1.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(existing.version))?;

        let grows = existing.appended().is_some() && existing.content.length <= content.length;
        if existing.version.etag != base || !grows {
            return Err(RefusalCode::Fenced.into());
        }

        let outcome =
            self.change_blob(now, container, name, &Precondition::default(), rows, |blob| {
                blob.content = *content;
                for extra in &mut blob.extras {
                    if let BlobExtra::Append { blocks } = extra {
                        *blocks = blocks.saturating_add(1);
                    }
                }
            })?;

        let (container_key, container) = self.container_mut(container)?;
        if let Some(blob) = container.blobs.get(name) {
            rows.put(StoreTable::Blob, &[blob.key, 0], &blob.extras_row(container_key, name));
        }
        Ok(outcome)
    }

    fn change_blob(
        &mut self,
        now: Timestamp,
        container: &str,
        name: &str,
        condition: &Precondition,
        rows: &mut BlobRowWriter,
        edit: impl FnOnce(&mut BlobRecord),
    ) -> Reply {
        let existing =
            self.container_mut(container)?.1.blobs.get(name).ok_or(RefusalCode::BlobNotFound)?;
        condition.check_blob(Some(existing.version))?;

        // Allocate the new version (ETag) only after the checks, so that a refusal does not advance
        // the counter.
        let version = self.new_version(now);
        let (container_key, container) = self.container_mut(container)?;

        let mut had_expired_lease = false;
        let changed = container.blobs.change(name, |blob| {
            edit(blob);
            blob.version = version;
            // Remove an expired lease, so that its holder cannot renew it after another client has
            // written the blob.
            had_expired_lease = blob.lease().is_some_and(|lease| !lease.is_active(now));
            if had_expired_lease {
                blob.set_lease(None);
            }
        });
        let blob = changed.ok_or(RefusalCode::BlobNotFound)?;

        if had_expired_lease {
            if blob.extras.is_empty() {
                rows.remove(StoreTable::Blob, &[blob.key, 0])
            } else {
                rows.put(StoreTable::Blob, &[blob.key, 0], &blob.extras_row(container_key, name))
            }
        }
        rows.put(StoreTable::Blob, &[blob.key], &blob.row(container_key, name));
        Ok(CommandOutcome::Blob(version))
    }

    fn stage_block(
        &mut self,
        now: Timestamp,
        container_name: &str,
        name: &str,
        id: &str,
        content: &Manifest,
        rows: &mut BlobRowWriter,
    ) -> Reply {
        let (container_key, container) = self.container_mut(container_name)?;
        let existing_set = container.staged.get(name).copied();
        if let Some(set) = existing_set.and_then(|set| self.block_sets.get(&set)) {
            if set.blocks.keys().next().is_some_and(|other| other.len() != id.len()) {
                let detail = "all block ids of a blob must have the same length";
                return Err(Refusal::from(RefusalCode::InvalidBlobOrBlock).because(detail));
            }
            if set.blocks.len() >= STAGED_MAX && !set.blocks.contains_key(id) {
                let detail = format!("a blob can have at most {STAGED_MAX} uncommitted blocks");
                return Err(Refusal::from(RefusalCode::InvalidBlobOrBlock).because(detail));
            }
        }

        let set_key = match existing_set {
            Some(key) => key,
            None => self.next_number(),
        };
        let generation = self.next_number();
        if existing_set.is_none()
            && let Some(container) = self.containers.get_mut(&container_key)
        {
            container.staged.insert(name.into(), set_key);
        }

        let set = self.block_sets.entry(set_key).or_insert_with(|| BlockSet {
            container: container_key,
            blob: name.into(),
            generation,
            last_staged: now,
            blocks: BTreeMap::new(),
        });

        self.block_sets_by_age.remove(&(set.last_staged, set_key));
        set.last_staged = now;
        set.generation = generation;
        self.block_sets_by_age.insert((now, set_key));

        // A replaced block keeps its row key. A new block uses the generation number as its key,
        // because that number is never reused.
        let number = set.blocks.get(id).map_or(generation, |block| block.number);
        rows.put(StoreTable::Block, &[set_key], &set.row(false));
        rows.put(
            StoreTable::Block,
            &[set_key, number],
            &BlockRow { id: id.into(), content: *content },
        );
        set.blocks.insert(id.into(), StagedBlock { number, content: *content });
        Ok(CommandOutcome::Blob(RecordVersion { etag: generation, modified: now }))
    }
}

struct NewBlob<'a> {
    content: &'a Manifest,
    headers: &'a Headers,
    metadata: &'a super::Metadata,
    composed: Option<&'a BlockListBasis>,
    extras: &'a [BlobExtra],
}

/// The arguments of [`BlobAction::SwapMetadata`].
struct MetadataSwap<'a> {
    base: u64,
    before: &'a super::Metadata,
    metadata: &'a super::Metadata,
    keeps_etag: bool,
}

fn store_policies(rows: &mut BlobRowWriter, key: u64, container: &BlobContainer) {
    if container.policies.is_empty() {
        rows.remove(StoreTable::Container, &[key, 0])
    } else {
        rows.put(StoreTable::Container, &[key, 0], &container.policies)
    }
}

fn check_container(condition: &Precondition, container: &BlobContainer) -> Result<(), RefusalCode> {
    condition.judge(Some(container.version)).map_err(|_| RefusalCode::ConditionNotMet)
}
