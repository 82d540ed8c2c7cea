//! The container names that Lote reserves, and the rules for who may own them. Does no I/O.
//!
//! Lote writes to these containers by default, so a person who owned one would get other users'
//! files.

use crate::auth::pool_identity::RESERVED_PREFIX as PREFIX;
use crate::stored_jobs::private_containers::PrivateContainer;
use crate::stored_jobs::read_lists;
use lote_core::state::blobs::BlobCatalog;
pub use lote_core::state::blobs::owners::SNAPSHOTS;
use lote_types::model::files::file::FILES_PREFIX;
use lote_types::model::{AccountId, Owner};

pub use lote_types::model::files::application::APPLICATIONS_CONTAINER;

const SUBSTITUTE_TAG_LENGTH: usize = 8;
/// Where the account's results are stored by default.
pub const RESULTS: &str = "results";
/// The same for a person, whose user id follows.
const PERSONAL_RESULTS: &str = "lote-results";

/// The default container for the results of the person with this user id, or of the account.
pub fn results_container(user: Option<u32>) -> String {
    user.map_or_else(|| RESULTS.to_owned(), |user| format!("{PERSONAL_RESULTS}-{user}"))
}

/// The container for the snapshots of the person with this user id, or of the account.
pub(crate) fn snapshots_container(user: Option<u32>) -> String {
    user.map_or_else(|| SNAPSHOTS.to_owned(), |user| format!("{SNAPSHOTS}-{user}"))
}

/// The container for the package zips of the person with this user id, or of the account.
pub(crate) fn applications_container(user: Option<u32>) -> String {
    user.map_or_else(
        || APPLICATIONS_CONTAINER.to_owned(),
        |user| format!("{APPLICATIONS_CONTAINER}-{user}"),
    )
}

/// Whether Lote fills this container itself, with packages, snapshots, the files sent with a job,
/// or the private files of a stage.
pub fn is_internal(name: &str) -> bool {
    let [aside, mirror] =
        [PrivateContainer::Aside, PrivateContainer::Mirror].map(PrivateContainer::prefix);
    [APPLICATIONS_CONTAINER, SNAPSHOTS, FILES_PREFIX, aside, mirror, read_lists::CONTAINER_PREFIX]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Whether a container of Lote may hold something that its user did not mean to publish. Only
/// results and packages are known not to, so a new kind of container starts closed.
pub(crate) fn may_hold_secrets(name: &str) -> bool {
    let is_of_kind = |kind: &str| {
        name.strip_prefix(kind).is_some_and(|owner| owner.is_empty() || owner.starts_with('-'))
    };
    name.starts_with(PREFIX)
        && ![PERSONAL_RESULTS, APPLICATIONS_CONTAINER].into_iter().any(is_of_kind)
}

/// Returns the container that `person` uses in place of `usual`, which is named by a user id.
/// `useradd` gives a freed id to the next user, and the earlier user's container stays untouched.
pub(crate) fn for_person(
    blobs: &BlobCatalog,
    account: AccountId,
    person: &Owner,
    usual: String,
) -> String {
    let owner_of = |name: &str| blobs.container(account, name).ok()?.owner();
    let substitute = format!("{usual}-{}", &person.tag()[..SUBSTITUTE_TAG_LENGTH]);

    // The person keeps the substitute after the earlier user's container has been deleted.
    let is_taken = owner_of(&usual).is_some_and(|owner| owner != *person);
    if is_taken || owner_of(&substitute).as_ref() == Some(person) { substitute } else { usual }
}

/// Like [`check_new`], for a person who may need the substitutes of [`for_person`].
pub(crate) fn check_new_for(
    blobs: &BlobCatalog,
    account: AccountId,
    person: &Owner,
    user: u32,
    name: &str,
) -> Result<(), String> {
    let usual = [applications_container(Some(user)), snapshots_container(Some(user))];
    if usual.into_iter().any(|usual| for_person(blobs, account, person, usual) == name) {
        return Ok(());
    }
    check_new(name, Some(user))
}

/// Refuses a name that a person may not give to a new container. `user` is the person's id, if it
/// is known.
pub(crate) fn check_new(name: &str, user: Option<u32>) -> Result<(), String> {
    let is_own = name.starts_with(FILES_PREFIX)
        || (user.is_some()
            && (name == applications_container(user) || name == snapshots_container(user)));
    if is_own || !(name == RESULTS || name.starts_with(PREFIX)) {
        return Ok(());
    }

    Err(format!(
        "There is no container `{name}`, and people cannot create it, because Lote reserves \
         `{RESULTS}` and the names that begin with `{PREFIX}`. Choose another name."
    ))
}

/// Refuses to let the account use a default container that a person owns. Earlier releases allowed
/// such ownership.
pub(crate) fn check_owner(name: &str, owner: Option<&str>) -> Result<(), String> {
    match owner.filter(|_| [RESULTS, APPLICATIONS_CONTAINER, SNAPSHOTS].contains(&name)) {
        None => Ok(()),
        Some(owner) => Err(format!(
            "The container `{name}` belongs to `{owner}`, who could read and change what is \
             stored there. Copy its files to another container and delete it."
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_person_creates_only_the_reserved_containers_that_are_that_persons() {
        for name in ["thesis", "results-2", "lote-files-ab12", "lote-applications-1000"] {
            assert_eq!(check_new(name, Some(1000)), Ok(()), "{name}");
        }
        for name in ["results", "lote-applications", "lote-applications-1001", "lote-results-1001"]
        {
            assert!(check_new(name, Some(1000)).unwrap_err().contains(name));
        }
        assert!(check_new(APPLICATIONS_CONTAINER, None).is_err());
    }

    #[test]
    fn only_results_and_packages_are_known_to_hold_no_secrets() {
        let open = ["thesis", "results", "lote-results-1000", "lote-applications"];
        for name in open {
            assert!(!may_hold_secrets(name), "{name}");
        }

        let closed = ["lote-snapshots-1000", "lote-reads", "lote-files-ab12", "lote-inputs-a-1f"];
        for name in closed.into_iter().chain(["lote-aside-a-1f", "lote-new", "lote-resultsets"]) {
            assert!(may_hold_secrets(name), "{name}");
        }
    }

    #[test]
    fn the_account_does_not_use_a_default_container_that_a_person_owns() {
        assert!(check_owner("results", Some("bob")).unwrap_err().contains("belongs to `bob`"));
        assert_eq!(
            (check_owner("results", None), check_owner("thesis", Some("bob"))),
            (Ok(()), Ok(()))
        );
    }
}
