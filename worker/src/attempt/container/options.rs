//! Checks a job's `containerRunOptions`, and adds the options that this machine needs.

use super::{ContainerTrust, docker_settings};
use crate::attempt::environment::expand;
use crate::machine::podman;
use lote_types::model::Container;
use lote_types::parse::shell;
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The properties of this machine that affect the runtime's options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostTraits {
    pub is_podman: bool,
    has_selinux: bool,
    /// Whether a container can be pinned to cores.
    pub has_cores: bool,
    /// Whether a container can be given a weight for CPU time.
    has_cpu_shares: bool,
}

impl HostTraits {
    pub fn detect(runtime: &Path) -> HostTraits {
        // Docker has all controllers, because its daemon runs as root.
        let controllers = if podman::is_rootless() { controllers() } else { None };
        HostTraits {
            is_podman: runtime.ends_with("podman"),
            has_selinux: Path::new("/sys/fs/selinux").exists(),
            has_cores: has_controller(controllers.as_deref(), "cpuset"),
            has_cpu_shares: has_controller(controllers.as_deref(), "cpu"),
        }
    }
}

/// Without a list, no restriction is known.
fn has_controller(controllers: Option<&str>, wanted: &str) -> bool {
    controllers.is_none_or(|names| names.split_ascii_whitespace().any(|name| name == wanted))
}

/// The cgroup controllers available to rootless containers, if known: usually memory and pids.
/// Podman fails on any other limit. The containers run under the user's systemd service, if there
/// is one, and not in the worker's cgroup.
fn controllers() -> Option<String> {
    let user = geteuid().as_raw();
    let user_service = format!("/user.slice/user-{user}.slice/user@{user}.service");
    let cgroups = [Some(user_service), lote_keeper::control_group()];
    let files = cgroups
        .into_iter()
        .flatten()
        .map(|cgroup| format!("/sys/fs/cgroup{cgroup}/cgroup.controllers"));
    files.filter_map(|file| fs::read_to_string(file).ok()).next()
}

/// Options that give a container no access to the host.
const HARMLESS_OPTIONS: [&str; 38] = [
    "--add-host",
    "--cpu-shares",
    "--cpus",
    "--cpuset-cpus",
    "--dns",
    "--entrypoint",
    "--env",
    "--gpus",
    "--hostname",
    "--init",
    "--interactive",
    "--memory",
    "--memory-reservation",
    "--memory-swap",
    "--name",
    "--platform",
    "--pull",
    "--quiet",
    "--read-only",
    "--rm",
    "--shm-size",
    "--stop-signal",
    "--stop-timeout",
    "--tls-verify",
    "--tmpfs",
    "--tty",
    "--ulimit",
    "--user",
    "--workdir",
    "-e",
    "-h",
    "-i",
    "-it",
    "-m",
    "-t",
    "-ti",
    "-u",
    "-w",
];

/// The usual directories of CA certificates. Nextflow mounts both in every container, even if they
/// do not exist. They may also hold private keys, so an untrusted container gets only the listed
/// files.
const CERTIFICATE_DIRECTORIES: [(&str, &[&str]); 2] = [
    ("/etc/ssl/certs", &["/ca-certificates.crt"]),
    ("/etc/pki", &["/ca-trust/extracted", "/tls/certs/ca-bundle.crt"]),
];
/// The networks that any container may join. The default is `host`.
const ALLOWED_NETWORKS: [&str; 3] = ["host", "bridge", "none"];
const NETWORK_OPTIONS: [&str; 2] = ["--network", "--net"];
/// The prefix of NVIDIA's GPUs in the Container Device Interface (CDI).
pub const CDI_GPU_PREFIX: &str = "nvidia.com/gpu=";

/// Splits `containerRunOptions` into words, and replaces `$AZ_BATCH_…` in each. Call this before
/// [`confine`], which must see the final words.
pub fn split_and_expand(
    text: &str,
    environment: &BTreeMap<String, String>,
) -> Result<Vec<String>, String> {
    let words = shell::split(text).ok_or("containerRunOptions has an unclosed quote")?;

    let lookup = |name: &str| {
        // Every user of the machine can read the runtime's arguments, so they must hold no token.
        if !name.starts_with("AZ_BATCH_") || name == "AZ_BATCH_AUTHENTICATION_TOKEN" {
            return None;
        }
        environment.get(name).map(String::as_str)
    };
    Ok(words.iter().map(|word| expand(word, lookup)).collect())
}

