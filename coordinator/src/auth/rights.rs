//! Authorization rules: one table for the Batch API, the routes under `/lote`, Blob Storage and the
//! console. `docs/guides/security.md` documents the table for users. All functions are pure.

use lote_types::model::Owner;

/// The kind of caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// Holds a key of the first account.
    Operator,
    /// Holds a key of another account, or a token that was made with a key.
    Account,
    /// A user of the cluster's machines.
    Person(Owner),
}

impl Principal {
    pub fn person(&self) -> Option<&Owner> {
        if let Principal::Person(person) = self { Some(person) } else { None }
    }
}

/// A kind of operation on a job, a schedule, a container or the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// Create a resource, which the caller then owns.
    Add,
    /// See which resources exist: their ids, owners, pools, states, counts, requirements and
    /// reasons for waiting.
    See,
    /// Read a resource's contents: commands, variables, output, files, and the messages of failed
    /// tasks.
    Read,
    /// Hold, release, change, cancel, retry and delete a resource.
    Change,
    /// Create and change pools and nodes, and give jobs a priority above 0.
    Operate,
}

/// Returns whether `principal` has `right` on a resource of `owner`. An `owner` of `None` means
/// that the account itself owns the resource.
pub fn is_allowed(
    principal: &Principal,
    right: Right,
    owner: Option<&Owner>,
    is_shared: bool,
) -> bool {
    match (principal, right) {
        (Principal::Operator, _) | (_, Right::Add | Right::See) => true,
        // A person's jobs may run as that person, so an account key is not enough to change them.
        (Principal::Account, Right::Change) => owner.is_none(),
        (Principal::Account, Right::Read | Right::Operate) => true,
        (Principal::Person(person), Right::Read) => is_shared || owner == Some(person),
        (Principal::Person(person), Right::Change) => owner == Some(person),
        (Principal::Person(_), Right::Operate) => false,
    }
}

/// The resource that a refusal refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceRef<'a> {
    Job(&'a str),
    Schedule(&'a str),
    Container(&'a str),
    Application(&'a str),
    Cluster,
}

impl ResourceRef<'_> {
    fn name(self) -> String {
        match self {
            ResourceRef::Job(id) => format!("The job `{id}`"),
            ResourceRef::Schedule(id) => format!("The job schedule `{id}`"),
            ResourceRef::Container(name) => format!("The container `{name}`"),
            ResourceRef::Application(id) => format!("The application `{id}`"),
            ResourceRef::Cluster => "This".to_owned(),
        }
    }

    /// Returns the end of a sentence that begins with "Ask the owner".
    fn sharing_hint(self) -> String {
        match self {
            ResourceRef::Job(id) => format!("to share it with `lote job set {id} --share true`."),
            ResourceRef::Schedule(_) => {
                "to share its jobs by setting `jobSpecification.share` on the schedule.".to_owned()
            }
            ResourceRef::Container(name) => {
                format!("to share it with this command: {}", share_command(name))
            }
            ResourceRef::Application(_) | ResourceRef::Cluster => {
                "to share its container, as `lote docs security` describes.".to_owned()
            }
        }
    }
}

/// The metadata key that a container's owner sets to share the container.
pub(crate) const SHARE_CONTAINER: &str = "lote_share";

/// A command that sets [`SHARE_CONTAINER`]. curl reads the token from its input, because other
/// users can see its arguments.
fn share_command(container: &str) -> String {
    format!(
        "lote azure -- sh -c 'echo \"Authorization: Bearer $IDENTITY_HEADER\" | curl -fsS -X PUT \
         -H @- -H \"x-ms-meta-{SHARE_CONTAINER}: true\" \
         \"$AZURE_STORAGE_BLOB_ENDPOINT/{container}?restype=container&comp=metadata\"'"
    )
}

/// Returns the message for a refused request: it names the resource's owner and says how to get
/// access.
pub fn refusal_message(
    principal: &Principal,
    right: Right,
    resource: ResourceRef,
    owner: Option<&Owner>,
) -> String {
    if right == Right::Operate {
        return "Changes to pools, nodes, certificates and job retention are for operators only, \
                and so are priorities above 0. An operator is someone who has a key for the \
                cluster's first account. For a team that needs its own pools, an operator can \
                create an account with `lote account add`."
            .to_owned();
    }

    let name = resource.name();
    let (owner_description, owner_to_ask) = match owner {
        Some(owner) if principal.person().is_some_and(|person| person.name == owner.name) => {
            (format!("a different user named `{owner}` (with another user id)"), None)
        }
        Some(owner) => (format!("`{owner}`"), Some(format!("`{owner}`"))),
        None => ("the account itself".to_owned(), None),
    };

    match (right, owner_to_ask) {
        (Right::Read, owner) => format!(
            "{name} belongs to {owner_description} and is not shared. Ask {} {}",
            owner.as_deref().unwrap_or("an operator"),
            resource.sharing_hint()
        ),
        (_, None) => {
            format!("{name} belongs to {owner_description}. Ask an operator to change it.")
        }
        (_, Some(owner)) => format!(
            "{name} belongs to {owner_description}. Ask {owner} or an operator to change it."
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the table in `docs/guides/security.md`, and the rights of account keys on persons'
    /// jobs.
    #[test]
    fn the_table() {
        use Right::{Add, Change, Operate, Read, See};
        let anna = Principal::Person(Owner::named("anna"));
        for (right, own, others, shared, of_account) in [
            (Add, true, true, true, true),
            (See, true, true, true, true),
            (Read, true, false, true, false),
            (Change, true, false, false, false),
            (Operate, false, false, false, false),
        ] {
            assert_eq!(
                is_allowed(&anna, right, Some(&Owner::named("anna")), false),
                own,
                "{right:?} of one's own"
            );
            assert_eq!(
                is_allowed(&anna, right, Some(&Owner::named("ben")), false),
                others,
                "{right:?} of others"
            );
            assert_eq!(
                is_allowed(&anna, right, Some(&Owner::named("ben")), true),
                shared,
                "{right:?} of others who share"
            );
            assert_eq!(
                is_allowed(&anna, right, None, false),
                of_account,
                "{right:?} of the account"
            );
            let namesake = Owner { later_id: Some(1_002), ..Owner::named("anna") };
            assert_eq!(
                is_allowed(&anna, right, Some(&namesake), false),
                others,
                "{right:?} of a namesake"
            );
            for owner in [None, Some(&Owner::named("anna"))] {
                assert!(is_allowed(&Principal::Operator, right, owner, false), "{right:?}");
                assert_eq!(
                    is_allowed(&Principal::Account, right, owner, false),
                    right != Change || owner.is_none()
                );
            }
        }
    }

    #[test]
    fn refusals_name_the_owner_and_what_helps() {
        let read = refusal_message(
            &Principal::Account,
            Right::Read,
            ResourceRef::Job("fit"),
            Some(&Owner::named("ben")),
        );
        assert_eq!(
            read,
            "The job `fit` belongs to `ben` and is not shared. Ask `ben` to share it with \
             `lote job set fit --share true`."
        );
        let change =
            refusal_message(&Principal::Account, Right::Change, ResourceRef::Job("fit"), None);
        assert_eq!(
            change,
            "The job `fit` belongs to the account itself. Ask an operator to change it."
        );
        assert!(
            refusal_message(&Principal::Account, Right::Operate, ResourceRef::Cluster, None)
                .contains("are for operators")
        );
    }
}
