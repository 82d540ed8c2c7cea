//! Paginated listings of containers and blobs: sorted by name, filtered by prefix, and grouped by
//! delimiter.

use super::{Blob, Blobs, Container};
use crate::state::RefusalCode;
use lote_types::model::AccountId;
use std::ops::Bound;

/// Names that sort before this string are internal: requests cannot use them, and listings omit
/// them.
const FIRST_VISIBLE: &str = "$";

/// One entry of a blob listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item<'a> {
    Blob(&'a str, &'a Blob),
    /// A virtual directory: stands for all blobs whose names continue after the delimiter.
    Prefix(&'a str),
}

impl Item<'_> {
    pub fn name(&self) -> &str {
        match self {
            Item::Blob(name, _) | Item::Prefix(name) => name,
        }
    }
}

/// Entries of one page, and the name at which the next page starts.
#[derive(Debug, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    pub next: Option<String>,
}

impl Container {
    /// The blobs with this prefix, from the name `from` on.
    pub fn blobs_from(
        &self,
        prefix: String,
        from: &str,
    ) -> impl Iterator<Item = (&str, &Blob)> + use<'_> {
        let all =
            self.blobs.range::<str, _>((Bound::Included(from.max(&prefix)), Bound::Unbounded));
        all.map(|(name, blob)| (&**name, blob))
            .take_while(move |(name, _)| name.starts_with(&prefix))
    }
}

impl Blobs {
    /// All containers with this prefix, hidden ones too.
    pub fn containers_with<'a>(
        &'a self,
        account: AccountId,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Container> {
        self.spaces.get(&account).into_iter().flat_map(move |space| {
            let names = space.names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            names
                .take_while(move |(name, _)| name.starts_with(prefix))
                .filter_map(|(_, key)| space.containers.get(key))
        })
    }

    /// Lists the containers with this prefix, starting at `marker` (inclusive).
    pub fn list_containers(
        &self,
        account: AccountId,
        prefix: &str,
        marker: &str,
        max: usize,
    ) -> Page<&Container> {
        let mut page = Page { items: Vec::new(), next: None };
        let Some(space) = self.spaces.get(&account) else { return page };

        let start = Bound::Included(prefix.max(marker).max(FIRST_VISIBLE));
        for (name, key) in space.names.range::<str, _>((start, Bound::Unbounded)) {
            if !name.starts_with(prefix) {
                break;
            }
            if page.items.len() == max {
                page.next = Some(name.to_string());
                break;
            }
            page.items.extend(space.containers.get(key));
        }
        page
    }

    /// Finds matching blobs in one container, or in all containers that `is_seen` accepts, starting
    /// at a container and blob name. The page ends after `max` blobs, or when `is_over` (called
    /// before each blob) returns true. The next page starts at `CONTAINER/NAME`.
    pub fn search(
        &self,
        account: AccountId,
        only: Option<&str>,
        (first, from): (&str, &str),
        (max, mut is_over): (usize, impl FnMut() -> bool),
        is_seen: impl Fn(&Container) -> bool,
        is_wanted: impl Fn(&Container, &Blob) -> bool,
    ) -> Page<(&Container, &str, &Blob)> {
        let mut page = Page { items: Vec::new(), next: None };
        let Some(space) = self.spaces.get(&account) else { return page };

        let start = Bound::Included(only.unwrap_or(first).max(FIRST_VISIBLE));
        let names = space.names.range::<str, _>((start, Bound::Unbounded));
        let names = names.take_while(|(name, _)| only.is_none_or(|only| ***name == *only));
        let containers = names.filter_map(|(_, key)| space.containers.get(key));

        for container in containers.filter(|container| is_seen(container)) {
            let from = if *container.name == *first { from } else { "" };
            for (name, blob) in
                container.blobs.range::<str, _>((Bound::Included(from), Bound::Unbounded))
            {
                if page.items.len() == max || is_over() {
                    page.next = Some(format!("{}/{name}", container.name));
                    return page;
                }
                if is_wanted(container, blob) {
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
        max: usize,
    ) -> Result<Page<Item<'_>>, RefusalCode> {
        let blobs = &self.container(account, container)?.blobs;
        let mut page = Page { items: Vec::new(), next: None };
        let mut start = prefix.max(marker).to_owned();

        'seek: loop {
            let from = Bound::Included(start.as_str());
            for (name, blob) in blobs.range::<str, _>((from, Bound::Unbounded)) {
                let Some(rest) = name.strip_prefix(prefix) else { return Ok(page) };
                let folded = delimiter
                    .filter(|delimiter| !delimiter.is_empty())
                    .and_then(|delimiter| Some(rest.find(delimiter)? + delimiter.len()))
                    .map(|length| &name[..prefix.len() + length]);

                if page.items.len() == max {
                    page.next = Some(folded.unwrap_or(name).to_owned());
                    return Ok(page);
                }

                let Some(folded) = folded else {
                    page.items.push(Item::Blob(name, blob));
                    continue;
                };

                page.items.push(Item::Prefix(folded));
                match after_prefix(folded) {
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
