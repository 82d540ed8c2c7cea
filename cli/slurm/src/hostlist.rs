//! Names of hosts as Slurm joins them: `n[01-03,7],login`. Pure.

const HOSTS_MAX: usize = 100_000;
/// Limits for one name: each pair of brackets is a level of recursion, and leading zeros are repeated for every host.
const BRACKETS_MAX: usize = 16;
const DIGITS_MAX: usize = 64;
/// The longest name that DNS allows.
const NAME_MAX: usize = 253;

/// All names; `None`: it cannot be read, or names too many.
pub fn expand(list: &str) -> Option<Vec<String>> {
    let mut hosts = Vec::new();
    let (mut begin, mut depth) = (0, 0_u32);
    for (at, letter) in list.char_indices().chain([(list.len(), ',')]) {
        match letter {
            '[' => depth += 1,
            ']' => depth = depth.checked_sub(1)?,
            ',' if depth == 0 => {
                let name = list[begin..at].trim();
                if name.matches('[').count() > BRACKETS_MAX {
                    return None;
                }
                if !name.is_empty() {
                    of_one(name, &mut hosts)?;
                }
                begin = at + 1;
            }
            _ => {}
        }
    }
    (depth == 0).then_some(hosts)
}

fn of_one(name: &str, hosts: &mut Vec<String>) -> Option<()> {
    let Some((before, rest)) = name.split_once('[') else {
        hosts.push(name.to_owned());
        return (hosts.len() <= HOSTS_MAX && name.len() <= NAME_MAX).then_some(());
    };
    let (ranges, behind) = rest.split_once(']')?;
    for range in ranges.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let width = first.len();
        let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
        if last.checked_sub(first)? >= HOSTS_MAX as u64 || width > DIGITS_MAX {
            return None;
        }
        for number in first..=last {
            of_one(&format!("{before}{number:0width$}{behind}"), hosts)?;
        }
    }
    Some(())
}

/// The shortest way to write names, which are sorted.
pub fn join(mut hosts: Vec<String>) -> String {
    hosts.sort();
    hosts.dedup();
    // Names that differ in their last number alone stand together.
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for host in hosts {
        let digits = host.trim_end_matches(|c: char| c.is_ascii_digit()).len();
        let (before, number) = host.split_at(digits);
        match groups.last_mut() {
            Some((name, numbers)) if name == before && !numbers[0].is_empty() => {
                numbers.push(number.to_owned())
            }
            _ => groups.push((before.to_owned(), vec![number.to_owned()])),
        }
    }
    let written = groups.into_iter().map(|(before, numbers)| match numbers.as_slice() {
        [number] => format!("{before}{number}"),
        numbers => format!("{before}[{}]", ranges(numbers)),
    });
    written.collect::<Vec<_>>().join(",")
}

fn ranges(numbers: &[String]) -> String {
    let mut ranges: Vec<(&str, &str)> = Vec::new();
    for number in numbers {
        let next = |last: &str| {
            let next = last.parse::<u64>().ok().and_then(|last| last.checked_add(1));
            next.is_some_and(|next| *number == format!("{next:0width$}", width = last.len()))
        };
        match ranges.last_mut() {
            Some((_, last)) if next(last) => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let written = ranges
        .iter()
        .map(|(first, last)| if first == last { (*first).to_owned() } else { format!("{first}-{last}") });
    written.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_and_written() {
        for list in ["host1", "n[01-03,07]", "login,n[1-2]", "a-b-c", "gpu,gpu[1-2]"] {
            assert_eq!(expand(list).map(join).as_deref(), Some(list));
        }
        assert_eq!(expand("r[1-2]n[1-2]").unwrap(), ["r1n1", "r1n2", "r2n1", "r2n2"]);
        assert_eq!(expand(""), Some(vec![]));
        let (deep, wide) = ("[1]".repeat(40_000), format!("n[{}1]", "0".repeat(70_000)));
        for wrong in ["n[1-", "n]", "n[a]", "n[3-1]", "n[0-99999999]", &deep, &wide] {
            assert_eq!(expand(wrong), None, "{wrong}");
        }
    }
}
