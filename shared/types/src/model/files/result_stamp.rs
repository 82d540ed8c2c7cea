//! The stamp that each result of a stored job carries in its metadata: which task made the file,
//! and from what. Stamps outlive their jobs, so their text is a stored format.

use crate::content::Manifest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The name of the metadata item that holds a blob's [`ResultStamp`].
pub const STAMP_METADATA: &str = "lote_result";
/// The name of the metadata item that holds the permission bits of a result, or of the copy of a
/// local input, in octal. A result with the [`USUAL_MODE`] lacks it.
pub const MODE_METADATA: &str = "lote_mode";
/// The mode of a task's file, unless the task has chosen another.
pub const USUAL_MODE: u32 = 0o644;

/// The name and the value of the header that gives a blob its [`MODE_METADATA`].
pub fn mode_header(mode: u32) -> (String, String) {
    (format!("x-ms-meta-{MODE_METADATA}"), format!("{mode:o}"))
}

/// The permission bits that a blob with this metadata has recorded.
pub fn find_mode(metadata: &[(String, String)]) -> Option<u32> {
    let (_, text) = metadata.iter().find(|(name, _)| name == MODE_METADATA)?;
    u32::from_str_radix(text, 8).ok().map(|mode| mode & 0o777)
}

const DIGEST_DIGITS: usize = 16;
/// The number of fields that a stamp has before its [`StampExtras`].
const STAMP_FIELDS: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the text is not a valid stamp of a result")]
pub struct InvalidStamp;

/// Stores a type as the text of its `Display`.
macro_rules! stored_as_display {
    ($type:ident) => {
        impl From<$type> for String {
            fn from(value: $type) -> String {
                value.to_string()
            }
        }

        impl TryFrom<String> for $type {
            type Error = InvalidStamp;

            fn try_from(text: String) -> Result<$type, InvalidStamp> {
                text.parse()
            }
        }
    };
}

/// A hash of 64 bits. It tells versions apart, and is too short to resist a forger.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Digest(pub u64);
stored_as_display!(Digest);

impl Digest {
    pub fn of<T: AsRef<[u8]>>(parts: impl IntoIterator<Item = T>) -> Digest {
        let mut hasher = DigestHasher::default();
        for part in parts {
            hasher.add(part);
        }
        hasher.finish()
    }

    /// The digest of an input that is one file.
    pub fn of_file(content: &Manifest) -> Digest {
        Digest::of([content.root.0])
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Digest {
    type Err = InvalidStamp;

    fn from_str(text: &str) -> Result<Digest, InvalidStamp> {
        u64::from_str_radix(text, 16).map(Digest).map_err(|_| InvalidStamp)
    }
}

/// Computes the [`Digest`] of a sequence of parts.
#[derive(Debug, Clone, Default)]
pub struct DigestHasher(blake3::Hasher);

impl DigestHasher {
    /// A hasher whose digests reveal nothing to a reader who lacks the key.
    pub fn with_key(key: &[u8; 32]) -> DigestHasher {
        DigestHasher(blake3::Hasher::new_keyed(key))
    }

    pub fn add(&mut self, part: impl AsRef<[u8]>) -> &mut DigestHasher {
        let part = part.as_ref();
        // The length keeps `ab`, `c` apart from `a`, `bc`.
        self.0.update(&(part.len() as u64).to_le_bytes()).update(part);
        self
    }

    pub fn add_digest(&mut self, digest: Digest) -> &mut DigestHasher {
        self.add(digest.0.to_le_bytes())
    }

    /// Adds a stored file. The digest of a folder has its files in the order of their names.
    pub fn add_file(&mut self, name: &str, content: &Manifest) -> &mut DigestHasher {
        self.add(name).add(content.root.0)
    }

    pub fn finish(&self) -> Digest {
        let mut bytes = [0; 8];
        self.0.finalize_xof().fill(&mut bytes);
        Digest(u64::from_le_bytes(bytes))
    }
}

/// Everything that decides a task's results. It has parts so that Lote can say what has changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Fingerprint {
    /// The command with its variables, programs and image, and the patterns of its results.
    pub command: Digest,
    /// The names and contents of the inputs.
    pub inputs: Digest,
    /// The names and versions of the application packages.
    pub versions: Digest,
    /// The contents of those packages.
    pub packages: Digest,
}
stored_as_display!(Fingerprint);

impl Fingerprint {
    /// The fingerprint of the same task on a node whose start task ran with other versions of the
    /// pool's applications.
    #[must_use]
    pub fn with_old_start(self) -> Fingerprint {
        let versions = DigestHasher::default().add_digest(self.versions).add("old start").finish();
        Fingerprint { versions, ..self }
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}{}", self.command, self.inputs, self.versions, self.packages)
    }
}

