//! The users who have signed in, or whom an operator has removed.

use super::Accounts;
use super::access::check_user_name;
use crate::state::applying::apply_context::ApplyContext;
use crate::state::applying::stored_message::StoredMessage;
use crate::state::persistence::keys;
use crate::state::reply::{CommandOutcome, Refusal, RefusalCode, Reply};
use serde::{Deserialize, Serialize};

pub const PEOPLE_MAX: usize = 100_000;

/// The cluster's record of a user name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonRecord {
    /// The first user id that signed in under this name; see `Owner`.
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

impl Accounts {
    pub fn person(&self, name: &str) -> Option<PersonRecord> {
        self.people.get(name).copied()
    }

    pub fn people(&self) -> impl Iterator<Item = (&str, PersonRecord)> {
        self.people.iter().map(|(name, record)| (name.as_str(), *record))
    }

    pub fn change_person(
        &mut self,
        context: &mut ApplyContext,
        name: &str,
        change: PersonChange,
    ) -> Reply {
        let refuse =
            |reason: String| Err(Refusal::new(RefusalCode::InvalidPropertyValue).because(reason));
        check_user_name(name)?;
        let existing = self.people.get(name).copied();
        if existing.is_none() && self.people.len() >= PEOPLE_MAX {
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
        self.people.insert(name.to_owned(), record);
        Ok(CommandOutcome::Done)
    }
}
