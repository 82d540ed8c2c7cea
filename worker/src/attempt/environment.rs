//! The environment of a task's process (`files-and-storage.md` §2), computed from the node and the
//! task. Pure.
//!
//! Precedence, lowest first: defaults (`PATH`, `HOME`, `LANG`, `USER`, `LOGNAME`) < job settings <
//! task settings < the service's `AZ_BATCH_…`. Nothing of the worker's own environment gets
//! through.

use crate::disk::layout::{NodeLayout, TaskLayout};
use crate::machine::DEFAULT_PATH;
use lote_types::model::{AutoUserScope, ElevationLevel, EnvironmentSetting, UserIdentity};
use lote_types::protocol::host::NodeGrant;
use std::collections::BTreeMap;
use std::path::Path;

/// The inputs from which the environment is built.
#[derive(Debug, Clone, Copy)]
pub struct EnvironmentSources<'a> {
    pub grant: &'a NodeGrant,
    pub node: &'a NodeLayout,
    pub directories: &'a TaskLayout,
    /// Job id, task id and the job's settings; `None` for the start task.
    pub task: Option<(&'a str, &'a str, &'a [EnvironmentSetting])>,
    /// The task's (or start task's) own settings.
    pub settings: &'a [EnvironmentSetting],
    /// The user that the process runs as; `None` in a container, whose image sets the default
    /// variables.
    pub user: Option<&'a str>,
    /// The identity that the task asked for.
    pub identity: &'a UserIdentity,
    /// The machine's user for that identity, even if the task runs in a container.
    pub identity_user: &'a str,
    /// Whether the default `PATH` includes the node's shared directory.
    pub has_shared_on_path: bool,
    /// Free space below which the node becomes unusable.
    pub reserved_disk_bytes: u64,
}

/// Builds the process's environment variables, sorted by name.
pub fn environment(sources: &EnvironmentSources<'_>) -> BTreeMap<String, String> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let working_dir = text(&sources.directories.working());
    let root = &sources.node.root;
    let grant = sources.grant;

    let mut service: BTreeMap<&str, String> = BTreeMap::new();
    service.insert("AZ_BATCH_ACCOUNT_NAME", grant.account_name.clone());
    service.insert("AZ_BATCH_ACCOUNT_URL", grant.account_url.clone());
    service.insert("AZ_BATCH_POOL_ID", grant.pool_id.clone());
    service.insert("AZ_BATCH_NODE_ID", grant.node_id.clone());
    service.insert("AZ_BATCH_NODE_IS_DEDICATED", grant.dedicated.to_string());
    service.insert("AZ_BATCH_NODE_ROOT_DIR", text(root));
    service.insert("AZ_BATCH_NODE_SHARED_DIR", text(&root.join("shared")));
    service.insert("AZ_BATCH_NODE_STARTUP_DIR", text(&root.join("startup")));
    service.insert("AZ_BATCH_NODE_STARTUP_WORKING_DIR", text(&root.join("startup/wd")));
    service.insert("AZ_BATCH_NODE_MOUNTS_DIR", text(&root.join("fsmounts")));
    service.insert("AZ_BATCH_TASK_DIR", text(&sources.directories.directory));
    service.insert("AZ_BATCH_TASK_USER", sources.identity_user.to_owned());
    service.insert("AZ_BATCH_TASK_USER_IDENTITY", identity_name(sources.identity).to_owned());
    service.insert("AZ_BATCH_TASK_WORKING_DIR", working_dir.clone());
    service.insert(
        "AZ_BATCH_TASK_RESERVED_EPHEMERAL_DISK_SPACE_BYTES",
        sources.reserved_disk_bytes.to_string(),
    );

    let mut user_settings: Vec<&EnvironmentSetting> = Vec::new();
    if let Some((job_id, task_id, job_settings)) = sources.task {
        service.insert("AZ_BATCH_JOB_ID", job_id.to_owned());
        service.insert("AZ_BATCH_TASK_ID", task_id.to_owned());
        user_settings.extend(job_settings);
    }
    user_settings.extend(sources.settings);

    // The leader sends some `AZ_BATCH_…` variables as environment settings whose values refer to
    // the variables above.
    let is_service_variable =
        |setting: &&&EnvironmentSetting| setting.name.starts_with("AZ_BATCH_");
    let from_leader: BTreeMap<&str, String> = user_settings
        .iter()
        .filter(is_service_variable)
        .map(|setting| {
            (
                setting.name.as_str(),
                expand(&setting.value, |name| service.get(name).map(String::as_str)),
            )
        })
        .collect();

    let path = default_path(sources);
    let defaults = sources.user.map(|user| {
        [
            ("PATH", path.as_str()),
            ("HOME", working_dir.as_str()),
            ("LANG", "C.UTF-8"),
            ("USER", user),
            ("LOGNAME", user),
        ]
    });
    let defaults = defaults.into_iter().flatten();
    let mut variables: BTreeMap<String, String> =
        defaults.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

    for setting in user_settings {
        let value = expand(&setting.value, |name| {
            service.get(name).or_else(|| from_leader.get(name)).map(String::as_str)
        });
        variables.insert(setting.name.clone(), value);
    }

    variables.extend(service.into_iter().map(|(name, value)| (name.to_owned(), value)));
    variables
}

