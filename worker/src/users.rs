//! The users that tasks run as (`pools-and-nodes.md` §12).
//!
//! A root worker gives each identity of a pool its own user id. The ids are the same on every node
//! of the pool, and come from a range that systems leave free (systemd's *Users, Groups, UIDs and
//! GIDs*). They are not added to the passwd database, so name look-ups fail. All users of a pool
//! share one exclusive group, which gives them access to the node's root.
//!
//! A person's job never uses the pool's users. The job's tasks run as that person if a trusted
//! machine has verified the person's identity, and otherwise under an id of that person's own from
//! the same range.
//!
//! A worker that is not root cannot switch users, so all its tasks run as the worker's user. The
//! leader gives such a worker the jobs of one owner only.

mod account_groups;
pub(crate) mod ids;
pub mod local_users;
pub(crate) mod output_files;
pub mod permissions;
pub mod user_namespace;
pub mod user_process;

pub use account_groups::AccountGroups;
use ids::{id_for, is_pool_id};
use lote_keeper::launch::users::UnixCredentials;
use lote_types::model::{
    AutoUserScope, ElevationLevel, FailureInfo, Owner, Person, TaskKey, UserIdentity,
};
use lote_types::protocol::host::NodeGrant;
use serde::Deserialize;
use std::path::Path;
use std::str::FromStr;

/// The users that this host's tasks may run as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskUsers {
    /// The user of the worker.
    Worker,
    /// Dedicated users, which nothing else on this machine uses and which cannot become root.
    Own,
    /// As `Own`, but pools may name user ids of the machine, and a pool's admin users run as root.
    Machine,
    /// As `Own`, but a task submitted with `--here` runs as the person who submitted it.
    People,
}

