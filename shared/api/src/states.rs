//! States in answers. A later build may add states, so a client keeps a name that it does not know,
//! and can still show it.

use crate::job_status::job_views::JobStatus;
use lote_types::model::{
    AllocationState, JobState, MemberRole, NodeState, PoolState, SchedulingState, TaskState,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::fmt;

/// A state as a coordinator reports it. In JSON it is the state's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reported<T> {
    Known(T),
    /// A name from a later build. It is empty if an earlier build sent none.
    Other(String),
}

/// An enum whose values have names in answers.
pub trait NamedState: Copy + PartialEq {
    fn name(self) -> &'static str;
    fn from_name(name: &str) -> Option<Self>;
}

impl<T: NamedState> Reported<T> {
    pub fn from_name(name: &str) -> Reported<T> {
        T::from_name(name).map_or_else(|| Reported::Other(name.to_owned()), Reported::Known)
    }

    pub fn known(&self) -> Option<T> {
        match self {
            Reported::Known(state) => Some(*state),
            Reported::Other(_) => None,
        }
    }

    pub fn as_str(&self) -> &str {
        match self {
            Reported::Known(state) => state.name(),
            Reported::Other(name) => name,
        }
    }
}

impl<T> Default for Reported<T> {
    fn default() -> Self {
        Reported::Other(String::new())
    }
}

impl<T: NamedState> From<T> for Reported<T> {
    fn from(state: T) -> Self {
        Reported::Known(state)
    }
}

impl<T: NamedState> PartialEq<T> for Reported<T> {
    fn eq(&self, state: &T) -> bool {
        self.known() == Some(*state)
    }
}

impl<T: NamedState> fmt::Display for Reported<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl<T: NamedState> Serialize for Reported<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de, T: NamedState> Deserialize<'de> for Reported<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Reported::from_name(&String::deserialize(deserializer)?))
    }
}

/// Deserialises a value, or returns `None` if only a later build can parse it.
pub(crate) fn deserialize_if_known<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Ok(T::deserialize(Value::deserialize(deserializer)?).ok())
}

/// The state of a worker, or `Leaving` for a coordinator that is being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    Joined,
    Draining,
    Drained,
    Unknown,
    Lost,
    Leaving,
}

impl MemberState {
    pub fn as_str(self) -> &'static str {
        match self {
            MemberState::Joined => "joined",
            MemberState::Draining => "draining",
            MemberState::Drained => "drained",
            MemberState::Unknown => "unknown",
            MemberState::Lost => "lost",
            MemberState::Leaving => "leaving",
        }
    }
}

/// Whether a join token still admits machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenState {
    Valid,
    Used,
    Expired,
    Revoked,
}

impl TokenState {
    pub fn as_str(self) -> &'static str {
        match self {
            TokenState::Valid => "valid",
            TokenState::Used => "used",
            TokenState::Expired => "expired",
            TokenState::Revoked => "revoked",
        }
    }
}

/// What a credential allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RightsKind {
    All,
    Read,
    Job,
    Person,
}

impl RightsKind {
    pub fn as_str(self) -> &'static str {
        match self {
            RightsKind::All => "all",
            RightsKind::Read => "read",
            RightsKind::Job => "job",
            RightsKind::Person => "person",
        }
    }
}

/// The kind of credential with which a change was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentKind {
    Key,
    Person,
    Token,
    Task,
    /// An operator's key, used in a selected account.
    Operator,
}

impl AgentKind {
    pub fn as_str(self) -> &'static str {
        match self {
            AgentKind::Key => "key",
            AgentKind::Person => "person",
            AgentKind::Token => "token",
            AgentKind::Task => "task",
            AgentKind::Operator => "operator",
        }
    }
}

/// Implements [`NamedState`] by the enum's `as_str`. The `match` fails to compile if the list lacks
/// a variant.
macro_rules! named_states {
    ($($state:ident: $($variant:ident)*;)*) => {$(
        impl NamedState for $state {
            fn name(self) -> &'static str {
                match self { $($state::$variant)|* => self.as_str() }
            }

            fn from_name(name: &str) -> Option<Self> {
                [$($state::$variant),*].into_iter().find(|state| state.as_str() == name)
            }
        }
    )*};
}

named_states! {
    AgentKind: Key Person Token Task Operator;
    AllocationState: Steady Resizing Stopping;
    JobState: Active Disabling Disabled Enabling Terminating Completed Deleting;
    JobStatus: Running Waiting Idle Disabled Ending Deleting Done Failed Cancelled Skipped TimedOut;
    MemberRole: Coordinator Worker;
    MemberState: Joined Draining Drained Unknown Lost Leaving;
    NodeState: Creating Starting WaitingForStartTask StartTaskFailed Idle Running Offline Rebooting
        Reimaging Unusable Unknown LeavingPool Preempted Deallocating Deallocated;
    PoolState: Active Deleting;
    RightsKind: All Read Job Person;
    SchedulingState: Enabled Disabled;
    TaskState: Active Preparing Running Completed;
    TokenState: Valid Used Expired Revoked;
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_state_of_a_later_build_keeps_its_name() {
        let answer = json!(["starttaskfailed", "hibernating"]);
        let states = Vec::<Reported<NodeState>>::deserialize(&answer).unwrap();

        assert_eq!(states[0], NodeState::StartTaskFailed);
        assert_eq!(states[1].known(), None);
        assert_eq!(json!(states), answer);
    }
}