impl FromStr for Fingerprint {
    type Err = InvalidStamp;

    fn from_str(text: &str) -> Result<Fingerprint, InvalidStamp> {
        if text.len() != 4 * DIGEST_DIGITS {
            return Err(InvalidStamp);
        }

        let part = |index: usize| -> Result<Digest, InvalidStamp> {
            let digits = index * DIGEST_DIGITS..(index + 1) * DIGEST_DIGITS;
            text.get(digits).ok_or(InvalidStamp)?.parse()
        };
        Ok(Fingerprint {
            command: part(0)?,
            inputs: part(1)?,
            versions: part(2)?,
            packages: part(3)?,
        })
    }
}

/// Names the list of what a run of a task has read, by the digests of the list's two parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ListId {
    pub common: Digest,
    pub own: Digest,
}
stored_as_display!(ListId);

impl fmt::Display for ListId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.common, self.own)
    }
}

impl FromStr for ListId {
    type Err = InvalidStamp;

    fn from_str(text: &str) -> Result<ListId, InvalidStamp> {
        let (common, own) = text.split_at_checked(DIGEST_DIGITS).ok_or(InvalidStamp)?;
        Ok(ListId { common: common.parse()?, own: own.parse()? })
    }
}

/// The part of a stamp that the leader computes when it launches a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStamp {
    /// See [`StoredJob::id`](crate::spec::stored_job::StoredJob::id).
    pub job: String,
    /// The task's file, row or number, which stays the same when the job is resumed.
    pub value: Digest,
    pub fingerprint: Fingerprint,
}

impl TaskStamp {
    /// Whether both stamps are of the same task, which may therefore replace the other's files.
    pub fn is_same_task(&self, other: &TaskStamp) -> bool {
        self.job == other.job && self.value == other.value
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ResultStamp {
    pub task: TaskStamp,
    /// A random number that the files of one run of the task share.
    pub run: Digest,
    /// The number of those files. They are stored one by one, and each can be deleted.
    pub files: u64,
}
stored_as_display!(ResultStamp);

impl ResultStamp {
    /// Finds the stamp in a blob's metadata.
    pub fn find(metadata: &[(String, String)]) -> Option<ResultStamp> {
        let (_, text) = metadata.iter().find(|(name, _)| name == STAMP_METADATA)?;
        text.parse().ok()
    }
}

impl fmt::Display for ResultStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TaskStamp { job, value, fingerprint } = &self.task;
        write!(f, "{job}/{value}/{fingerprint}/{}/{}", self.run, self.files)
    }
}

impl FromStr for ResultStamp {
    type Err = InvalidStamp;

    fn from_str(text: &str) -> Result<ResultStamp, InvalidStamp> {
        let mut fields = text.split('/');
        let mut next = || fields.next().ok_or(InvalidStamp);

        let job = next()?.to_owned();
        let task = TaskStamp { job, value: next()?.parse()?, fingerprint: next()?.parse()? };
        let run = next()?.parse()?;
        let files = next()?.parse().map_err(|_| InvalidStamp)?;
        Ok(ResultStamp { task, run, files })
    }
}

/// What the leader knew of a task's inputs when it computed the [`TaskStamp`]. Since protocol 16.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampedInputs {
    /// See [`StampExtras::input_paths`].
    pub paths: Digest,
    /// The digest of each of the task's own resource files, which follow its packages. It is `None`
    /// for the files that were sent with the job.
    pub contents: Vec<Option<Digest>>,
    /// The digest of each package's zip, by `NAME:VERSION` in lower case.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub packages: BTreeMap<String, Digest>,
    /// Set if the task is to be observed. Since version 19.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lists: Option<Box<ListTarget>>,
    /// The permission bits of the inputs that differ from the other files of their folder, by
    /// their paths in the working directory. Since version 20.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub modes: BTreeMap<String, u32>,
}

