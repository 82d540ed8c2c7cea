//! Identifiers.
//!
//! There are two kinds. Users choose *names* (`PoolId`, `JobId`, `TaskId`): 1–64 characters, case
//! kept, compared without case (spec `jobs-and-tasks.md` §1.1). The replicated state assigns
//! sequential *keys* to new records (`PoolKey`, `JobKey`, …): small integers, never used again, so
//! that a re-used name is never confused with its predecessor.

use serde::{Deserialize, Serialize};
use smol_str::{SmolStr, format_smolstr};
use std::fmt;
use std::str::FromStr;

/// Why a text is not a valid name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    /// Names have 1 to 64 characters.
    #[error("`{0}` must have 1 to 64 characters")]
    Length(String),
    /// Names consist of letters, digits, `-` and `_`.
    #[error("`{name}` contains `{character}`; only letters, digits, `-` and `_` are allowed")]
    Character {
        /// The text that was refused.
        name: String,
        /// The first character that is not allowed.
        character: char,
    },
}

const NAME_LENGTH_MAX: usize = 64;

/// Maximum length of the suffix that a schedule adds to its name for its jobs: `:job-` and a
/// number.
const SCHEDULE_SUFFIX_LENGTH_MAX: usize = 15;

fn check_name(text: &str, also_allowed: &[char]) -> Result<(), InvalidName> {
    let has_schedule_suffix = text.contains(':') && also_allowed.contains(&':');
    let length_max = if has_schedule_suffix {
        NAME_LENGTH_MAX + SCHEDULE_SUFFIX_LENGTH_MAX
    } else {
        NAME_LENGTH_MAX
    };
    if text.is_empty() || text.chars().count() > length_max {
        let shown: String = text.chars().take(NAME_LENGTH_MAX + 1).collect();
        return Err(InvalidName::Length(shown));
    }

    let allowed =
        |c: &char| c.is_ascii_alphanumeric() || *c == '-' || *c == '_' || also_allowed.contains(c);
    match text.chars().find(|c| !allowed(c)) {
        // Refuse a leading dot, because `.` and `..` are special in paths.
        None if text.starts_with('.') => {
            Err(InvalidName::Character { name: text.to_owned(), character: '.' })
        }
        None => Ok(()),
        Some(character) => Err(InvalidName::Character { name: text.to_owned(), character }),
    }
}

/// Packs a text's first eight bytes into an integer that sorts like the text.
pub fn packed_prefix(text: &str) -> u64 {
    let mut prefix = [0; 8];
    prefix.iter_mut().zip(text.bytes()).for_each(|(slot, byte)| *slot = byte);
    u64::from_be_bytes(prefix)
}

/// Converts the ASCII letters in eight packed bytes to lower case, so that they can be compared as
/// one integer.
fn lowercase_packed(text: u64) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const HIGHEST: u64 = EACH * 0x80;
    // Clear each byte's top bit, so that additions cannot carry into the next byte. That bit then
    // shows whether the byte is at least `A`, or above `Z`.
    let low = text & !HIGHEST;
    let from_a = low + EACH * (0x80 - u64::from(b'A'));
    let beyond_z = low + EACH * (0x7f - u64::from(b'Z'));
    text | ((from_a & !beyond_z & !text & HIGHEST) >> 2)
}

/// Orders names without regard to case. They are keys of every index, so eight bytes are compared
/// at once.
pub fn compare_names(left: &[u8], right: &[u8]) -> std::cmp::Ordering {
    let mut left = left;
    let mut right = right;
    while let (Some((left_head, left_rest)), Some((right_head, right_rest))) =
        (left.split_first_chunk(), right.split_first_chunk())
    {
        if left_head != right_head {
            let [left, right] =
                [left_head, right_head].map(|eight| lowercase_packed(u64::from_be_bytes(*eight)));
            let order = left.cmp(&right);
            if order.is_ne() {
                return order;
            }
        }

        (left, right) = (left_rest, right_rest);
    }

    if left == right {
        return std::cmp::Ordering::Equal;
    }
    left.iter().map(u8::to_ascii_lowercase).cmp(right.iter().map(u8::to_ascii_lowercase))
}

macro_rules! define_name {
    ($(#[$doc:meta])* $name:ident, $also:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Serialize, Deserialize)]
        pub struct $name(SmolStr);

        impl $name {
            /// Validates a name, keeping the user's spelling.
            pub fn new(text: &str) -> Result<Self, InvalidName> {
                check_name(text, $also)?;
                Ok(Self(text.into()))
            }

            /// Wraps a name that was validated earlier.
            pub fn stored(text: &str) -> Self {
                Self(text.into())
            }

            /// The name as the user wrote it.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The first eight characters as an integer sort key, which makes most comparisons
            /// fast. If two keys are equal, compare the full names.
            pub fn beginning(&self) -> u64 {
                lowercase_packed(packed_prefix(&self.0))
            }

            /// The form in which names are compared: ASCII lower case.
            pub fn folded(&self) -> String {
                self.0.to_ascii_lowercase()
            }
        }

        impl FromStr for $name {
            type Err = InvalidName;
            fn from_str(text: &str) -> Result<Self, InvalidName> {
                Self::new(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                self.0 == other.0 || self.0.eq_ignore_ascii_case(&other.0)
            }
        }

        impl Eq for $name {}

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                self.folded().hash(state);
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                compare_names(self.0.as_bytes(), other.0.as_bytes())
            }
        }
    };
}

