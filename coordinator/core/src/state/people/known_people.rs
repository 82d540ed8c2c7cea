//! The people who have signed in: which user id each name stands for, and whom an operator has
//! removed.

use crate::state::accounts::access_tokens::{OsUser, check_user_name};
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::cluster::Cluster;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use crate::state::stored_formats::since;
use lote_types::model::Owner;
use serde::{Deserialize, Serialize};

pub const PEOPLE_MAX: usize = 100_000;

/// The cluster's record of a user name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonRecord {
    /// The first user id that signed in under this name; see [`Owner`].
    pub first_id: Option<u32>,
    pub is_removed: bool,
}

/// A change to a user's record. Add new variants only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PersonChange {
    SignIn { id: u32 },
    Remove,
    Allow,
}

impl Cluster {
    pub(in crate::state) fn change_person(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        change: PersonChange,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        check_user_name(name)?;
        let existing = self.person_records.get(name).copied();
        if existing.is_none() && self.person_records.len() >= PEOPLE_MAX {
            return refuse(StoredMessage::TooManyUsers { max: PEOPLE_MAX }.text(context.version));
        }

        let mut record = existing.unwrap_or_default();
        match change {
            PersonChange::SignIn { id } => record.first_id = record.first_id.or(Some(id)),
            PersonChange::Remove => record.is_removed = true,
            PersonChange::Allow if existing.is_none() => {
                return refuse(StoredMessage::UnknownUser { name }.text(context.version));
            }
            PersonChange::Allow => record.is_removed = false,
        }

        context.put(keys::person(name), &record);
        self.person_records.insert(name.to_owned(), record);
        Ok(CommandOutcome::Done)
    }

    pub fn roster(&self) -> impl Iterator<Item = (&str, PersonRecord)> {
        self.person_records.iter().map(|(name, record)| (name.as_str(), *record))
    }

    /// Whether users may have left files on the nodes, or soon will: one has signed in, or a worker
    /// runs tasks as their owners. Clusters below version 11 do not record who signs in.
    pub fn may_have_users(&self) -> bool {
        !self.person_records.is_empty()
            || !self.resource_accounting.hosts_for_people.is_empty()
            || self.version() < since::KNOWN_USERS
    }

    pub fn is_removed(&self, name: &str) -> bool {
        self.person_records.get(name).is_some_and(|record| record.is_removed)
    }

    fn first_id(&self, name: &str) -> Option<u32> {
        self.person_records.get(name)?.first_id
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
