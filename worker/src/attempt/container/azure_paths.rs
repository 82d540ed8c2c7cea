//! Mounts a node's directories a second time, at the paths that they have on Azure. Many programs
//! write these paths out instead of reading the variables.

use super::NodeVolume;
use super::options::{rewrite_values, take_options};
use crate::system::{AZURE_ROOT, path_inside};
use std::path::Path;

/// Returns the options that mount `volumes` below Azure's root, unless another mount is there.
pub(super) fn volume_options(
    volumes: &[NodeVolume],
    node_root: &Path,
    user_options: &[String],
) -> Vec<String> {
    // A runtime refuses two mounts at one path. For nested mounts, it would create directories in
    // the outer one.
    let azure_root = Path::new(AZURE_ROOT);
    let overlaps = |path: &Path| path.starts_with(azure_root) || azure_root.starts_with(path);
    let targets = mount_targets(user_options.to_vec());
    if overlaps(node_root) || targets.iter().any(|target| overlaps(Path::new(target))) {
        return Vec::new();
    }

    let option =
        |volume: &NodeVolume| Some(volume.option(&path_inside(node_root, &volume.directory)?));
    volumes.iter().filter_map(option).flatten().collect()
}

/// Makes the user's mounts whose source is below Azure's root use the node's directory instead,
/// unless the machine really has that source.
pub(super) fn redirect_sources(options: &mut [String], node_root: &Path) {
    let redirect = |source: &str| match Path::new(source).strip_prefix(AZURE_ROOT) {
        Ok(rest) if !Path::new(source).exists() => node_root.join(rest).display().to_string(),
        _ => source.to_owned(),
    };
    let redirect_field = |field: &str| match field.split_once('=') {
        Some((key @ ("source" | "src"), source)) => format!("{key}={}", redirect(source)),
        _ => field.to_owned(),
    };

    rewrite_values(options, &["--mount"], |mount| {
        Some(mount.split(',').map(redirect_field).collect::<Vec<_>>().join(","))
    });
    rewrite_values(options, &["--volume", "-v"], |volume| {
        volume.split_once(':').map(|(source, rest)| format!("{}:{rest}", redirect(source)))
    });
}

/// The paths in the container at which these options mount something.
pub(super) fn mount_targets(mut options: Vec<String>) -> Vec<String> {
    let mounts = take_options(&mut options, &["--mount"], |_| true);
    let tmpfs_mounts = take_options(&mut options, &["--tmpfs"], |_| true);
    let mut volumes = take_options(&mut options, &["--volume", "-v"], |_| true);
    volumes.extend(options.iter().filter_map(|word| word.strip_prefix("-v")).map(str::to_owned));

    let mut targets = Vec::new();
    for field in mounts.iter().flat_map(|mount| mount.split(',')) {
        if let Some(("target" | "destination" | "dest" | "dst", path)) = field.split_once('=') {
            targets.push(path);
        }
    }
    targets.extend(tmpfs_mounts.iter().filter_map(|mount| mount.split(':').next()));
    targets.extend(volumes.iter().map(|volume| volume.split(':').nth(1).unwrap_or(volume)));
    targets.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(directory: &str, read_only: bool, user_options: &str) -> String {
        let volume = NodeVolume { directory: directory.into(), read_only };
        let user_options: Vec<String> = user_options.split(' ').map(str::to_owned).collect();
        volume_options(&[volume], Path::new("/r"), &user_options).join(" ")
    }

    #[test]
    fn a_directory_keeps_its_rights() {
        assert_eq!(options("/r", false, "--rm"), "--volume /r:/mnt/batch/tasks");
        assert_eq!(
            options("/r/startup", true, "--rm"),
            "--volume /r/startup:/mnt/batch/tasks/startup:ro"
        );
    }

    #[test]
    fn only_the_sources_of_mounts_are_redirected() {
        for (given, expected) in [
            ("--mount type=bind,source=@/a,target=@/a", "--mount type=bind,source=/r/a,target=@/a"),
            ("--mount=src=@/a,dst=/a", "--mount=src=/r/a,dst=/a"),
            ("-v @/a:@/a:ro --volume=@/b:/b", "-v /r/a:@/a:ro --volume=/r/b:/b"),
            ("-v @/a -v @2:/a -e src=@/a -w @/a", "-v @/a -v @2:/a -e src=@/a -w @/a"),
        ] {
            let mut words: Vec<String> =
                given.split(' ').map(|word| word.replace('@', AZURE_ROOT)).collect();
            redirect_sources(&mut words, Path::new("/r"));
            assert_eq!(words.join(" ").replace(AZURE_ROOT, "@"), expected);
        }
    }

    #[test]
    fn the_users_own_mounts_win() {
        for (user_options, is_mounted) in [
            ("-v /data:/mnt/batch/tasks/shared:ro", false),
            ("-v/data:/mnt", false),
            ("--volume=/mnt/batch/tasks/", false),
            ("--mount type=bind,src=/data,dst=/mnt/batch", false),
            ("--tmpfs /mnt:size=1g", false),
            ("-v /mnt/batch/tasks:/data", true),
            ("-v /data:/mnt/data", true),
            ("--workdir /mnt/batch/tasks/shared", true),
        ] {
            assert_eq!(
                !options("/r", false, user_options).is_empty(),
                is_mounted,
                "{user_options}"
            );
        }
    }
}