define_name!(
    /// A pool's name, unique in its account.
    PoolId, &[]
);
define_name!(
    /// A job's name, unique in its account. Jobs of a schedule contain one `:` (`nightly:job-3`).
    JobId, &[':']
);
define_name!(
    /// A task's name, unique in its job.
    TaskId, &[]
);

define_name!(
    /// A job schedule's name, unique in its account among schedules and jobs.
    ScheduleId, &[]
);

define_name!(
    /// An application's name, unique in its account.
    ApplicationId, &[]
);
define_name!(
    /// The name of a version of an application; it may contain `.`, but not begin with it.
    PackageVersion, &['.']
);

impl JobId {
    /// The name of the `number`th job that a schedule makes.
    pub fn of_schedule(schedule: &ScheduleId, number: u32) -> JobId {
        JobId(format!("{schedule}:job-{number}").into())
    }

    /// The schedule that created this job, if any.
    pub fn schedule(&self) -> Option<ScheduleId> {
        ScheduleId::new(self.0.split_once(':')?.0).ok()
    }
}

impl TaskId {
    /// The id for a number, without leading zeros.
    pub fn of_number(number: u32) -> TaskId {
        TaskId(format_smolstr!("{number}"))
    }

    /// Parses the id as a decimal integer, ignoring leading zeros. Dependency ranges match such
    /// ids.
    pub fn number(&self) -> Option<i32> {
        self.as_str().parse().ok()
    }
}

macro_rules! define_key {
    ($(#[$doc:meta])* $name:ident, $inner:ty) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            Serialize, Deserialize,
        )]
        pub struct $name(pub $inner);

        impl $name {
            /// The key after this one.
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

define_key!(
    /// An account. Every command and every stored key starts with one.
    AccountId, u32
);
define_key!(
    /// Identifies a pool's record.
    PoolKey, u32
);
define_key!(
    /// Identifies a job's record.
    JobKey, u32
);
define_key!(
    /// Identifies a job schedule's record.
    ScheduleKey, u32
);
define_key!(
    /// Identifies a task's record. Keys increase in creation order, across all jobs.
    TaskKey, u64
);
define_key!(
    /// Identifies a node's record.
    NodeKey, u32
);
define_key!(
    /// Identifies a host's record.
    HostKey, u32
);
define_key!(
    /// Which run of a task this is. 0 = never placed; the first attempt is 1. Messages carry this
    /// number, so that stale messages are detected.
    Attempt, u32
);
define_key!(
    /// A random id, renewed whenever a worker's keeper starts with no running tasks. It
    /// distinguishes a restart of the worker process (same id) from a loss of its tasks (new id).
    BootId, u64
);

/// Identifies one run of one task in reports, kills and recalls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptRef {
    pub task: TaskKey,
    pub attempt: Attempt,
}

/// The writer of an output: an attempt and its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Producer {
    pub node: NodeKey,
    pub attempt: AttemptRef,
}

impl fmt::Display for AttemptRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.task, self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_case_and_compare_without_it() {
        let a = JobId::new("Render-01").unwrap();
        assert_eq!(a, JobId::new("rENDER-01").unwrap());
        assert_eq!(a.as_str(), "Render-01");
        assert!(a < JobId::new("render-02").unwrap());
    }

    #[test]
    fn names_are_in_the_order_of_their_lower_case() {
        let long = "a-name-that-is-longer-than-eight-bytes";
        let names: Vec<String> = ["", "1", "2", "Z", "a", "B"]
            .into_iter()
            .flat_map(|end| (0..20).map(move |length| format!("{}{end}", &long[..length])))
            .flat_map(|name| [name.to_uppercase(), name])
            .collect();
        for (one, other) in names.iter().flat_map(|one| names.iter().map(move |other| (one, other)))
        {
            let expected = one.to_lowercase().cmp(&other.to_lowercase());
            assert_eq!(compare_names(one.as_bytes(), other.as_bytes()), expected, "{one} {other}");
            let [mine, theirs] = [one, other].map(|name| TaskId(name.into()).beginning());
            assert!(mine == theirs || mine.cmp(&theirs) == expected, "{one} {other}");
        }
    }

    #[test]
    fn bad_names_say_what_is_wrong() {
        assert_eq!(TaskId::new(""), Err(InvalidName::Length(String::new())));
        assert!(matches!(TaskId::new(&"x".repeat(65)), Err(InvalidName::Length(_))));
        let bad = TaskId::new("a/b").unwrap_err();
        assert_eq!(
            bad.to_string(),
            "`a/b` contains `/`; only letters, digits, `-` and `_` are allowed"
        );
        assert!(PoolId::new("s:job-1").is_err());
        assert!(JobId::new("s:job-1").is_ok());
        let longest = ScheduleId::new(&"s".repeat(64)).unwrap();
        let run = JobId::of_schedule(&longest, u32::MAX);
        assert_eq!(JobId::new(run.as_str()), Ok(run.clone()));
        assert_eq!(run.schedule(), Some(longest));
    }
}
