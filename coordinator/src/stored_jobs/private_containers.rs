//! The two containers that `lote make` keeps for each user's stage. They are ordinary containers of
//! that user, so quotas, backups and `lote storage` cover them. Their names are reserved, so no
//! other user can create them first.

use lote_types::model::Owner;
use lote_types::model::files::result_stamp::Digest;
use lote_types::spec::JobSpec;
use lote_types::spec::stored_job::InputPath;

/// How much of the job's id a name repeats, for the people who list containers.
const READABLE_CHARACTERS_MAX: usize = 24;

#[derive(Debug, Clone, Copy)]
pub(crate) enum PrivateContainer {
    /// The results that are set aside.
    Aside,
    /// The copies of local inputs. A task finds an input under its whole name in the container, so
    /// they cannot be a folder of another container.
    Mirror,
}

impl PrivateContainer {
    pub const fn prefix(self) -> &'static str {
        match self {
            PrivateContainer::Aside => "lote-aside-",
            PrivateContainer::Mirror => "lote-inputs-",
        }
    }

    /// The name is a stored format: stamps cover that of a mirror.
    pub fn name(self, job: &str, owner: Option<&Owner>) -> String {
        let job = job.to_ascii_lowercase();
        let owner = owner.map(Owner::tag).unwrap_or_default();

        let start: String = job.chars().take(READABLE_CHARACTERS_MAX).collect();
        let words = start.split(|letter: char| !letter.is_ascii_alphanumeric());
        let readable: String =
            words.filter(|word| !word.is_empty()).flat_map(|word| [word, "-"]).collect();
        format!("{}{readable}{}", self.prefix(), Digest::of([job, owner]))
    }
}

/// The container with the copies of a job's local inputs, if it has any.
pub(crate) fn mirror_of(job: &JobSpec) -> Option<&str> {
    let stored = job.stored.as_ref()?;
    let paths = stored.each.iter().chain(&stored.inputs);
    let mut containers = paths.map(|path| InputPath::parse(path).container);
    containers.find(|name| name.starts_with(PrivateContainer::Mirror.prefix()))
}
