//! Membership types shared by coordinators and workers.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A member whose clock is further than this from the median may not lead.
pub const CLOCK_OFF_MS: u64 = 5_000;

/// A member's role: a coordinator keeps the state, and a worker runs tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    Coordinator,
    Worker,
}

impl MemberRole {
    pub const ALL: [MemberRole; 2] = [MemberRole::Coordinator, MemberRole::Worker];

    pub const fn as_str(self) -> &'static str {
        match self {
            MemberRole::Coordinator => "coordinator",
            MemberRole::Worker => "worker",
        }
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A member's name as commands take it: `NAME`, or `worker/NAME` and `coordinator/NAME`. The two
/// members of one machine usually have the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberName<'a> {
    pub role: Option<MemberRole>,
    pub name: &'a str,
}

impl<'a> MemberName<'a> {
    pub fn parse(text: &'a str) -> MemberName<'a> {
        let with_role = text
            .split_once('/')
            .and_then(|(role, name)| Some(MemberName { role: Some(role.parse().ok()?), name }));
        with_role.unwrap_or(MemberName { role: None, name: text })
    }

    /// The shortest form that matches only this one of `members`; `None` if another member has the
    /// same role and name.
    pub fn unique<'b>(
        role: MemberRole,
        name: &'a str,
        members: impl Iterator<Item = (MemberRole, &'b str)> + Clone,
    ) -> Option<MemberName<'a>> {
        let forms = [None, Some(role)].map(|role| MemberName { role, name });
        forms.into_iter().find(|form| {
            members.clone().filter(|(role, name)| form.matches(*role, name)).count() == 1
        })
    }

    pub fn matches(&self, role: MemberRole, name: &str) -> bool {
        self.name == name && self.allows(role)
    }

    /// Whether a member of this role can be meant.
    pub fn allows(&self, role: MemberRole) -> bool {
        self.role.is_none_or(|named| named == role)
    }
}

impl fmt::Display for MemberName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            Some(role) => write!(f, "{role}/{}", self.name),
            None => f.write_str(self.name),
        }
    }
}

/// The text is not a valid role or token id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRoleOrToken {
    #[error("`{0}` is not a role; a member is a `coordinator` or a `worker`")]
    Role(String),
    #[error(
        "`{0}` is not a valid token id; an id has 16 hexadecimal digits, as shown by `lote token \
         list`"
    )]
    Token(String),
}

impl FromStr for MemberRole {
    type Err = InvalidRoleOrToken;

    fn from_str(text: &str) -> Result<MemberRole, InvalidRoleOrToken> {
        let parsed = MemberRole::ALL.into_iter().find(|role| role.as_str() == text);
        parsed.ok_or_else(|| InvalidRoleOrToken::Role(text.chars().take(64).collect()))
    }
}

/// The public id of a join token, as shown in lists. It is not a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub u64);

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TokenId {
    type Err = InvalidRoleOrToken;

    fn from_str(text: &str) -> Result<TokenId, InvalidRoleOrToken> {
        let invalid = || InvalidRoleOrToken::Token(text.chars().take(64).collect());
        if text.len() != 16 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        u64::from_str_radix(text, 16).map(TokenId).map_err(|_| invalid())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back_and_others_are_refused() {
        for role in MemberRole::ALL {
            assert_eq!(role.as_str().parse(), Ok(role));
        }
        assert!("Worker".parse::<MemberRole>().is_err());
        for id in [TokenId(0), TokenId(0xab), TokenId(u64::MAX)] {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        for bad in ["", "ab", "+00000000000000a", "000000000000000g", "00000000000000000"] {
            assert_eq!(
                bad.parse::<TokenId>(),
                Err(InvalidRoleOrToken::Token(bad.to_owned())),
                "{bad}"
            );
        }
    }
}
