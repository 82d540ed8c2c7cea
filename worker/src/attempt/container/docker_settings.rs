//! Gives Docker's settings their meaning under podman. Programs for Azure are written for Docker.
//!
//! A setting that works under podman as it is stays unchanged. This file rewrites options; the
//! submodules do what Docker does unasked:
//!
//! * [`docker_hub`] pulls an image whose name has no registry.
//! * [`mount_sources`] creates the missing source of a `-v`.
//! * [`working_directory`] creates a `--workdir` that the image lacks.

pub(super) mod docker_hub;
pub(super) mod mount_sources;
pub(super) mod working_directory;

use super::options::{CDI_GPU_PREFIX, is_gpu_name, option_values, rewrite_values, take_options};
use crate::machine::podman;
use rustix::process::{Resource, getrlimit};

/// The names of `--ulimit`.
const LIMITS: [(&str, Resource); 15] = [
    ("core", Resource::Core),
    ("cpu", Resource::Cpu),
    ("data", Resource::Data),
    ("fsize", Resource::Fsize),
    ("locks", Resource::Locks),
    ("memlock", Resource::Memlock),
    ("msgqueue", Resource::Msgqueue),
    ("nice", Resource::Nice),
    ("nofile", Resource::Nofile),
    ("nproc", Resource::Nproc),
    ("rss", Resource::Rss),
    ("rtprio", Resource::Rtprio),
    ("rttime", Resource::Rttime),
    ("sigpending", Resource::Sigpending),
    ("stack", Resource::Stack),
];

/// Phrases of podman's errors for settings that have no translation, each with its remedy.
const REMEDIES: [(&str, &str); 6] = [
    (
        "nvidia.com/gpu",
        "To let Podman (4.1 or later) use GPUs, run `nvidia-ctk cdi generate \
         --output=/etc/cdi/nvidia.yaml` on that machine. With Podman 4 and NVIDIA's toolkit 1.19 or \
         later, add `--feature-flag no-additional-gids-for-device-nodes`",
    ),
    ("runtime \"nvidia\"", "Replace `--runtime=nvidia` with `--gpus all`"),
    ("invalid log driver", "Remove `--log-driver`; the task's output is saved without it"),
    ("host-gateway", "Give `--add-host` an address, which is 127.0.0.1 in the machine's network"),
    (
        docker_hub::UNRESOLVED_NAME,
        "Begin the image's name with its registry, which is `docker.io/` for Docker Hub",
    ),
    (
        "statfs ",
        "If that is the source of a mount, create it first; Lote does so only for `-v`, below the \
         node's directory, and follows no link",
    ),
];

pub(super) fn remedy(error: &str) -> Option<&'static str> {
    REMEDIES.iter().find(|(phrase, _)| error.contains(phrase)).map(|(_, remedy)| *remedy)
}

/// Rewrites the options that podman would refuse or misread.
pub(super) fn translate_options(
    options: &mut Vec<String>,
    has_cpu_shares: bool,
) -> Result<(), String> {
    // `-v/a:/b` means `-v=/a:/b`, which is the form that the other steps find.
    for word in options.iter_mut() {
        if word.starts_with("-v/") || word.starts_with("-w/") {
            word.insert("-v".len(), '=');
        }
    }

    for request in take_options(options, &["--gpus"], |_| true) {
        options.splice(0..0, podman_gpu_options(&request)?);
    }

    // Nextflow gives every task this option. It is only a weight, so a task can do without it.
    if !has_cpu_shares {
        take_options(options, &["--cpu-shares", "-c"], |weight| weight.parse::<u64>().is_ok());
    }

    // Docker ignores the size if the container has no `/dev/shm` of its own.
    if matches!(option_values(options, &["--ipc"]).pop().as_deref(), Some("host" | "none")) {
        take_options(options, &["--shm-size"], |_| true);
    }

    // This driver only chooses the format of a log that is deleted with the container.
    take_options(options, &["--log-driver"], |driver| driver == "local");

    rewrite_values(options, &["--mount"], with_default_type);
    rewrite_values(options, &["--volume", "-v"], without_consistency);
    if podman::is_rootless() {
        rewrite_values(options, &["--ulimit"], |limit| {
            lower_limit(limit, |resource| getrlimit(resource).maximum)
        });
    }
    Ok(())
}