/// As on Azure, the shared and the working directory come last, where they can shadow no program.
pub(super) fn default_path(sources: &EnvironmentSources<'_>) -> String {
    let shared = sources.has_shared_on_path.then(|| sources.node.root.join("shared"));

    let mut path = DEFAULT_PATH.to_owned();
    for directory in shared.into_iter().chain([sources.directories.working()]) {
        let directory = directory.to_string_lossy();
        // A name with a colon would put two unrelated directories on the path.
        if !directory.contains(':') {
            path.push(':');
            path.push_str(&directory);
        }
    }
    path
}

/// Azure's name for an auto user, and otherwise the user's own name.
fn identity_name(identity: &UserIdentity) -> &str {
    match identity {
        UserIdentity::AutoUser { scope, elevation } => match (scope, elevation) {
            (AutoUserScope::Pool, ElevationLevel::NonAdmin) => "PoolNonAdmin",
            (AutoUserScope::Pool, ElevationLevel::Admin) => "PoolAdmin",
            (AutoUserScope::Task, ElevationLevel::NonAdmin) => "TaskNonAdmin",
            (AutoUserScope::Task, ElevationLevel::Admin) => "TaskAdmin",
        },
        UserIdentity::UserName(name) | UserIdentity::NoAccount(name) => name,
        UserIdentity::Account(account) => &account.name,
        UserIdentity::Person(person) => &person.name,
    }
}

