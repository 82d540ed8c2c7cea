//! Resolves a task's user identity before the task is sent to a node (`pools-and-nodes.md` §12):
//! replaces a user name with the pool's user account of that name.

use lote_core::state::{Cluster, NodeRecord, PoolRecord};
use lote_types::model::{ElevationLevel, ExtraProperties, NodeKey, UserAccount, UserIdentity};
use lote_types::spec::StartTask;
use serde_json::Value;

/// Returns the identity to send to the node's host; `None` if the host is too old to run tasks as
/// the submitting user.
pub(super) fn resolve(
    cluster: &Cluster,
    node: NodeKey,
    identity: &UserIdentity,
) -> Option<UserIdentity> {
    let node = cluster.node(node)?;
    let name = match identity {
        UserIdentity::UserName(name) => name,
        identity => return Some(identity.clone()),
    };

    let account = find_account(cluster.pool(node.pool)?.spec.others.text(), name);
    Some(account.map_or_else(
        || UserIdentity::NoAccount(name.clone()),
        |account| UserIdentity::Account(Box::new(account)),
    ))
}

/// Whether the node's worker runs tasks as the people who submit them.
pub(super) fn runs_people(cluster: &Cluster, node: NodeKey) -> bool {
    let host = cluster.node(node).and_then(|node| cluster.host(node.host));
    host.is_some_and(|host| host.capacity.runs_people())
}

/// The pool's start task, or one that fails with the reason. A node stays when its worker stops
/// serving the pool's account, but a reboot must not run the account's commands there.
pub(super) fn allowed_start_task(
    cluster: &Cluster,
    node: &NodeRecord,
    pool: &PoolRecord,
) -> Option<StartTask> {
    let start_task = pool.spec.start_task.as_ref()?;
    if cluster.serves_account(node.host, pool.account) {
        return Some(start_task.clone());
    }

    let refusal = "sh -c 'echo this worker runs only the jobs of another owner >&2; exit 1'";
    Some(StartTask {
        command_line: refusal.to_owned(),
        wait_for_success: true,
        ..StartTask::default()
    })
}

/// Looks up `name` in the pool's `userAccounts`.
fn find_account(pool_properties: &ExtraProperties, name: &str) -> Option<UserAccount> {
    let accounts: Vec<Value> = pool_properties.get("userAccounts")?;
    let account = accounts
        .iter()
        .find(|account| account.get("name").and_then(Value::as_str) == Some(name))?;

    let id = |property: &str| {
        u32::try_from(account.get("linuxUserConfiguration")?.get(property)?.as_u64()?).ok()
    };
    let elevation = match account.get("elevationLevel").and_then(Value::as_str) {
        Some(level) if level.eq_ignore_ascii_case("admin") => ElevationLevel::Admin,
        _ => ElevationLevel::NonAdmin,
    };
    Some(UserAccount { name: name.to_owned(), elevation, ids: id("uid").zip(id("gid")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_are_found_by_name() {
        let pool = r#"{"userAccounts": [{"name": "a"}, {"name": "b", "elevationLevel": "admin",
            "linuxUserConfiguration": {"uid": 2001, "gid": 2002}}], "displayName": "x"}"#;
        let found =
            |name: &str| find_account(&pool.into(), name).map(|found| (found.elevation, found.ids));
        assert_eq!(found("a"), Some((ElevationLevel::NonAdmin, None)));
        assert_eq!(found("b"), Some((ElevationLevel::Admin, Some((2001, 2002)))));
        assert_eq!(found("c"), None);
        assert_eq!(find_account(&ExtraProperties::default(), "a"), None);
    }
}
