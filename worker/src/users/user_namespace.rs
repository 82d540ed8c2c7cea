//! The user namespace of this process. Root in an unprivileged container has only some user ids,
//! and not all of root's rights.

use std::ops::Range;
use std::sync::LazyLock;

/// The user ids that exist here. A kernel without user namespaces has no such file, and all ids.
static ID_MAP: LazyLock<Option<String>> =
    LazyLock::new(|| std::fs::read_to_string("/proc/self/uid_map").ok());

/// Whether this process is root of the whole machine.
pub(crate) fn is_real_root() -> bool {
    rustix::process::geteuid().is_root() && has_ids(0..u32::MAX)
}

pub(crate) fn has_ids(ids: Range<u32>) -> bool {
    ID_MAP.as_ref().is_none_or(|map| covers(map, &ids))
}

/// Whether the text of a `uid_map` has all these ids.
pub(crate) fn covers(map: &str, ids: &Range<u32>) -> bool {
    // The lines of a map never overlap.
    let overlaps = map.lines().filter_map(|line| {
        let mut numbers = line.split_whitespace().map(str::parse::<u32>);
        let first = numbers.next()?.ok()?;
        let end = first.saturating_add(numbers.nth(1)?.ok()?);
        Some((first.max(ids.start)..end.min(ids.end)).len())
    });
    overlaps.sum::<usize>() == ids.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_may_span_lines_of_the_map() {
        let map = "  0 1000 1\n  1 100000 65535\n";
        assert!(covers(map, &(0..65_536)));
        assert!(!covers(map, &(0..65_537)));
        assert!(covers("0 0 4294967295\n", &(0..u32::MAX)));
    }
}