/// Replaces `$NAME` and `${NAME}` where `lookup` knows the name; everything else, other `$`
/// included, stays.
pub fn expand<'a>(text: &str, lookup: impl Fn(&str) -> Option<&'a str>) -> String {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;

    while let Some(position) = rest.find('$') {
        expanded.push_str(&rest[..position]);
        let after = &rest[position + 1..];
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (name, remainder) = match braced {
            Some((name, tail)) => (name, tail),
            None => {
                let length = after
                    .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                    .unwrap_or(after.len());
                after.split_at(length)
            }
        };

        match lookup(name) {
            Some(value) => {
                expanded.push_str(value);
                rest = remainder;
            }
            None => {
                expanded.push('$');
                rest = after;
            }
        }
    }

    expanded.push_str(rest);
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use lote_types::model::{AccountId, NodeKey};

    fn grant() -> NodeGrant {
        NodeGrant {
            node: NodeKey(3),
            node_id: "tvm-3".into(),
            pool_id: "p".into(),
            account: AccountId(1),
            account_name: "local".into(),
            account_url: "http://127.0.0.1:11000".into(),
            dedicated: false,
            slots: 2,
            cores: 2,
            start_task: None,
        }
    }

    fn settings(pairs: &[(&str, &str)]) -> Vec<EnvironmentSetting> {
        let setting = |(name, value): &(&str, &str)| EnvironmentSetting {
            name: (*name).into(),
            value: (*value).into(),
        };
        pairs.iter().map(setting).collect()
    }

    fn build(task: bool, job: &[(&str, &str)], own: &[(&str, &str)]) -> BTreeMap<String, String> {
        let node = NodeLayout::new("/r".into());
        let directories = if task { node.task("j", "t").unwrap() } else { node.startup() };
        let job = settings(job);
        let own = settings(own);
        environment(&EnvironmentSources {
            grant: &grant(),
            node: &node,
            directories: &directories,
            task: task.then_some(("j", "t", job.as_slice())),
            settings: &own,
            user: Some("root"),
            identity: &UserIdentity::default(),
            identity_user: "root",
            has_shared_on_path: !task,
            reserved_disk_bytes: 1_000_000,
        })
    }

    fn check(found: &BTreeMap<String, String>, expected: Expect) {
        let lines: Vec<String> =
            found.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        expected.assert_eq(&lines.concat().replace(DEFAULT_PATH, "…"));
    }

    #[test]
    fn a_task_sees_the_whole_table() {
        check(
            &build(true, &[], &[]),
            expect![[r#"
                AZ_BATCH_ACCOUNT_NAME=local
                AZ_BATCH_ACCOUNT_URL=http://127.0.0.1:11000
                AZ_BATCH_JOB_ID=j
                AZ_BATCH_NODE_ID=tvm-3
                AZ_BATCH_NODE_IS_DEDICATED=false
                AZ_BATCH_NODE_MOUNTS_DIR=/r/fsmounts
                AZ_BATCH_NODE_ROOT_DIR=/r
                AZ_BATCH_NODE_SHARED_DIR=/r/shared
                AZ_BATCH_NODE_STARTUP_DIR=/r/startup
                AZ_BATCH_NODE_STARTUP_WORKING_DIR=/r/startup/wd
                AZ_BATCH_POOL_ID=p
                AZ_BATCH_TASK_DIR=/r/workitems/j/job-1/t
                AZ_BATCH_TASK_ID=t
                AZ_BATCH_TASK_RESERVED_EPHEMERAL_DISK_SPACE_BYTES=1000000
                AZ_BATCH_TASK_USER=root
                AZ_BATCH_TASK_USER_IDENTITY=PoolNonAdmin
                AZ_BATCH_TASK_WORKING_DIR=/r/workitems/j/job-1/t/wd
                HOME=/r/workitems/j/job-1/t/wd
                LANG=C.UTF-8
                LOGNAME=root
                PATH=…:/r/workitems/j/job-1/t/wd
                USER=root
            "#]],
        );
    }

    #[test]
    fn the_start_task_has_no_job_and_its_own_directory() {
        let found = build(false, &[], &[]);
        assert_eq!(found.get("AZ_BATCH_JOB_ID"), None);
        assert_eq!(found.get("AZ_BATCH_TASK_ID"), None);
        assert_eq!(found["AZ_BATCH_TASK_DIR"], "/r/startup");
        assert_eq!(found["HOME"], "/r/startup/wd");
        assert_eq!(found["PATH"], format!("{DEFAULT_PATH}:/r/shared:/r/startup/wd"));
    }

    #[test]
    fn task_beats_job_beats_default_and_the_service_beats_all() {
        let found = build(
            true,
            &[("X", "1"), ("Y", "1"), ("PATH", "/opt")],
            &[("X", "2"), ("AZ_BATCH_TASK_ID", "forged"), ("AZ_BATCH_OWN", "kept")],
        );
        for (name, value) in [
            ("X", "2"),
            ("Y", "1"),
            ("PATH", "/opt"),
            ("AZ_BATCH_TASK_ID", "t"),
            ("AZ_BATCH_OWN", "kept"),
        ] {
            assert_eq!(found[name], value, "{name}");
        }
    }

    #[test]
    fn only_references_to_the_service_are_expanded() {
        for (written, expanded) in [
            ("$AZ_BATCH_TASK_ID", "t"),
            ("a/${AZ_BATCH_TASK_ID}/b", "a/t/b"),
            ("$AZ_BATCH_TASK_ID.$AZ_BATCH_JOB_ID", "t.j"),
            ("$AZ_BATCH_TASK_IDX", "$AZ_BATCH_TASK_IDX"),
            ("$HOME ${PATH} $$ $", "$HOME ${PATH} $$ $"),
            ("p4$$w0rd${", "p4$$w0rd${"),
            // The leader uses this form for the paths of packages and of the job's preparation
            // task.
            ("$AZ_BATCH_SAID/bin", "/r/x/bin"),
            ("$AZ_BATCH_NONE", "$AZ_BATCH_NONE"),
            ("ü$AZ_BATCH_TASK_IDü", "ütü"),
        ] {
            let found =
                build(true, &[], &[("AZ_BATCH_SAID", "$AZ_BATCH_NODE_ROOT_DIR/x"), ("V", written)]);
            assert_eq!(found["V"], expanded, "{written}");
        }
    }
}
