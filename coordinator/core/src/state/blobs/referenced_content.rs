//! Lists all referenced content in bounded pages, for the garbage collection and repair of chunks.
//!
//! The state changes between pages. Content that is committed from staged blocks is not missed: an
//! account's blocks come before its blobs. A blob that is composed from its own committed blocks
//! stays in its place. Any other operation that gives old content a new name must first adopt the
//! chunks, which resets their age so that the garbage collector keeps them.

use super::{AccountBlobs, BlobCatalog};
use lote_types::content::Manifest;
use lote_types::model::AccountId;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Where the next page begins; the default is the first page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestCursor {
    /// The account at which to continue; `None` before the first account.
    account: Option<AccountId>,
    phase: ManifestPhase,
    /// The block set or container at which to continue.
    key: u64,
    /// The name of the last listed block or blob in the block set or container `key`.
    after: Option<Box<str>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum ManifestPhase {
    #[default]
    Blocks,
    Blobs,
}

/// Content that a blob or a staged block refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReferencedContent {
    pub content: Manifest,
    pub account: AccountId,
    pub container: Arc<str>,
    /// The name of the blob that has this content, or for which the block was staged.
    pub blob: Arc<str>,
    /// See [`BlobCatalog::requested_copies`].
    pub copies: Option<u8>,
}

/// The page being filled, with its remaining capacity.
struct ManifestPageBuilder {
    remaining: usize,
    /// The number of copies that the account requests.
    copies: Option<u8>,
    items: Vec<ReferencedContent>,
}

impl BlobCatalog {
    /// Returns the manifests of about `limit` records starting at `cursor`, and the cursor of the
    /// next page if there is one.
    pub fn manifests(
        &self,
        cursor: &ManifestCursor,
        limit: usize,
    ) -> (Vec<ReferencedContent>, Option<ManifestCursor>) {
        let mut page = ManifestPageBuilder { remaining: limit, copies: None, items: Vec::new() };
        let mut cursor = cursor.clone();
        let first = cursor.account.map_or(Bound::Unbounded, Bound::Included);

        for (account, account_blobs) in self.accounts.range((first, Bound::Unbounded)) {
            if cursor.account != Some(*account) {
                cursor = ManifestCursor { account: Some(*account), ..ManifestCursor::default() };
            }
            page.copies = account_blobs.copies;
            if let Some(next) = account_blobs.manifests(&cursor, &mut page) {
                return (page.items, Some(next));
            }
        }
        (page.items, None)
    }
}

impl AccountBlobs {
    fn manifests(
        &self,
        cursor: &ManifestCursor,
        page: &mut ManifestPageBuilder,
    ) -> Option<ManifestCursor> {
        let mut cursor = cursor.clone();
        if cursor.phase == ManifestPhase::Blocks {
            for (key, set) in self.block_sets.range(cursor.key..) {
                let container =
                    self.containers.get(&set.container).map_or("", |container| &container.name);
                let names = (container, Some(&*set.blob));
                let next = page
                    .fill(*key, names, &set.blocks, &cursor, |block| [Some(block.content), None]);
                if next.is_some() {
                    return next;
                }
            }
            cursor = ManifestCursor {
                account: cursor.account,
                phase: ManifestPhase::Blobs,
                key: 0,
                after: None,
            };
        }

        for (key, container) in self.containers.range(cursor.key..) {
            let next =
                page.fill(*key, (&container.name, None), &container.blobs, &cursor, |blob| {
                    [Some(blob.content), blob.blocks.as_deref().copied()]
                });
            if next.is_some() {
                return next;
            }
        }

        None
    }
}

impl ManifestPageBuilder {
    /// Fills the page from one block set or container, and returns a cursor if entries remain.
    /// `names` has the container's name and, for a block set, the blob's name.
    fn fill<T>(
        &mut self,
        key: u64,
        names: (&str, Option<&str>),
        records: &BTreeMap<Box<str>, T>,
        cursor: &ManifestCursor,
        contents: impl Fn(&T) -> [Option<Manifest>; 2],
    ) -> Option<ManifestCursor> {
        let mut after = cursor.after.clone().filter(|_| cursor.key == key);
        if self.remaining == 0 {
            return Some(ManifestCursor {
                account: cursor.account,
                phase: cursor.phase,
                key,
                after,
            });
        }

        self.remaining -= 1;
        let container = Arc::from(names.0);
        let staged_for = names.1.map(Arc::from);
        let account = cursor.account.unwrap_or_default();
        let bound = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);

        for (name, record) in records.range::<str, _>((bound, Bound::Unbounded)) {
            if self.remaining == 0 {
                // The cursor stores the last listed name, so it stays valid when entries are added
                // between pages.
                return Some(ManifestCursor {
                    account: cursor.account,
                    phase: cursor.phase,
                    key,
                    after,
                });
            }

            self.remaining -= 1;
            let copies = self.copies;
            let blob = staged_for.clone().unwrap_or_else(|| Arc::from(&**name));
            let contents = contents(record).into_iter().flatten();
            self.items.extend(contents.map(|content| {
                let container = Arc::clone(&container);
                let blob = Arc::clone(&blob);
                ReferencedContent { content, account, container, blob, copies }
            }));
            after = Some(name.clone());
        }

        None
    }
}