fn with_default_type(mount: &str) -> Option<String> {
    (!mount.contains("type=")).then(|| format!("type=volume,{mount}"))
}

/// Removes the mode `consistent`, which has an effect only on macOS.
fn without_consistency(volume: &str) -> Option<String> {
    let (paths, modes) = volume.rsplit_once(':').filter(|(paths, _)| paths.contains(':'))?;
    let modes: Vec<&str> = modes.split(',').filter(|mode| *mode != "consistent").collect();
    Some(if modes.is_empty() { paths.to_owned() } else { format!("{paths}:{}", modes.join(",")) })
}

/// Lowers `NAME=SOFT[:HARD]` to the user's hard limit, which only root could exceed.
fn lower_limit(limit: &str, hard_limit: impl Fn(Resource) -> Option<u64>) -> Option<String> {
    let (name, values) = limit.split_once('=')?;
    let (_, resource) = LIMITS.iter().find(|(known, _)| *known == name)?;
    let maximum = hard_limit(*resource)?;

    let lower = |value: &str| {
        let value = if value == "-1" { u64::MAX } else { value.parse().ok()? };
        Some(value.min(maximum).to_string())
    };
    let values: Vec<String> = values.split(':').map(lower).collect::<Option<_>>()?;
    Some(format!("{name}={}", values.join(":")))
}

/// Translates docker's `--gpus` for podman, which ignores the option before version 5, and later
/// reads a count as a name.
fn podman_gpu_options(request: &str) -> Result<Vec<String>, String> {
    let names = parse_gpu_request(&request.replace('"', ""))
        .filter(|names| names.iter().all(|name| is_gpu_name(name)));
    let names = names
        .ok_or_else(|| format!("could not parse `--gpus {request}` in containerRunOptions"))?;
    Ok(names.iter().map(|name| format!("--device={CDI_GPU_PREFIX}{name}")).collect())
}

/// Parses `all`, a count of GPUs, or settings such as `device=0,1,capabilities=utility`.
fn parse_gpu_request(request: &str) -> Option<Vec<String>> {
    let names_for_count = |count: &str| match count {
        "all" | "-1" => Some(vec!["all".to_owned()]),
        count => Some((0..count.parse::<u8>().ok()?).map(|index| index.to_string()).collect()),
    };

    let mut names = Vec::new();
    let mut setting = "count";
    for part in request.split(',') {
        let value = match part.split_once('=') {
            Some((name, value)) => {
                setting = name;
                value
            }
            None => part,
        };
        match setting {
            "count" => names = names_for_count(value)?,
            "device" => names.push(value.to_owned()),
            // Ignore these settings: podman always enables all capabilities of a GPU.
            "capabilities" | "driver" | "options" => {}
            _ => return None,
        }
    }

    Some(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(options: &str, has_cpu_shares: bool) -> String {
        let mut options = options.split(' ').map(str::to_owned).collect();
        translate_options(&mut options, has_cpu_shares).unwrap();
        options.join(" ")
    }

    #[test]
    fn what_podman_refuses_is_rewritten() {
        for (given, expected) in [
            ("--shm-size 1g --ipc=host", "--ipc=host"),
            ("--log-driver local --rm", "--rm"),
            ("--mount src=a,dst=/a", "--mount type=volume,src=a,dst=/a"),
            ("-v /a:/a:consistent -v/b:/b:consistent,ro", "-v /a:/a -v=/b:/b:ro"),
            ("--cpu-shares 1024 --cpus 1 --cpu-shares=2 -c 3", "--cpus 1"),
        ] {
            assert_eq!(translated(given, false), expected);
        }
    }

    #[test]
    fn what_podman_accepts_stays() {
        let options = "--ipc=host --ipc=private --shm-size 1g --log-driver none -c 3 \
                       --mount src=/a,type=bind,dst=/a -v /a -v consistent:/b:ro,z";
        assert_eq!(translated(options, true), options);
    }

    #[test]
    fn a_limit_is_lowered_only_as_far_as_necessary() {
        for (limit, maximum, expected) in [
            ("memlock=-1", Some(64), Some("memlock=64")),
            ("nofile=10:9223372036854775807", Some(64), Some("nofile=10:64")),
            ("memlock=-1", None, None),
            ("memlock=much", Some(64), None),
            ("host", Some(64), None),
        ] {
            assert_eq!(lower_limit(limit, |_| maximum).as_deref(), expected, "{limit}");
        }
    }
}
