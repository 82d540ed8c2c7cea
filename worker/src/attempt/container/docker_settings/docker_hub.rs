//! To Docker, a name without a registry means Docker Hub. podman asks its local images, its aliases
//! and its search list, and on Debian that list is empty. So if podman cannot resolve a name, the
//! task gets the image of Docker Hub. Later tasks find it among the local images.

use crate::attempt::container::options::{option_values, take_options};
use crate::attempt::container::path_to_string;
use lote_types::model::{Container, Registry};
use std::path::Path;

/// podman reports this before it contacts a registry, if no alias or search list applies.
pub(super) const UNRESOLVED_NAME: &str = "did not resolve to an alias";
const HUB_HOSTS: [&str; 5] = [
    Registry::DEFAULT_SERVER,
    "hub.docker.com",
    "index.docker.io",
    "registry-1.docker.io",
    "registry.hub.docker.com",
];

/// Whether Docker Hub may be asked for the image. If the task or its pool names another registry,
/// the image may be a private one, whose name a stranger could have taken on Docker Hub.
pub fn may_have_image(container: &Container, pull_options: &[String]) -> bool {
    // podman would send this password to any registry.
    let has_unbound_password = !option_values(pull_options, &["--creds"]).is_empty();

    !names_registry(&container.settings.image)
        && container.registries.iter().all(is_hub)
        && !has_unbound_password
        && option_values(pull_options, &["--pull"]) != ["never"]
}

fn names_registry(image: &str) -> bool {
    image
        .split_once('/')
        .is_some_and(|(first, _)| first == "localhost" || first.contains(['.', ':']))
}

fn is_hub(registry: &Registry) -> bool {
    registry.server.split('/').next().is_some_and(|host| HUB_HOSTS.contains(&host))
}

/// Returns the logins for Docker Hub, under the name by which podman looks them up.
pub fn logins(container: &Container) -> Vec<Registry> {
    let rename = |registry: &Registry| {
        let mut login = registry.clone();
        if !login.server.starts_with(Registry::DEFAULT_SERVER) {
            Registry::DEFAULT_SERVER.clone_into(&mut login.server);
        }
        login
    };
    container.registries.iter().filter(|registry| is_hub(registry)).map(rename).collect()
}

/// Wraps the task's `command`, in which the image's name is at `image_index`.
pub fn wrap(
    runtime: &Path,
    command: Vec<String>,
    image_index: usize,
    mut pull_options: Vec<String>,
) -> Vec<String> {
    // `podman pull` lacks this option. With `--platform`, podman does not refresh a local image
    // from where it came, but resolves its name again.
    let always_pulls = take_options(&mut pull_options, &["--pull"], |_| true) == ["always"];

    // `$1` is the image, and the options follow it.
    let last = pull_options.len() + 1;
    let options: Vec<String> = (2..=last).map(|index| format!(r#""${{{index}}}""#)).collect();
    let pull = format!(r#""$0" pull --quiet {} --"#, options.join(" "));
    let hub = Registry::DEFAULT_SERVER;

    // The command inspects the image before it runs it, and reports a failed pull itself. The
    // variables have a prefix, so that they replace none of the task's.
    let script = format!(
        r#"is_local() {{ "$0" image exists -- "$1" 2>/dev/null; }}
needs_pull() {{ ! is_local "$1" || {{ {always_pulls} && is_local "{hub}/$1"; }}; }}
if needs_pull "$1" && {pull} "$1" 2>&1 | grep -q '{UNRESOLVED_NAME}'; then
    {pull} "{hub}/$1" >/dev/null 2>&1
    lote_index=-{last}
    for lote_word; do
        [ $lote_index != {image_index} ] || lote_word={hub}/$lote_word
        lote_index=$((lote_index + 1))
        shift
        set -- "$@" "$lote_word"
    done
fi
shift {last}
exec "$@""#
    );

    let image = &command[image_index];
    let shell = ["/bin/sh", "-c", &script, &path_to_string(runtime), image].map(str::to_owned);
    shell.into_iter().chain(pull_options).chain(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::model::ContainerSettings;

    #[test]
    fn docker_hub_is_asked_only_if_nothing_names_another_registry() {
        for (image, servers, option, expected) in [
            ("tool:1.2", "", "", true),
            ("someone/tool:1", "docker.io index.docker.io/v1", "--pull=always", true),
            ("localhost/tool", "", "", false),
            ("host:5000/tool", "", "", false),
            ("registry.example/tool", "", "", false),
            ("tool", "docker.io registry.example", "", false),
            ("tool", "docker.io.example", "", false),
            ("tool", "", "--creds=user:password", false),
            ("tool", "", "--pull=never", false),
        ] {
            let mut container = Container::from(ContainerSettings {
                image: image.to_owned(),
                run_options: String::new(),
                in_image_directory: false,
            });
            container.registries.extend(servers.split_whitespace().map(|server| Registry {
                server: server.to_owned(),
                username: String::new(),
                password: String::new(),
            }));

            let is_asked = may_have_image(&container, &[option.to_owned()]);
            assert_eq!(is_asked, expected, "{image} {servers} {option}");
        }
    }
}