impl TaskUsers {
    /// The name of each mode in the settings and in the host's label.
    pub const NAMES: [(&'static str, TaskUsers); 4] = [
        ("worker", TaskUsers::Worker),
        ("own", TaskUsers::Own),
        ("machine", TaskUsers::Machine),
        ("people", TaskUsers::People),
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES.into_iter().find(|(_, users)| *users == self).map_or("", |(name, _)| name)
    }

    /// Returns the requested mode, or why it is impossible. A root worker defaults to `Own`, so
    /// tasks run as root only on request.
    pub fn choose(requested: Option<TaskUsers>, data_dir: &Path) -> Result<TaskUsers, String> {
        let is_root = rustix::process::geteuid().is_root();
        match requested {
            // A worker without root is on a personal machine, where tasks need no separate users.
            None if !is_root => Ok(TaskUsers::Worker),
            Some(TaskUsers::Worker) => Ok(TaskUsers::Worker),
            Some(requested) if !is_root => Err(format!(
                "`--task-users {}` cannot be used, because only a worker that runs as root can run \
                 tasks as other users",
                requested.name()
            )),
            Some(requested) => check_separate_users(data_dir).map(|()| requested),
            None => check_separate_users(data_dir).map(|()| TaskUsers::Own).map_err(|reason| {
                format!(
                    "tasks cannot run as separate users, because {reason}. To run them as root \
                     instead, add --task-users worker"
                )
            }),
        }
    }

    /// Returns the group that gives a job's tasks, but no other person's, access to the job's
    /// container, preparation and package folders.
    pub(crate) fn group_of_job(self, owner: Option<&Owner>, node: &NodeGrant) -> u32 {
        match owner {
            Some(owner) => person_id(owner),
            None if self == TaskUsers::People => id_for(&["unowned", &pool_name(node)]),
            None => pool_group_id(node),
        }
    }

    /// As [`TaskUsers::resolve`], for a task in a job of `owner`.
    pub(crate) fn in_job(
        self,
        serves_root: bool,
        (identity, owner): (&UserIdentity, Option<&Owner>),
        node: &NodeGrant,
        task: Option<TaskKey>,
    ) -> Result<Option<TaskUser>, FailureInfo> {
        let Some(user) = self.resolve(serves_root, identity, node, task)? else { return Ok(None) };

        let mut user = match owner.filter(|_| !user.is_person) {
            None => user,
            Some(owner) => {
                let credentials = UnixCredentials {
                    user: person_id(owner),
                    group: person_id(owner),
                    also: pool_group_id(node),
                };
                TaskUser { name: owner.name.clone(), credentials, ..user }
            }
        };

        let job_group = self.group_of_job(owner, node);
        user.groups.extend(
            (![user.credentials.group, user.credentials.also].contains(&job_group))
                .then_some(job_group),
        );

        // Users are in the pool's group too, so only the start task's files may belong to it.
        if self == TaskUsers::People && task.is_some() && user.is_of_pool() {
            user.credentials.group = job_group;
        }
        Ok(Some(user))
    }

    /// The user of a task, or of the start task; `None` = the worker's. `serves_root`: see
    /// [`crate::WorkerConfig`].
    fn resolve(
        self,
        serves_root: bool,
        identity: &UserIdentity,
        node: &NodeGrant,
        task: Option<TaskKey>,
    ) -> Result<Option<TaskUser>, FailureInfo> {
        let refused = |message: String| Err(FailureInfo::user("CommandLaunchFailed", message));
        if let UserIdentity::NoAccount(name) = identity {
            return refused(format!("pool `{}` has no user account `{name}`", node.pool_id));
        }

        if let UserIdentity::Person(person) = identity {
            if ids::is_claimed(person.user) {
                return refused(format!(
                    "the task must run as {} with user id {}, but this worker has assigned that id \
                     to other tasks; give the user another id",
                    person.name, person.user
                ));
            }

            let is_allowed = if person.is_root() { serves_root } else { self == TaskUsers::People };
            return match is_allowed {
                true => Ok(Some(TaskUser::person(person, pool_group_id(node)))),
                false if person.is_root() => refused(
                    "the task must run as root, which is allowed only if root started the cluster \
                     with `lote up`"
                        .to_owned(),
                ),
                false => refused(format!(
                    "the task must run as {}, which the worker does not allow; to allow it, start \
                     the worker with `--task-users people`",
                    person.name
                )),
            };
        }

        if self == TaskUsers::Worker {
            return Ok(None);
        }

        let pool = pool_name(node);
        let pool_group = pool_group_id(node);
        let (name, user, group) = match identity {
            UserIdentity::AutoUser { elevation: ElevationLevel::Admin, .. }
                if self == TaskUsers::Machine =>
            {
                ("root", 0, 0)
            }
            UserIdentity::AutoUser { scope: AutoUserScope::Task, .. } if ids::are_scarce() => {
                return refused(
                    "the worker's container has too few user ids to give each task its own user; \
                     use the auto-user scope `pool`"
                        .to_owned(),
                );
            }
            UserIdentity::AutoUser { scope: AutoUserScope::Task, .. } => {
                let task = task.map_or_else(|| "start".to_owned(), |task| task.to_string());
                ("_azbatchtask", id_for(&["task", &node.node_id, &task]), pool_group)
            }
            UserIdentity::AutoUser { elevation: ElevationLevel::Admin, .. } => {
                ("_azbatchsudo", id_for(&["admin", &pool]), pool_group)
            }
            UserIdentity::AutoUser { .. }
            | UserIdentity::UserName(_)
            | UserIdentity::NoAccount(_)
            | UserIdentity::Person(_) => ("_azbatch", id_for(&["auto", &pool]), pool_group),
            UserIdentity::Account(account) => {
                let name = account.name.as_str();
                match account.ids {
                    _ if self == TaskUsers::Machine
                        && account.elevation == ElevationLevel::Admin =>
                    {
                        (name, 0, 0)
                    }
                    None => (name, id_for(&["account", &pool, name]), pool_group),
                    Some((user, group)) if self == TaskUsers::Machine => (name, user, group),
                    Some((user, _)) => {
                        return refused(format!(
                            "user account `{name}` asks for the machine's user id {user}, which \
                             the worker does not allow; to allow it, start the worker with \
                             `--task-users machine`"
                        ));
                    }
                }
            }
        };

        let credentials = UnixCredentials { user, group, also: pool_group };
        Ok(Some(TaskUser {
            name: name.to_owned(),
            credentials,
            groups: Vec::new(),
            is_person: false,
        }))
    }
}

fn check_separate_users(data_dir: &Path) -> Result<(), String> {
    permissions::find_obstacle(data_dir, ids::choose_range(data_dir)?).map_or(Ok(()), Err)
}

impl FromStr for TaskUsers {
    type Err = String;

