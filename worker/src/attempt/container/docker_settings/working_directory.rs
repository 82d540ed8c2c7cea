//! Docker creates a `--workdir` that the image lacks, and podman refuses it. An anonymous volume
//! provides the folder, and is deleted with the container.
//!
//! Such a volume must never hide a mount, or the task's results would be deleted with it. Links in
//! the image and podman's own settings matter for that, so podman is asked with a trial container.

use crate::attempt::container::azure_paths::mount_targets;
use crate::attempt::container::image_script::ImageStep;
use crate::attempt::container::options::option_values;
use crate::attempt::container::path_to_string;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The trial runs nothing, because its entry point cannot be executed. If it gets as far as that
/// error of the OCI runtime, the folder exists, and the node's later tasks skip the trial.
const TRIAL_SCRIPT: &str = r#"
accepted=$images/$image_id-$folder_hash
[ -e "$accepted" ] || case $(runtime run --rm --network=none --pull=never --entrypoint=/dev/null \
    --workdir="$folder" "$@" -- "$image_id" 2>&1) in
*workdir*'does not exist'*) echo "--volume=$folder" ;;
*OCI*) mkdir -p "$images" && touch "$accepted"
esac
"#;

/// `options` are all of the container's, and `images` is the node's cache of facts about images.
pub(in crate::attempt::container) fn step(
    options: &[String],
    labels: &[String],
    images: &Path,
) -> Option<ImageStep> {
    let folder = option_values(options, &["--workdir", "-w"]).pop()?;
    let has_unknown_mounts = !option_values(options, &["--volumes-from"]).is_empty();
    if !is_plain_path(&folder) || has_unknown_mounts {
        return None;
    }

    // podman itself creates a folder above or below a mount.
    let targets: BTreeSet<PathBuf> =
        mount_targets(options.to_vec()).into_iter().map(PathBuf::from).collect();
    if targets
        .iter()
        .any(|target| target.starts_with(&folder) || Path::new(&folder).starts_with(target))
    {
        return None;
    }

    let stand_ins =
        targets.iter().map(|target| format!("--tmpfs={}:notmpcopyup", target.display()));
    Some(ImageStep {
        variables: vec![
            ("images", path_to_string(images)),
            ("folder_hash", blake3::hash(folder.as_bytes()).to_string()),
            ("folder", folder),
        ],
        arguments: labels.iter().cloned().chain(stand_ins).collect(),
        script: TRIAL_SCRIPT,
    })
}

/// A colon would make the volume a mount of the machine's folder, and a space would begin another
/// option.
fn is_plain_path(path: &str) -> bool {
    path.starts_with('/')
        && !path.contains("..")
        && path.chars().all(|c| c.is_alphanumeric() || "/._-+@".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_types::parse::shell;

    #[test]
    fn only_a_plain_folder_apart_from_all_mounts_may_become_a_volume() {
        for (options, expected) in [
            ("-w /work", true),
            ("--workdir=/node2", true),
            ("", false),
            ("-w /", false),
            ("-w /data/new --mount type=bind,src=/a,dst=/data", false),
            ("-w /work --volumes-from other", false),
            ("-w /work/../node/new", false),
            ("-w /etc:/machine", false),
            ("-w '/work --privileged'", false),
            ("-w '/*'", false),
        ] {
            let words = shell::split(&format!("-v /node:/node -w /node/wd {options}")).unwrap();
            assert_eq!(step(&words, &[], Path::new("/images")).is_some(), expected, "{options}");
        }
    }
}