/// Removes the options in `names` whose value satisfies `predicate`.
pub fn take_options(
    options: &mut Vec<String>,
    names: &[&str],
    predicate: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut taken = Vec::new();
    let mut remaining = Vec::new();
    let mut arguments = std::mem::take(options).into_iter().peekable();

    while let Some(argument) = arguments.next() {
        let joined = argument
            .split_once('=')
            .filter(|(name, value)| names.contains(name) && predicate(value));
        let value = match joined {
            Some((_, value)) => Some(value.to_owned()),
            None if names.contains(&argument.as_str()) => {
                arguments.next_if(|value| predicate(value))
            }
            None => None,
        };
        match value {
            Some(value) => taken.push(value),
            None => remaining.push(argument),
        }
    }

    *options = remaining;
    taken
}

/// Replaces the value of each option in `names` for which `rewrite` returns another one.
pub fn rewrite_values(
    options: &mut [String],
    names: &[&str],
    rewrite: impl Fn(&str) -> Option<String>,
) {
    let mut words = options.iter_mut();
    while let Some(word) = words.next() {
        if names.contains(&word.as_str()) {
            if let Some(value) = words.next()
                && let Some(rewritten) = rewrite(value)
            {
                *value = rewritten;
            }
        } else if let Some((name, value)) = word.split_once('=')
            && names.contains(&name)
            && let Some(rewritten) = rewrite(value)
        {
            *word = format!("{name}={rewritten}");
        }
    }
}

/// The values of the options in `names`.
pub fn option_values(options: &[String], names: &[&str]) -> Vec<String> {
    take_options(&mut options.to_vec(), names, |_| true)
}

/// Returns the source and target of `mount` if it is a read-only mount of CA certificates.
fn parse_certificate_mount(mount: &str) -> Option<(&str, &str)> {
    let (source, target) = mount.strip_suffix(":ro")?.split_once(':')?;
    CERTIFICATE_DIRECTORIES.iter().any(|(known, _)| *known == source).then_some((source, target))
}

/// Returns the options for the mounts whose source exists. Docker would create a missing source,
/// and podman would fail.
fn certificate_volumes(
    mounts: &[String],
    trust: ContainerTrust,
    exists: impl Fn(&str) -> bool,
) -> Vec<String> {
    let parts = mounts.iter().filter_map(|mount| parse_certificate_mount(mount)).flat_map(
        |(source, target)| {
            let known = CERTIFICATE_DIRECTORIES.iter().find(|(known, _)| *known == source);
            let parts = match trust {
                ContainerTrust::OnlyMember(_) => known.map_or(&[][..], |(_, parts)| parts),
                ContainerTrust::Full | ContainerTrust::Member(_) => &[""],
            };
            parts.iter().map(move |part| (format!("{source}{part}"), format!("{target}{part}")))
        },
    );
    let existing = parts.filter(|(source, _)| exists(source));
    existing.map(|(source, target)| format!("--volume={source}:{target}:ro")).collect()
}

/// Whether `name` is a GPU's index, its UUID, or `all`. A path never passes.
pub fn is_gpu_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b':';
    !name.is_empty() && name.bytes().all(is_plain)
}

/// Whether the container can reach the machine's loopback address.
pub fn has_host_network(container: &Container) -> bool {
    // Options that cannot be split are reported when the container starts.
    let mut options = shell::split(&container.settings.run_options).unwrap_or_default();
    take_options(&mut options, &NETWORK_OPTIONS, |_| true).iter().all(|network| network == "host")
}

