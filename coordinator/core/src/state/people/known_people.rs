//! The people who have signed in: which user id each name stands for, and whom an operator has
//! removed.

use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::stored_formats::since;
use crate::state::subjects::accounts::access::OsUser;
use crate::state::subjects::accounts::people::PersonRecord;
pub use crate::state::subjects::accounts::people::{PEOPLE_MAX, PersonChange};
use lote_types::model::Owner;

impl Cluster {
    pub fn roster(&self) -> impl Iterator<Item = (&str, PersonRecord)> {
        self.accounts.people()
    }

    /// Whether users may have left files on the nodes, or soon will: one has signed in, or a worker
    /// runs tasks as their owners. Clusters below version 11 do not record who signs in.
    pub fn may_have_users(&self) -> bool {
        self.accounts.people().next().is_some()
            || self.hosts.any_runs_people()
            || self.version() < since::KNOWN_USERS
    }

    pub fn is_removed(&self, name: &str) -> bool {
        self.accounts.person(name).is_some_and(|record| record.is_removed)
    }

    fn first_id(&self, name: &str) -> Option<u32> {
        self.accounts.person(name)?.first_id
    }

    /// Whether [`PersonChange::SignIn`] has to be proposed before this user acts.
    pub fn is_newcomer(&self, user: &OsUser) -> bool {
        self.version() >= since::KNOWN_USERS && self.first_id(&user.name).is_none()
    }

    /// Returns the `Owner` to record on objects that this user creates.
    pub fn as_owner(&self, name: &str, id: u32) -> Owner {
        let is_later = self.first_id(name).is_some_and(|first| first != id);
        Owner { name: name.to_owned(), later_id: is_later.then_some(id) }
    }
}

/// Returns the error message for a request from a removed user.
pub fn removed_user_message(name: &str) -> String {
    StoredMessage::UserRemoved { name }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Action;
    use crate::state::testing::{World, admit_worker, capacity, host_joined};
    use lote_types::model::USERS_LABEL;

    fn change(change: PersonChange) -> Action {
        Action::PersonChange { name: "ann".to_owned(), change }
    }

    #[test]
    fn a_name_alone_stands_for_the_id_that_signs_in_first() {
        let mut w = World::new();
        for id in [1_001, 1_002] {
            w.ok(change(PersonChange::SignIn { id }));
        }
        let loaded = w.reload();
        assert_eq!(loaded.as_owner("ann", 1_001), Owner::named("ann"));
        assert_eq!(loaded.as_owner("ann", 1_002).later_id, Some(1_002));
        assert_eq!(loaded.digest(), w.cluster.digest());
    }

    #[test]
    fn a_removed_person_stays_out_until_an_operator_allows_the_name() {
        let mut w = World::new();
        let ann = OsUser { name: "ann".to_owned(), id: 1_001, by: None };
        let account = w.cluster.operator().unwrap();
        assert!(w.act(change(PersonChange::Allow)).is_err());
        w.ok(change(PersonChange::Remove));
        w.ok(change(PersonChange::SignIn { id: ann.id }));
        assert!(!w.reload().admits_user(account, &ann));
        w.ok(change(PersonChange::Allow));
        assert!(w.reload().admits_user(account, &ann));
    }

    #[test]
    fn a_sign_in_or_a_worker_for_people_shows_that_there_are_users() {
        let mut for_people = capacity(1);
        for_people.labels.push((USERS_LABEL.to_owned(), "people".to_owned()));

        for action in
            [change(PersonChange::SignIn { id: 1_001 }), host_joined("w", "w", 1, for_people)]
        {
            let mut w = World::new();
            w.ok(admit_worker("w"));
            assert!(!w.cluster.may_have_users());

            w.ok(action);
            assert!(w.cluster.may_have_users());
            assert!(w.reload().may_have_users());
        }
    }
}
