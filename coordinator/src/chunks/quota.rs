//! Holds each person to the storage limit before a write is proposed.
//!
//! Ordinary files count with their lengths. Snapshots and results (*trees*) count with their
//! distinct chunks, which only the chunk store knows. Chunks are counted only for a person whose
//! lengths add up to more than the limit.
//!
//! A tree on its way holds a [`QuotaReservation`], so that concurrent writes do not all take the
//! same room. Coordinators do not know each other's reservations: writes through several of them at
//! the same moment can exceed the limit, and later writes are then refused.

mod distinct_chunks;

use crate::clock;
use crate::engine::Engine;
use crate::folder_snapshots::free_quota;
use distinct_chunks::DistinctChunks;
use lote_core::state::Refusal;
use lote_core::state::blobs::BlobAction;
use lote_shared::chunks::{ChunkStore, Manifest};
use lote_types::model::AccountId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The least time between two searches for a person's unused trees, because each search reads all
/// jobs.
const FREE_INTERVAL: Duration = Duration::from_secs(5);

pub struct StorageQuota {
    engine: Engine,
    chunks: ChunkStore,
    ledgers: Mutex<BTreeMap<Payer, Arc<tokio::sync::Mutex<QuotaLedger>>>>,
}

/// A person, in the account in which the files count.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Payer {
    pub account: AccountId,
    pub person: String,
}

/// Keeps the room for a write until it is dropped.
#[derive(Debug, Default)]
pub struct QuotaReservation {
    _addition: Option<Arc<Addition>>,
}

#[derive(Debug, Clone, Copy)]
enum Addition {
    Bytes(u64),
    Tree(Manifest),
}

#[derive(Default)]
struct QuotaLedger {
    reserved: Vec<Weak<Addition>>,
    tally: DistinctChunks,
    /// The monotonic time from which unused trees may be searched again.
    next_freeing: Duration,
}

/// The container and the name of the blob that a write replaces.
type Replaced<'a> = Option<(&'a str, &'a str)>;

impl StorageQuota {
    pub fn new(engine: Engine, chunks: ChunkStore) -> StorageQuota {
        StorageQuota { engine, chunks, ledgers: Mutex::default() }
    }

    /// The bytes that count towards a person's limit.
    pub async fn used(&self, payer: &Payer) -> u64 {
        self.measure(payer, &mut *self.ledger(payer).lock().await, &[], None).await
    }

    /// Admits an action whose content is in the chunk store. Keep the reservation until the action
    /// is applied.
    pub async fn admit(
        &self,
        account: AccountId,
        action: &BlobAction,
    ) -> Result<QuotaReservation, Refusal> {
        let action = if let BlobAction::Holding { action, .. } = action { action } else { action };
        let write = self.engine.read(|cluster| {
            let (container, growth) = cluster.blobs().growth(account, action)?;
            Some((
                Payer { account, person: container.owner_name()?.to_owned() },
                container.holds_trees(),
                growth,
            ))
        });
        let Some((payer, is_tree, growth)) = write else { return Ok(QuotaReservation::default()) };

        match action {
            BlobAction::Put { container, blob, content, .. }
            | BlobAction::PutWith { container, blob, content, .. }
                if is_tree =>
            {
                self.reserve(&payer, Addition::Tree(*content), Some((container, blob))).await
            }
            BlobAction::Stage { content, .. } | BlobAction::Append { content, .. } if is_tree => {
                self.reserve(&payer, Addition::Tree(*content), None).await
            }
            // An ordinary file needs no reservation, because `apply` counts those too.
            _ => self.reserve_bytes(&payer, growth).await.map(|_| QuotaReservation::default()),
        }
    }

    /// Reserves the room for a blob of this length, before its content is uploaded.
    pub(crate) async fn reserve_blob(
        &self,
        (account, container, blob): (AccountId, &str, &str),
        length: u64,
    ) -> Result<QuotaReservation, Refusal> {
        let found = self.engine.read(|cluster| {
            let person =
                cluster.blobs().container(account, container).ok()?.owner_name()?.to_owned();
            Some((Payer { account, person }, cluster.blobs().bytes_under(account, container, blob)))
        });
        let Some((payer, replaced)) = found else { return Ok(QuotaReservation::default()) };
        self.reserve_bytes(&payer, length.saturating_sub(replaced)).await
    }

