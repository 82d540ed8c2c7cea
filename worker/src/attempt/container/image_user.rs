//! Lets a container's user other than root write the task's files under rootless podman.
//!
//! There the worker's user and group appear as root's, and every other user has a subordinate id.
//! So that user joins group 0, and the group gets the owner's rights. With any other runtime, group
//! 0 would be that of the machine's root.

use super::image_script::ImageStep;
use super::options::option_values;
use super::{ContainerPaths, path_to_string};

/// With these options, the task has chosen its groups or the meaning of group 0. podman also
/// refuses any further group next to `--group-add=keep-groups`.
const GROUP_OPTIONS: [&str; 4] = ["--group-add", "--userns", "--uidmap", "--gidmap"];

/// `"$@"` are the folders above the task's. They and the packages are closed only if the worker has
/// a strict umask. `find` skips a link by which an earlier task has replaced a folder.
const OPEN_FOLDERS_SCRIPT: &str = r#"
user=${user:-$image_user}
case ${user%%:*} in
'' | 0 | root) ;;
*)
    find "$@" -prune -type d -exec chmod g+rx {} +
    find "$node/shared" "$node/volatile" -prune -type d -exec chmod g+rwxs {} +
    find "$node/applications" -maxdepth 2 -type d ! -perm -g=rx -prune -exec chmod -R g+rX {} +
    find "$task" ! -type l -exec chmod g+u {} +
    echo "$group_option"
esac
"#;

pub(super) fn step(paths: ContainerPaths, user_options: &[String]) -> ImageStep {
    let node = &paths.node.root;
    let task = &paths.directories.directory;
    let parents = task.ancestors().skip(1).take_while(|parent| parent.starts_with(node));

    let user = option_values(user_options, &["--user", "-u"]).pop();
    let has_own_groups = !option_values(user_options, &GROUP_OPTIONS).is_empty();
    let group_option = if has_own_groups { "" } else { "--group-add=0" };

    ImageStep {
        variables: vec![
            ("node", path_to_string(node)),
            ("task", path_to_string(task)),
            ("user", user.unwrap_or_default()),
            ("group_option", group_option.to_owned()),
        ],
        arguments: parents.map(path_to_string).collect(),
        script: OPEN_FOLDERS_SCRIPT,
    }
}
