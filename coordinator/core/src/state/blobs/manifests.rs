//! Lists all referenced content in bounded pages, for the garbage collection and repair of chunks.
//!
//! The state changes between pages. Content that is committed from staged blocks is not missed: an
//! account's blocks come before its blobs. A blob that is composed from its own committed blocks
//! stays in its place. Any other operation that gives old content a new name must first adopt the
//! chunks, which resets their age so that the garbage collector keeps them.

use super::{Blobs, COPIES_DEFAULT, Space};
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
    stage: Stage,
    /// The block set or container at which to continue.
    key: u64,
    /// The name of the last listed block or blob in the block set or container `key`.
    after: Option<Box<str>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Blocks,
    Blobs,
}

/// Content that a blob or a staged block refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Referred {
    pub content: Manifest,
    pub account: AccountId,
    pub container: Arc<str>,
    /// The name of the blob that has this content, or for which the block was staged.
    pub blob: Arc<str>,
    /// How many coordinators should store the content, if the cluster has that many.
    pub copies: u8,
}

/// The page being filled, with its remaining capacity.
struct Page {
    left: usize,
    /// The number of copies that the account requests.
    copies: u8,
    found: Vec<Referred>,
}

impl Blobs {
    /// Returns the manifests of about `max` records starting at `from`, and the cursor of the next
    /// page if there is one.
    pub fn manifests(
        &self,
        from: &ManifestCursor,
        max: usize,
    ) -> (Vec<Referred>, Option<ManifestCursor>) {
        let mut page = Page { left: max, copies: COPIES_DEFAULT, found: Vec::new() };
        let mut from = from.clone();
        let first = from.account.map_or(Bound::Unbounded, Bound::Included);

        for (account, space) in self.spaces.range((first, Bound::Unbounded)) {
            if from.account != Some(*account) {
                from = ManifestCursor { account: Some(*account), ..ManifestCursor::default() };
            }
            page.copies = space.copies.unwrap_or(COPIES_DEFAULT);
            if let Some(next) = space.manifests(&from, &mut page) {
                return (page.found, Some(next));
            }
        }
        (page.found, None)
    }
}

impl Space {
    fn manifests(&self, from: &ManifestCursor, page: &mut Page) -> Option<ManifestCursor> {
        let mut from = from.clone();
        if from.stage == Stage::Blocks {
            for (key, set) in self.sets.range(from.key..) {
                let container =
                    self.containers.get(&set.container).map_or("", |container| &container.name);
                let names = (container, Some(&*set.blob));
                let next =
                    page.take(*key, names, &set.blocks, &from, |block| [Some(block.content), None]);
                if next.is_some() {
                    return next;
                }
            }
            from =
                ManifestCursor { account: from.account, stage: Stage::Blobs, key: 0, after: None };
        }

        for (key, container) in self.containers.range(from.key..) {
            let next = page.take(*key, (&container.name, None), &container.blobs, &from, |blob| {
                [Some(blob.content), blob.blocks.as_deref().copied()]
            });
            if next.is_some() {
                return next;
            }
        }

        None
    }
}

impl Page {
    /// Fills the page from one block set or container, and returns a cursor if entries remain.
    /// `names` has the container's name and, for a block set, the blob's name.
    fn take<T>(
        &mut self,
        key: u64,
        names: (&str, Option<&str>),
        records: &BTreeMap<Box<str>, T>,
        from: &ManifestCursor,
        contents: impl Fn(&T) -> [Option<Manifest>; 2],
    ) -> Option<ManifestCursor> {
        let mut after = from.after.clone().filter(|_| from.key == key);
        if self.left == 0 {
            return Some(ManifestCursor { account: from.account, stage: from.stage, key, after });
        }

        self.left -= 1;
        let container = Arc::from(names.0);
        let staged_for = names.1.map(Arc::from);
        let account = from.account.unwrap_or_default();
        let bound = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);

        for (name, record) in records.range::<str, _>((bound, Bound::Unbounded)) {
            if self.left == 0 {
                // The cursor stores the last listed name, so it stays valid when entries are added
                // between pages.
                return Some(ManifestCursor {
                    account: from.account,
                    stage: from.stage,
                    key,
                    after,
                });
            }

            self.left -= 1;
            let copies = self.copies;
            let blob = staged_for.clone().unwrap_or_else(|| Arc::from(&**name));
            let contents = contents(record).into_iter().flatten();
            self.found.extend(contents.map(|content| {
                let container = Arc::clone(&container);
                let blob = Arc::clone(&blob);
                Referred { content, account, container, blob, copies }
            }));
            after = Some(name.clone());
        }

        None
    }
}