    fn from_str(text: &str) -> Result<TaskUsers, String> {
        let found = Self::NAMES.into_iter().find(|(name, _)| *name == text);
        found.map(|(_, users)| users).ok_or_else(|| {
            format!("`{text}` is not valid; expected worker, own, machine or people")
        })
    }
}

/// A user that a process can run as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskUser {
    /// The value of `USER` and `LOGNAME`.
    pub name: String,
    pub credentials: UnixCredentials,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Whether this is a real person's account, whose identity a worker has verified.
    pub is_person: bool,
}

impl TaskUser {
    /// Returns the user for a person, with the pool's group added for access to the node's root.
    fn person(from_person: &Person, pool_group: u32) -> TaskUser {
        let credentials =
            UnixCredentials { user: from_person.user, group: from_person.group, also: pool_group };
        TaskUser {
            name: from_person.name.clone(),
            credentials,
            groups: from_person.groups.clone(),
            is_person: true,
        }
    }

    /// Whether the user exists only for a pool, and so has no files outside the node.
    pub(crate) fn is_of_pool(&self) -> bool {
        !self.is_person && is_pool_id(self.credentials.user)
    }
}

/// The group that all users of a node have.
pub(crate) fn pool_group_id(node: &NodeGrant) -> u32 {
    id_for(&["group", &pool_name(node)])
}

/// A person's own user and group id, the same in every pool.
fn person_id(owner: &Owner) -> u32 {
    id_for(&["person", &owner.tag()])
}