/// Where a worker stores the list of what a task has read, and what it adds to that list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTarget {
    /// The signed URL of the container.
    pub url: String,
    /// Begins the names of the stage's lists.
    pub prefix: String,
    /// The number of the job's run.
    pub run: u64,
    /// Goes into the digests of variables.
    pub salt: Digest,
    /// A secret that no remote gets.
    pub site: Option<Digest>,
    /// See [`Observation::sent`](crate::spec::stored_job::Observation::sent).
    pub sent: Digest,
}

/// The optional fields that follow a [`ResultStamp`], as `/NAME=VALUE`. Version 15 ignores them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StampExtras {
    /// The paths of the task's inputs, without their contents.
    pub input_paths: Option<Digest>,
    /// The number of links and folders that matched a pattern, but were not stored.
    pub skipped: u64,
    /// The list of what the task has read. Since version 19.
    pub reads: Option<ListId>,
    /// The name and the content with which the task stored this file.
    pub seal: Option<Digest>,
}

impl StampExtras {
    /// Finds the fields in a blob's metadata.
    pub fn find(metadata: &[(String, String)]) -> StampExtras {
        let stamps = metadata.iter().filter(|(name, _)| name == STAMP_METADATA);
        let mut extras = StampExtras::default();

        for field in stamps.flat_map(|(_, text)| text.split('/').skip(STAMP_FIELDS)) {
            match field.split_once('=') {
                Some(("paths", digest)) => extras.input_paths = digest.parse().ok(),
                Some(("skipped", count)) => extras.skipped = count.parse().unwrap_or(0),
                Some(("reads", list)) => extras.reads = list.parse().ok(),
                Some(("seal", digest)) => extras.seal = digest.parse().ok(),
                _ => {}
            }
        }
        extras
    }

    #[must_use]
    pub fn sealed(self, name: &str, content: &Manifest) -> StampExtras {
        let seal = DigestHasher::default().add_file(name, content).finish();
        StampExtras { seal: Some(seal), ..self }
    }

    /// Whether the file has been edited or renamed. Without a seal, that cannot be seen.
    pub fn has_broken_seal(self, name: &str, content: &Manifest) -> bool {
        self.seal.is_some() && self != self.sealed(name, content)
    }
}

impl fmt::Display for StampExtras {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StampExtras { input_paths, skipped, reads, seal } = self;
        if let Some(paths) = input_paths {
            write!(f, "/paths={paths}")?;
        }
        if *skipped > 0 {
            write!(f, "/skipped={skipped}")?;
        }
        if let Some(list) = reads {
            write!(f, "/reads={list}")?;
        }
        seal.map_or(Ok(()), |seal| write!(f, "/seal={seal}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this test fails, no stored result is recognised any more.
    #[test]
    fn the_text_of_a_stamp_never_changes() {
        let text = "thumbs/0000000000000001/\
                    000000000000000a000000000000000b000000000000000c000000000000000d/\
                    00000000000000ff/3";
        let stamp: ResultStamp = text.parse().unwrap();
        assert_eq!(stamp.task.fingerprint.versions, Digest(12));
        assert_eq!((stamp.task.value, stamp.run, stamp.files), (Digest(1), Digest(255), 3));
        assert_eq!(stamp.to_string(), text);

        let added = "/paths=0000000000000002/skipped=4\
                     /reads=00000000000000060000000000000007/seal=0000000000000005";
        let metadata = [(STAMP_METADATA.to_owned(), format!("{text}{added}/later=1"))];
        assert_eq!(ResultStamp::find(&metadata), Some(stamp));
        assert_eq!(StampExtras::find(&metadata).to_string(), added);

        let expected = blake3::hash(b"\x02\0\0\0\0\0\0\0ab\x01\0\0\0\0\0\0\0c");
        assert_eq!(Digest::of(["ab", "c"]).0.to_le_bytes(), expected.as_bytes()[..8]);
    }

    #[test]
    fn other_text_is_no_stamp() {
        let wide = format!("job/1/{}/1/1", "a日".repeat(16));
        for text in ["", "job", "job/1/2/3/4", &wide] {
            assert_eq!(text.parse::<ResultStamp>(), Err(InvalidStamp), "{text}");
        }
    }
}