    /// Reserves the room for content that is not uploaded yet.
    pub(crate) async fn reserve_bytes(
        &self,
        payer: &Payer,
        bytes: u64,
    ) -> Result<QuotaReservation, Refusal> {
        self.reserve(payer, Addition::Bytes(bytes), None).await
    }

    async fn reserve(
        &self,
        payer: &Payer,
        addition: Addition,
        replaced: Replaced<'_>,
    ) -> Result<QuotaReservation, Refusal> {
        let is_limited = self
            .engine
            .read(|cluster| cluster.limits_storage() && cluster.counts_distinct_chunks());
        if !is_limited || addition.length() == 0 {
            return Ok(QuotaReservation::default());
        }

        let mut ledger = self.ledger(payer).lock_owned().await;
        let mut verdict = self.check_limit(payer, &mut ledger, addition, replaced).await;
        if verdict.is_err() && clock::monotonic() >= ledger.next_freeing {
            free_quota::delete_unused_of(&self.engine, payer.account, &payer.person).await;
            ledger.next_freeing = clock::monotonic() + FREE_INTERVAL;
            verdict = self.check_limit(payer, &mut ledger, addition, replaced).await;
        }
        if let Err(mut refusal) = verdict {
            refusal.detail.push_str(free_quota::QUOTA_HINT);
            return Err(refusal);
        }

        let addition = Arc::new(addition);
        ledger.reserved.retain(|reserved| reserved.strong_count() > 0);
        ledger.reserved.push(Arc::downgrade(&addition));
        Ok(QuotaReservation { _addition: Some(addition) })
    }

    async fn check_limit(
        &self,
        payer: &Payer,
        ledger: &mut QuotaLedger,
        addition: Addition,
        replaced: Replaced<'_>,
    ) -> Result<(), Refusal> {
        let check = |bytes| self.engine.read(|cluster| cluster.check_storage(&payer.person, bytes));
        // Read the reservations before the state, so that a write that is applied in between is not
        // missed.
        let reserved: Vec<Addition> =
            ledger.reserved.iter().filter_map(|weak| Some(*weak.upgrade()?)).collect();
        let additions = [&reserved[..], &[addition]].concat();

        let stored =
            self.engine.read(|cluster| cluster.blobs().bytes_of(payer.account, &payer.person));
        if check(additions.iter().map(Addition::length).fold(stored, u64::saturating_add)).is_ok() {
            return Ok(());
        }

        let after = self.measure(payer, ledger, &additions, replaced).await;
        let Err(refusal) = check(after) else { return Ok(()) };

        // A person who is over the limit may still write a tree that takes no room.
        let is_free = matches!(addition, Addition::Tree(_))
            && after <= self.measure(payer, ledger, &reserved, None).await;
        if is_free { Ok(()) } else { Err(refusal) }
    }

    /// The bytes that a person would have with these additions.
    async fn measure(
        &self,
        payer: &Payer,
        ledger: &mut QuotaLedger,
        additions: &[Addition],
        replaced: Replaced<'_>,
    ) -> u64 {
        let Payer { account, person } = payer;
        let (mut bytes, mut trees) = self.engine.read(|cluster| {
            let blobs = cluster.blobs();
            if !cluster.counts_distinct_chunks() {
                return (blobs.bytes_of(*account, person), Vec::new());
            }
            (
                blobs.file_bytes_of(*account, person),
                blobs.tree_contents_of(*account, person, replaced),
            )
        });

        for addition in additions {
            match addition {
                Addition::Bytes(length) => bytes = bytes.saturating_add(*length),
                Addition::Tree(content) => trees.push(*content),
            }
        }

        let total_length = trees.iter().map(|tree| tree.length).fold(0, u64::saturating_add);
        let store = self.chunks.clone();
        let mut tally = std::mem::take(&mut ledger.tally);
        let counted =
            tokio::task::spawn_blocking(move || (tally.measure(&store, &trees), tally)).await;
        let (distinct, tally) =
            counted.unwrap_or_else(|_| (total_length, DistinctChunks::default()));
        ledger.tally = tally;
        bytes.saturating_add(distinct)
    }

    fn ledger(&self, payer: &Payer) -> Arc<tokio::sync::Mutex<QuotaLedger>> {
        Arc::clone(self.ledgers.lock().entry(payer.clone()).or_default())
    }
}

impl Addition {
    fn length(&self) -> u64 {
        match self {
            Addition::Bytes(bytes) => *bytes,
            Addition::Tree(content) => content.length,
        }
    }
}