/// The pool's unique name in the cluster. Pool ids are case-insensitive.
fn pool_name(node: &NodeGrant) -> String {
    format!("{}/{}", node.account.0, node.pool_id.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_keeper::launch::users::POOL_IDS_FIRST;
    use lote_types::model::{AccountId, NodeKey, UserAccount};

    fn node(pool: &str, node_id: &str) -> NodeGrant {
        NodeGrant {
            node: NodeKey(3),
            node_id: node_id.into(),
            pool_id: pool.into(),
            account: AccountId(1),
            account_name: "local".into(),
            account_url: "http://127.0.0.1:11000".into(),
            dedicated: true,
            slots: 1,
            cores: 1,
            start_task: None,
        }
    }

    fn task(key: u64) -> Option<TaskKey> {
        Some(TaskKey(key))
    }

    fn auto(scope: AutoUserScope, elevation: ElevationLevel) -> UserIdentity {
        UserIdentity::AutoUser { scope, elevation }
    }

    fn account(ids: Option<(u32, u32)>) -> UserIdentity {
        let elevation = ElevationLevel::NonAdmin;
        UserIdentity::Account(Box::new(UserAccount { name: "a".into(), elevation, ids }))
    }

    #[test]
    fn who_is_whom() {
        use AutoUserScope::{Pool, Task};
        use ElevationLevel::{Admin, NonAdmin};
        let of = |identity: &UserIdentity, node: &NodeGrant, name| {
            TaskUsers::Own.resolve(false, identity, node, name).unwrap().unwrap().credentials
        };
        let p1 = node("P", "n1");
        let p2 = node("p", "n2");
        let other = node("q", "n1");
        let shared = of(&auto(Pool, NonAdmin), &p1, task(1));
        assert_eq!(
            shared,
            of(&auto(Pool, NonAdmin), &p2, task(2)),
            "all of the pool, on every node"
        );
        let account = account(None);
        let all = [
            shared,
            of(&auto(Pool, Admin), &p1, task(1)),
            of(&auto(Task, NonAdmin), &p1, task(1)),
            of(&auto(Task, NonAdmin), &p1, task(2)),
            of(&account, &p1, task(1)),
            of(&auto(Pool, NonAdmin), &other, task(1)),
        ];
        let users: std::collections::BTreeSet<u32> = all.iter().map(|one| one.user).collect();
        assert_eq!(users.len(), all.len());
        assert!(users.iter().all(|user| (POOL_IDS_FIRST..0x8000_0000).contains(user)));
        assert!(
            all[..5].iter().all(|one| one.also == pool_group_id(&p1))
                && all[5].also != pool_group_id(&p1)
        );
    }

    #[test]
    fn a_person_is_themselves_where_that_is_allowed() {
        let person = Person { user: 1_001, group: 100, groups: vec![27], name: "ann".into() };
        let node = node("p", "n");
        let identity = UserIdentity::Person(Box::new(person));
        let user = TaskUsers::People.resolve(false, &identity, &node, task(1)).unwrap().unwrap();
        assert_eq!(
            (user.credentials.user, user.credentials.group, &user.groups[..]),
            (1_001, 100, &[27][..])
        );
        for users in [TaskUsers::Worker, TaskUsers::Own, TaskUsers::Machine] {
            assert!(
                users
                    .resolve(false, &identity, &node, task(1))
                    .unwrap_err()
                    .message
                    .contains("--task-users people")
            );
        }
        let root = Person { user: 0, group: 0, groups: Vec::new(), name: "root".into() };
        let identity = UserIdentity::Person(Box::new(root));
        for (_, users) in TaskUsers::NAMES {
            assert!(users.resolve(false, &identity, &node, task(1)).is_err());
            assert_eq!(
                users.resolve(true, &identity, &node, task(1)).unwrap().unwrap().credentials.user,
                0
            );
        }
    }

    #[test]
    fn a_persons_task_without_a_voucher_has_that_persons_own_id() {
        let id = |users: TaskUsers, identity: &UserIdentity, owner: Option<&Owner>, pool| {
            users
                .in_job(false, (identity, owner), &node(pool, "n"), task(1))
                .unwrap()
                .unwrap()
                .credentials
                .user
        };
        let ann = Owner::named("ann");
        let plain = UserIdentity::default();
        let own = id(TaskUsers::People, &plain, Some(&ann), "p");
        for identity in [auto(AutoUserScope::Task, ElevationLevel::Admin), account(Some((0, 0)))] {
            assert_eq!(id(TaskUsers::Machine, &identity, Some(&ann), "q"), own);
        }
        for other in [None, Some(Owner::named("bob")), Some(Owner { later_id: Some(1_002), ..ann })]
        {
            assert_ne!(id(TaskUsers::People, &plain, other.as_ref(), "p"), own);
        }
    }

    #[test]
    fn only_an_accounts_generated_users_get_its_group() {
        let groups = AccountGroups::parse(&["local=2000".to_owned()]).unwrap();
        let own = node("p", "n");
        let foreign = NodeGrant { account_name: "other".into(), ..own.clone() };
        let ann = Owner::named("ann");
        let admin = auto(AutoUserScope::Task, ElevationLevel::Admin);

        for (users, identity, owner, node, gets_group) in [
            (TaskUsers::Own, UserIdentity::default(), None, &own, true),
            (TaskUsers::People, admin.clone(), None, &own, true),
            (TaskUsers::Machine, account(None), None, &own, true),
            (TaskUsers::Own, UserIdentity::default(), None, &foreign, false),
            (TaskUsers::People, UserIdentity::default(), Some(&ann), &own, false),
            (TaskUsers::Machine, admin, None, &own, false),
            (TaskUsers::Machine, account(Some((1_001, 100))), None, &own, false),
        ] {
            let mut user = users.in_job(false, (&identity, owner), node, task(1)).unwrap().unwrap();
            let mut expected = user.clone();
            if gets_group {
                expected.credentials.group = 2_000;
            }

            groups.apply(&mut user, node);
            assert_eq!(user, expected, "{users:?} {identity:?} {owner:?}");
        }
    }

    #[test]
    fn ids_of_the_machine_and_root_need_leave() {
        let admin = auto(AutoUserScope::Pool, ElevationLevel::Admin);
        let node = node("p", "n");
        let name = task(1);
        let user = |users: TaskUsers, identity: &UserIdentity| {
            users
                .resolve(false, identity, &node, name)
                .map(|user| user.map(|user| user.credentials.user))
        };
        assert_eq!(user(TaskUsers::Worker, &admin), Ok(None));
        assert_eq!(user(TaskUsers::Machine, &admin), Ok(Some(0)));
        assert!(user(TaskUsers::Own, &admin).unwrap().unwrap() >= POOL_IDS_FIRST);
        let account = account(Some((0, 0)));
        assert_eq!(user(TaskUsers::Machine, &account), Ok(Some(0)));
        assert!(
            user(TaskUsers::Own, &account).unwrap_err().message.contains("--task-users machine")
        );
        for users in TaskUsers::NAMES {
            let failure = user(users.1, &UserIdentity::NoAccount("b".into())).unwrap_err();
            assert_eq!(
                (failure.code.as_str(), failure.message.contains("`b`")),
                ("CommandLaunchFailed", true)
            );
        }
    }
}
