//! Slurm's compact host lists, such as `n[01-03,7],login`. Does no I/O.

const HOSTS_MAX: usize = 100_000;
/// The maximum number of bracket pairs in one name. Each pair costs a level of recursion.
const BRACKETS_MAX: usize = 16;
/// The maximum number of digits in a host's number. Leading zeros are repeated for every host.
const DIGITS_MAX: usize = 64;
/// The longest name that DNS allows.
const NAME_MAX: usize = 253;

/// Expands a list to all its names; `None` if the list is invalid or names too many hosts.
pub fn expand(list: &str) -> Option<Vec<String>> {
    let mut hosts = Vec::new();
    let mut begin = 0;
    let mut depth = 0_u32;

    for (index, character) in list.char_indices().chain([(list.len(), ',')]) {
        match character {
            '[' => depth += 1,
            ']' => depth = depth.checked_sub(1)?,
            ',' | ' ' | '\n' if depth == 0 => {
                let name = list[begin..index].trim();
                if name.matches('[').count() > BRACKETS_MAX || name.contains(char::is_whitespace) {
                    return None;
                }
                if !name.is_empty() {
                    expand_name(name, &mut hosts)?;
                }
                begin = index + 1;
            }
            _ => {}
        }
    }

    (depth == 0).then_some(hosts)
}

fn expand_name(name: &str, hosts: &mut Vec<String>) -> Option<()> {
    let Some((prefix, rest)) = name.split_once('[') else {
        hosts.push(name.to_owned());
        return (hosts.len() <= HOSTS_MAX && name.len() <= NAME_MAX).then_some(());
    };

    let (ranges, suffix) = rest.split_once(']')?;
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let width = first.len();
        let first: u64 = first.parse().ok()?;
        let last: u64 = last.parse().ok()?;
        if last.checked_sub(first)? >= HOSTS_MAX as u64 || width > DIGITS_MAX {
            return None;
        }

        for number in first..=last {
            expand_name(&format!("{prefix}{number:0width$}{suffix}"), hosts)?;
        }
    }
    Some(())
}

/// Orders `n9` before `n10`.
pub fn sort_key(host: &str) -> (&str, usize, &str) {
    let (stem, number) = split_number(host);
    (stem, number.len(), number)
}

fn split_number(host: &str) -> (&str, &str) {
    let (stem, number) = host.split_at(host.trim_end_matches(|c: char| c.is_ascii_digit()).len());
    if number.len() <= DIGITS_MAX && number.parse::<u64>().is_ok() {
        (stem, number)
    } else {
        (host, "")
    }
}

/// Sorts the names, and writes them as a compact list.
pub fn join(mut hosts: Vec<String>) -> String {
    hosts.sort_by(|left, right| sort_key(left).cmp(&sort_key(right)));
    hosts.dedup();
    fold(&hosts)
}

/// Formats the names as the shortest host list that keeps their order.
pub fn fold(hosts: &[String]) -> String {
    let names: Vec<(&str, &str)> = hosts.iter().map(|host| split_number(host)).collect();
    let groups =
        names.chunk_by(|one, other| one.0 == other.0 && !one.1.is_empty() && !other.1.is_empty());
    let formatted = groups.map(|group| match group {
        [(stem, number)] => format!("{stem}{number}"),
        _ => format!("{}[{}]", group[0].0, format_ranges(group.iter().map(|(_, number)| *number))),
    });
    formatted.collect::<Vec<_>>().join(",")
}

fn format_ranges<'a>(numbers: impl Iterator<Item = &'a str>) -> String {
    let mut ranges: Vec<(&str, &str)> = Vec::new();
    for number in numbers {
        let follows = |last: &str| {
            let follows = last.parse::<u64>().ok().and_then(|last| last.checked_add(1));
            follows
                .is_some_and(|follows| number == format!("{follows:0width$}", width = last.len()))
        };
        match ranges.last_mut() {
            Some((_, last)) if follows(last) => *last = number,
            _ => ranges.push((number, number)),
        }
    }

    let formatted = ranges.iter().map(|(first, last)| {
        if first == last { (*first).to_owned() } else { format!("{first}-{last}") }
    });
    formatted.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_and_written() {
        for list in ["host1", "n[01-03,07]", "login,n[1-2]", "a-b-c", "n[9-11]", "gpu,gpu[1-2]"] {
            assert_eq!(expand(list).map(join).as_deref(), Some(list));
        }
        assert_eq!(expand("r[1-2]n[1-2]").unwrap(), ["r1n1", "r1n2", "r2n1", "r2n2"]);
        assert_eq!(expand(""), Some(vec![]));
        assert_eq!(fold(&expand("n3 n1,n2").unwrap()), "n[3,1-2]");
        let deep = "[1]".repeat(40_000);
        let wide = format!("n[{}1]", "0".repeat(70_000));
        for wrong in ["n[1-", "n]", "n[a]", "n[3-1]", "n[0-99999999]", &deep, &wide] {
            assert_eq!(expand(wrong), None, "{wrong}");
        }
    }
}
