//! Paginated listings of containers and blobs: sorted by name, filtered by prefix, and grouped by
//! delimiter.

use super::{BlobCatalog, BlobContainer, BlobRecord};
use crate::state::RefusalCode;
use lote_types::model::AccountId;
use std::ops::Bound;

/// Names that sort before this string are internal: requests cannot use them, and listings omit
/// them.
const FIRST_VISIBLE: &str = "$";

/// One entry of a blob listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlobListEntry<'a> {
    Blob(&'a str, &'a BlobRecord),
    /// A virtual directory: stands for all blobs whose names continue after the delimiter.
    Prefix(&'a str),
}

impl BlobListEntry<'_> {
    pub fn name(&self) -> &str {
        match self {
            BlobListEntry::Blob(name, _) | BlobListEntry::Prefix(name) => name,
        }
    }
}

/// Entries of one page, and the name at which the next page starts.
#[derive(Debug, PartialEq, Eq)]
pub struct BlobListPage<T> {
    pub items: Vec<T>,
    pub next: Option<String>,
}

impl BlobContainer {
    /// The blobs with this prefix, from the name `from` on.
    pub fn blobs_from(
        &self,
        prefix: String,
        from: &str,
    ) -> impl Iterator<Item = (&str, &BlobRecord)> + use<'_> {
        let entries =
            self.blobs.range::<str, _>((Bound::Included(from.max(&prefix)), Bound::Unbounded));
        entries
            .map(|(name, blob)| (&**name, blob))
            .take_while(move |(name, _)| name.starts_with(&prefix))
    }
}

/// Where one page of a search looks for blobs.
#[derive(Debug, Clone, Copy)]
pub struct BlobSearchRange<'a> {
    pub account: AccountId,
    pub only_container: Option<&'a str>,
    /// The previous page's `next`, which is `CONTAINER/NAME`. Empty for the first page.
    pub start: &'a str,
    /// The most blobs that the page may have.
    pub limit: usize,
}

impl BlobCatalog {
    /// All containers with this prefix, hidden ones too.
    pub fn containers_with<'a>(
        &'a self,
        account: AccountId,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a BlobContainer> {
        self.accounts.get(&account).into_iter().flat_map(move |account_blobs| {
            let names = account_blobs
                .container_keys
                .range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            names
                .take_while(move |(name, _)| name.starts_with(prefix))
                .filter_map(|(_, key)| account_blobs.containers.get(key))
        })
    }

    /// Lists the containers with this prefix, starting at `marker` (inclusive).
    pub fn list_containers(
        &self,
        account: AccountId,
        prefix: &str,
        marker: &str,
        limit: usize,
    ) -> BlobListPage<&BlobContainer> {
        let mut page = BlobListPage { items: Vec::new(), next: None };
        let Some(account_blobs) = self.accounts.get(&account) else { return page };

        let start = Bound::Included(prefix.max(marker).max(FIRST_VISIBLE));
        for (name, key) in account_blobs.container_keys.range::<str, _>((start, Bound::Unbounded)) {
            if !name.starts_with(prefix) {
                break;
            }
            if page.items.len() == limit {
                page.next = Some(name.to_string());
                break;
            }
            page.items.extend(account_blobs.containers.get(key));
        }
        page
    }

    /// Finds matching blobs in the containers that `is_visible` accepts. The page ends early when
    /// `should_stop`, which is called before each blob, returns true.
    pub fn search(
        &self,
        range: BlobSearchRange<'_>,
        mut should_stop: impl FnMut() -> bool,
        is_visible: impl Fn(&BlobContainer) -> bool,
        matches: impl Fn(&BlobContainer, &BlobRecord) -> bool,
    ) -> BlobListPage<(&BlobContainer, &str, &BlobRecord)> {
        let BlobSearchRange { account, only_container, start, limit } = range;
        // A container's name never has a slash.
        let (start_container, start_blob) = start.split_once('/').unwrap_or_default();
        let mut page = BlobListPage { items: Vec::new(), next: None };
        let Some(account_blobs) = self.accounts.get(&account) else { return page };

        let start = Bound::Included(only_container.unwrap_or(start_container).max(FIRST_VISIBLE));
        let names = account_blobs.container_keys.range::<str, _>((start, Bound::Unbounded));
        let names = names.take_while(|(name, _)| {
            only_container.is_none_or(|only_container| ***name == *only_container)
        });
        let containers = names.filter_map(|(_, key)| account_blobs.containers.get(key));

        for container in containers.filter(|container| is_visible(container)) {
            let start_blob = if *container.name == *start_container { start_blob } else { "" };
            for (name, blob) in
                container.blobs.range::<str, _>((Bound::Included(start_blob), Bound::Unbounded))
            {
                if page.items.len() == limit || should_stop() {
                    page.next = Some(format!("{}/{name}", container.name));
                    return page;
                }
                if matches(container, blob) {
                    page.items.push((container, name, blob));
                }
            }
        }

        page
    }

    /// Blobs of a container with this prefix, from `marker` on (which is itself listed). With a
    /// delimiter, names that contain it after the prefix are grouped into one prefix entry; the
    /// listing skips those blobs without reading them.
    pub fn list_blobs(
        &self,
        account: AccountId,
        container: &str,
        prefix: &str,
        delimiter: Option<&str>,
        marker: &str,
        limit: usize,
    ) -> Result<BlobListPage<BlobListEntry<'_>>, RefusalCode> {
        let blobs = &self.container(account, container)?.blobs;
        let mut page = BlobListPage { items: Vec::new(), next: None };
        let mut start = prefix.max(marker).to_owned();

        'seek: loop {
            let from = Bound::Included(start.as_str());
            for (name, blob) in blobs.range::<str, _>((from, Bound::Unbounded)) {
                let Some(rest) = name.strip_prefix(prefix) else { return Ok(page) };
                let directory = delimiter
                    .filter(|delimiter| !delimiter.is_empty())
                    .and_then(|delimiter| Some(rest.find(delimiter)? + delimiter.len()))
                    .map(|length| &name[..prefix.len() + length]);

                if page.items.len() == limit {
                    page.next = Some(directory.unwrap_or(name).to_owned());
                    return Ok(page);
                }

                let Some(directory) = directory else {
                    page.items.push(BlobListEntry::Blob(name, blob));
                    continue;
                };

                page.items.push(BlobListEntry::Prefix(directory));
                match after_prefix(directory) {
                    Some(after) => start = after,
                    None => return Ok(page),
                }
                continue 'seek;
            }
            return Ok(page);
        }
    }
}

/// Returns the smallest string that sorts after every string with this prefix.
fn after_prefix(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    while let Some(last) = text.pop() {
        let next = match last {
            // Skip the surrogate code points, which are not valid characters.
            '\u{D7FF}' => Some('\u{E000}'),
            last => char::from_u32(last as u32 + 1),
        };
        if let Some(next) = next {
            text.push(next);
            return Some(text);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::after_prefix;

    #[test]
    fn the_text_after_a_prefix() {
        assert_eq!(after_prefix("a/").as_deref(), Some("a0"));
        assert_eq!(after_prefix("a\u{D7FF}").as_deref(), Some("a\u{E000}"));
        assert_eq!(after_prefix("a\u{10FFFF}").as_deref(), Some("b"));
        assert_eq!(after_prefix("\u{10FFFF}"), None);
    }
}
