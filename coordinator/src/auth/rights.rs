//! Authorization rules: one table for the Batch API, the routes under `/lote`, Blob Storage and the
//! console. `docs/security.md` documents the table for users. All functions are pure.

use lote_types::model::Owner;

/// The kind of caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Who {
    /// Holds a key of the first account.
    Operator,
    /// Holds a key of another account, or a token that was made with a key.
    Account,
    /// A user of the cluster's machines.
    Person(Owner),
}

impl Who {
    pub fn person(&self) -> Option<&Owner> {
        if let Who::Person(person) = self { Some(person) } else { None }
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

/// Returns whether `who` has `right` on a resource of `owner`. An `owner` of `None` means that the
/// account itself owns the resource.
pub fn may(who: &Who, right: Right, owner: Option<&Owner>, is_shared: bool) -> bool {
    match (who, right) {
        (Who::Operator, _) | (_, Right::Add | Right::See) => true,
        // A person's jobs may run as that person, so an account key is not enough to change them.
        (Who::Account, Right::Change) => owner.is_none(),
        (Who::Account, Right::Read | Right::Operate) => true,
        (Who::Person(person), Right::Read) => is_shared || owner == Some(person),
        (Who::Person(person), Right::Change) => owner == Some(person),
        (Who::Person(_), Right::Operate) => false,
    }
}

/// The resource that a refusal refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Thing<'a> {
    Job(&'a str),
    Schedule(&'a str),
    Container(&'a str),
    Application(&'a str),
    Cluster,
}

impl Thing<'_> {
    fn name(self) -> String {
        match self {
            Thing::Job(id) => format!("The job `{id}`"),
            Thing::Schedule(id) => format!("The job schedule `{id}`"),
            Thing::Container(name) => format!("The container `{name}`"),
            Thing::Application(id) => format!("The application `{id}`"),
            Thing::Cluster => "This".to_owned(),
        }
    }

    /// Returns a sentence that explains how the owner can share the resource.
    fn sharing(self) -> String {
        match self {
            Thing::Job(id) => format!("`lote job set {id} --share true` shares it."),
            Thing::Schedule(_) => "Its member `jobSpecification.share` shares its jobs.".to_owned(),
            Thing::Container(_) | Thing::Application(_) | Thing::Cluster => {
                format!("The metadata `{SHARE_CONTAINER}: true` of its container shares it.")
            }
        }
    }
}

/// The metadata key that a container's owner sets to share the container.
pub const SHARE_CONTAINER: &str = "lote_share";

/// Returns the message for a refused request: it names the resource's owner and says how to get
/// access.
pub fn refusal(who: &Who, right: Right, thing: Thing, owner: Option<&Owner>) -> String {
    if right == Right::Operate {
        return "Pools, nodes, certificates, priorities above 0 and how long jobs are kept are \
                for operators: they have a key of the cluster's first account."
            .to_owned();
    }

    let name = thing.name();
    let (whose, owner) = match owner {
        Some(owner) if who.person().is_some_and(|person| person.name == owner.name) => {
            (format!("a user `{owner}` with another user id"), "an operator".to_owned())
        }
        Some(owner) => (format!("`{owner}`"), format!("`{owner}`")),
        None => ("the account itself".to_owned(), "an operator".to_owned()),
    };

    match right {
        Right::Read => {
            format!("{name} belongs to {whose} and is not shared. Ask {owner}: {}", thing.sharing())
        }
        _ if owner == "an operator" => {
            format!("{name} belongs to {whose}. Ask an operator to change it.")
        }
        _ => format!("{name} belongs to {whose}. Ask {owner} or an operator to change it."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the table in `docs/security.md`, and the rights of account keys on persons' jobs.
    #[test]
    fn the_table() {
        use Right::{Add, Change, Operate, Read, See};
        let anna = Who::Person(Owner::named("anna"));
        for (right, own, others, shared, of_account) in [
            (Add, true, true, true, true),
            (See, true, true, true, true),
            (Read, true, false, true, false),
            (Change, true, false, false, false),
            (Operate, false, false, false, false),
        ] {
            assert_eq!(
                may(&anna, right, Some(&Owner::named("anna")), false),
                own,
                "{right:?} of one's own"
            );
            assert_eq!(
                may(&anna, right, Some(&Owner::named("ben")), false),
                others,
                "{right:?} of others"
            );
            assert_eq!(
                may(&anna, right, Some(&Owner::named("ben")), true),
                shared,
                "{right:?} of others who share"
            );
            assert_eq!(may(&anna, right, None, false), of_account, "{right:?} of the account");
            let namesake = Owner { later_id: Some(1_002), ..Owner::named("anna") };
            assert_eq!(
                may(&anna, right, Some(&namesake), false),
                others,
                "{right:?} of a namesake"
            );
            for owner in [None, Some(&Owner::named("anna"))] {
                assert!(may(&Who::Operator, right, owner, false), "{right:?}");
                assert_eq!(
                    may(&Who::Account, right, owner, false),
                    right != Change || owner.is_none()
                );
            }
        }
    }

    #[test]
    fn refusals_name_the_owner_and_what_helps() {
        let read =
            refusal(&Who::Account, Right::Read, Thing::Job("fit"), Some(&Owner::named("ben")));
        assert_eq!(
            read,
            "The job `fit` belongs to `ben` and is not shared. Ask `ben`: `lote job set fit \
             --share true` shares it."
        );
        let change = refusal(&Who::Account, Right::Change, Thing::Job("fit"), None);
        assert_eq!(
            change,
            "The job `fit` belongs to the account itself. Ask an operator to change it."
        );
        assert!(
            refusal(&Who::Account, Right::Operate, Thing::Cluster, None)
                .contains("are for operators")
        );
    }
}