/// Returns the options that confine a container, then the user's options if they are allowed. The
/// order matters: the runtime reads the first word that is not an option as the image, and the rest
/// as the command.
pub fn confine(
    mut options: Vec<String>,
    trust: ContainerTrust,
    host: HostTraits,
) -> Result<Vec<String>, String> {
    let mut networks = take_options(&mut options, &NETWORK_OPTIONS, |_| true);
    let mounts = take_options(&mut options, &["--volume", "-v"], |mount| {
        parse_certificate_mount(mount).is_some()
    });

    let mut extra_options = take_options(&mut options, &["--device"], |device| {
        device.strip_prefix(CDI_GPU_PREFIX).is_some_and(is_gpu_name)
    });
    extra_options.iter_mut().for_each(|device| device.insert_str(0, "--device="));

    // Allow SELinux label options: disabling labels gives a container no more rights than any other
    // process has.
    let labels =
        take_options(&mut options, &["--security-opt"], |label| label.starts_with("label"));
    extra_options.extend(labels.iter().map(|label| format!("--security-opt={label}")));
    if host.has_selinux && labels.is_empty() {
        // Disable SELinux labelling, or the container could not read mounted files, which carry the
        // host's labels.
        extra_options.push("--security-opt=label=disable".to_owned());
    }

    if let ContainerTrust::OnlyMember(_) = trust {
        let name = |option: &str| option.split('=').next().unwrap_or_default().to_owned();
        let is_harmful = |option: &&String| {
            option.starts_with('-') && !HARMLESS_OPTIONS.contains(&name(option).as_str())
        };
        let harmful = options.iter().find(is_harmful).map(|option| name(option));
        let forbidden_network =
            networks.iter().find(|network| !ALLOWED_NETWORKS.contains(&network.as_str()));
        if let Some(name) =
            harmful.or_else(|| forbidden_network.map(|network| format!("--network {network}")))
        {
            return Err(format!(
                "`{name}` in containerRunOptions is not allowed on this host; to allow it, start \
                 the worker with `--task-users machine`"
            ));
        }
    }

    // The check above has seen the user's own words, so a translation allows nothing further.
    if host.is_podman {
        docker_settings::translate_options(&mut options, host.has_cpu_shares)?;
    }

    if networks.is_empty() {
        networks.push(ALLOWED_NETWORKS[0].to_owned());
    }
    let mut confined: Vec<String> =
        networks.iter().map(|network| format!("--network={network}")).collect();
    confined.extend(certificate_volumes(&mounts, trust, |path| Path::new(path).exists()));

    if let ContainerTrust::OnlyMember(_) = trust {
        // Drop `NET_RAW` too, or a container on the host's network could sniff the host's traffic.
        let restrictions =
            ["--cap-drop=MKNOD", "--cap-drop=NET_RAW", "--security-opt=no-new-privileges"];
        confined.extend(restrictions.map(str::to_owned));
    }
    if let ContainerTrust::Member(group) | ContainerTrust::OnlyMember(group) = trust {
        confined.push(format!("--group-add={group}"));
    }

    confined.append(&mut extra_options);
    confined.append(&mut options);
    Ok(confined)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PODMAN: HostTraits =
        HostTraits { is_podman: true, has_selinux: false, has_cores: true, has_cpu_shares: true };

    #[test]
    fn a_container_that_is_not_trusted_gets_nothing_of_the_machine() {
        let options = |text: &str, trust| {
            confine(text.split_whitespace().map(str::to_owned).collect(), trust, PODMAN)
                .map(|all| all.join(" "))
        };
        let only = ContainerTrust::OnlyMember(7);
        let ours = "--network=host --cap-drop=MKNOD --cap-drop=NET_RAW \
                    --security-opt=no-new-privileges --group-add=7";
        for harmless in ["--rm -e A=--x --memory 1g", "evil/image", "--rm -e"] {
            assert_eq!(options(harmless, only), Ok(format!("{ours} {harmless}")));
        }
        for harmful in
            ["--privileged", "--volume=/:/host", "-v /:/host", "-v/:/host", "--pid=host", "-eA=b"]
        {
            assert!(
                options(harmful, only).unwrap_err().contains("--task-users machine"),
                "{harmful}"
            );
            assert_eq!(
                options(harmful, ContainerTrust::Full),
                Ok(format!("--network=host {}", harmful.replace("-v/", "-v=/")))
            );
        }
        assert_eq!(
            options("--privileged", ContainerTrust::Member(7)).as_deref(),
            Ok("--network=host --group-add=7 --privileged")
        );
        let named = |text| options(text, ContainerTrust::Full);
        assert_eq!(
            named("--network a --rm --net=b").as_deref(),
            Ok("--network=a --network=b --rm")
        );
        assert!(
            options("--network none", only).is_ok_and(|all| all.starts_with("--network=none "))
        );
        assert!(
            options("--net container:other", only)
                .unwrap_err()
                .contains("`--network container:other`")
        );
    }

    #[test]
    fn certificates_are_mounted_and_no_keys() {
        let mut options: Vec<String> = [
            "-v",
            "/etc/ssl/certs:/etc/ssl/certs:ro",
            "--volume=/etc/pki:/x:ro",
            "-v",
            "/etc/pki:/etc/pki",
        ]
        .map(str::to_owned)
        .into();
        let mounts = take_options(&mut options, &["--volume", "-v"], |mount| {
            parse_certificate_mount(mount).is_some()
        });
        assert_eq!(
            options,
            ["-v", "/etc/pki:/etc/pki"],
            "what could be changed is a mount like any other"
        );
        let given = |trust, missing: &str| {
            certificate_volumes(&mounts, trust, |path| !path.starts_with(missing)).join(" ")
        };
        assert_eq!(
            given(ContainerTrust::OnlyMember(7), "/etc/pki/tls"),
            "--volume=/etc/ssl/certs/ca-certificates.crt:/etc/ssl/certs/ca-certificates.crt:ro \
             --volume=/etc/pki/ca-trust/extracted:/x/ca-trust/extracted:ro"
        );
        assert_eq!(
            given(ContainerTrust::Full, "/etc/pki"),
            "--volume=/etc/ssl/certs:/etc/ssl/certs:ro"
        );
    }

    #[test]
    fn a_container_has_the_gpus_that_it_asks_for() {
        let only = ContainerTrust::OnlyMember(7);
        let options = |text: &str, here| {
            let all = confine(lote_types::parse::shell::split(text).unwrap(), only, here)?;
            Ok::<_, String>(
                all.into_iter()
                    .skip_while(|option| option != "--group-add=7")
                    .skip(1)
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };
        let devices = |names: &[&str]| {
            let all: Vec<String> =
                names.iter().map(|name| format!("--device=nvidia.com/gpu={name}")).collect();
            Ok(all.join(" "))
        };
        for (request, names) in [
            ("--gpus all", &["all"][..]),
            ("--gpus=2", &["0", "1"]),
            ("--gpus device=1", &["1"]),
            (r#"--gpus '"device=1,GPU-3a","capabilities=compute,utility"'"#, &["1", "GPU-3a"]),
            ("--device nvidia.com/gpu=0:1", &["0:1"]),
        ] {
            assert_eq!(options(request, PODMAN), devices(names), "{request}");
        }
        let docker = HostTraits { is_podman: false, ..PODMAN };
        assert_eq!(options("--gpus all", docker).as_deref(), Ok("--gpus all"));
        assert!(options("--gpus device=../sda", PODMAN).unwrap_err().contains("could not parse"));
        for harmful in ["--device nvidia.com/gpu=../../dev/sda", "--device=/dev/sda"] {
            assert!(options(harmful, PODMAN).unwrap_err().contains("`--device`"), "{harmful}");
        }
    }

    #[test]
    fn labels_of_selinux_keep_no_container_from_its_files() {
        let options = |text: &str, has_selinux| {
            let all = confine(
                lote_types::parse::shell::split(text).unwrap(),
                ContainerTrust::OnlyMember(7),
                HostTraits { has_selinux, ..PODMAN },
            );
            all.map(|all| {
                all.into_iter()
                    .filter(|option| option.contains("label"))
                    .collect::<Vec<_>>()
                    .join(" ")
            })
        };
        let disabled = "--security-opt=label=disable";
        assert_eq!(options("--rm", true).as_deref(), Ok(disabled));
        assert_eq!(options("--rm", false).as_deref(), Ok(""));
        assert_eq!(options("--security-opt label=disable", false).as_deref(), Ok(disabled));
        let own = "--security-opt=label=type:container_t";
        assert_eq!(options(own, true).as_deref(), Ok(own));
        assert!(options("--security-opt seccomp=unconfined", true).is_err());
    }

    #[test]
    fn an_ordinary_user_mostly_has_no_say_in_cores() {
        assert!(has_controller(Some("cpuset cpu io memory pids\n"), "cpuset"));
        assert!(!has_controller(Some("memory pids\n"), "cpuset"));
        assert!(!has_controller(Some("cpuset memory\n"), "cpu"));
    }

    #[test]
    fn the_services_variables_are_expanded_within_their_words() {
        let environment = [
            ("AZ_BATCH_TASK_DIR", "/my data/t"),
            ("AZ_BATCH_AUTHENTICATION_TOKEN", "secret"),
            ("HOME", "/h"),
        ];
        let environment = environment.map(|(name, value)| (name.into(), value.into())).into();

        let text = "-v ${AZ_BATCH_TASK_DIR}:$HOME -e T=$AZ_BATCH_AUTHENTICATION_TOKEN";
        assert_eq!(
            split_and_expand(text, &environment).unwrap(),
            ["-v", "/my data/t:$HOME", "-e", "T=$AZ_BATCH_AUTHENTICATION_TOKEN"]
        );
    }
}
