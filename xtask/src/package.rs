//! `cargo xtask package`: builds the binary packages, which all contain the same two programs.
//!
//! ```text
//! target/packages/lote-VERSION-x86_64-linux.tar.gz   for any Linux: bin, share, lib
//!                 lote_VERSION_amd64.deb             for Debian and what comes from it
//!                 lote-VERSION-py3-none-….whl        for pip: the command, and the Python module
//!                 container/                         what `podman build` wants
//! ```

use crate::clients;
use crate::dist::rustc_print;
use crate::steps::Steps;
use crate::workspace::{self, cargo, root, target};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The minor version of the oldest supported glibc: 2.28, as in RHEL 8 and Debian 10.
const OLDEST_GLIBC: u32 = 28;
const PROGRAMS: [&str; 2] = ["lote", "lote-sim"];
/// Where each shell looks for completions, below a prefix.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/lote"),
    ("zsh", "share/zsh/site-functions/_lote"),
    ("fish", "share/fish/vendor_completions.d/lote.fish"),
];
/// The `chmod` mode that makes files readable for all users, whatever the umask was.
const READABLE_MODE: &str = "u=rwX,go=rX";
/// The Debian package's configuration for `needrestart`, which restarts services after upgrades.
const NEEDRESTART_CONFIG: &str = "/etc/needrestart/conf.d/lote.conf";
const SYSTEMD_UNITS: [&str; 6] = [
    "lote-up.service",
    "lote-backup.service",
    "lote-backup.timer",
    "lote-coordinator.service",
    "lote-worker.service",
    "var-lib-lote-worker.mount",
];

/// The manual's files outside `docs`. They keep their relative paths, so that links between pages
/// work.
const MANUAL_FILES: [&str; 14] = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "deploy/README.md",
    "deploy/alerts.yml",
    "deploy/grafana.json",
    "deploy/kubernetes.yml",
    "deploy/node/Containerfile",
    "deploy/node/docker/containers.conf",
    "deploy/node/docker/docker",
    "deploy/node/docker/registries.conf",
    "deploy/node/docker/service",
    "deploy/node/docker/storage.conf",
];

/// Builds all packages. Uses the binaries in `programs` if given; otherwise builds binaries that
/// also run on old systems.
pub fn run(steps: &mut Steps, programs: Option<&Path>) -> bool {
    let folder = target().join("packages");
    let prefix = folder.join(format!("lote-{VERSION}"));
    let built = match programs {
        Some(folder) => folder.to_owned(),
        None => {
            let mut built = PathBuf::new();
            let build = || {
                built = build_for_old_machines()?;
                let required = required_glibc(&built)?;
                ensure!(
                    required <= OLDEST_GLIBC,
                    "the programs ask for glibc 2.{required}, not 2.{OLDEST_GLIBC}"
                );
                Ok(())
            };
            if !steps.run("build of what is packaged", build) {
                return false;
            }
            built
        }
    };

    steps.run("files of the packages", || {
        if folder.exists() {
            remove_dir(&folder)?;
        }
        stage_files(&built, &prefix)
    }) && steps.run("archive", || build_archive(&folder, &prefix))
        && steps.run("Debian package", || build_debian_package(&folder, &prefix))
        && steps.run("Python wheel", || build_wheel(&folder, &prefix))
        && steps.run("context of the container image", || write_container_context(&folder, &prefix))
}

/// Builds the programs, and returns their folder. zig links them against an old glibc, so they run
/// with that version and all newer ones.
fn build_for_old_machines() -> Result<PathBuf> {
    let python = clients::environment("release")?;
    let tools = python.parent().context("the Python is in no folder")?.to_owned();
    let inherited_path = std::env::var_os("PATH").unwrap_or_default();
    let path =
        std::env::join_paths([tools].into_iter().chain(std::env::split_paths(&inherited_path)))?;

    let host = rustc_print("host-tuple")?;
    let mut build = cargo();
    build.args(["zigbuild", "--profile", "dist", "--quiet", "--locked", "--target"]);
    build.arg(format!("{host}.2.{OLDEST_GLIBC}")).args(workspace::PROGRAMS).env("PATH", path);
    workspace::run(&mut build)?;
    Ok(target().join(host).join("dist"))
}

/// Lays out all files as they are installed below a prefix such as `/usr/local`.
fn stage_files(built: &Path, prefix: &Path) -> Result<()> {
    for name in PROGRAMS {
        let program = copy(&built.join(name), &prefix.join("bin").join(name), 0o755)?;
        // Strip the debug information, which makes up most of a debug build.
        workspace::run(Command::new("strip").arg("--strip-debug").arg(program))?;
    }

    let lote = prefix.join("bin/lote");
    for (shell, path) in COMPLETIONS {
        write(
            &prefix.join(path),
            capture_stdout(Command::new(&lote).args(["completion", shell]))?.as_bytes(),
        )?;
    }

    // Run the demo as a smoke test: no other test uses this optimisation level, which has caused a
    // miscompilation before.
    workspace::run(Command::new(&lote).arg("demo"))?;
    workspace::run(Command::new(&lote).arg("manual").arg(prefix.join("share/man/man1")))?;

    for unit in SYSTEMD_UNITS {
        copy(
            &root().join("deploy").join(unit),
            &prefix.join("lib/systemd/system").join(unit),
            0o644,
        )?;
    }
    copy(
        &root().join("deploy/logind-lote.conf"),
        &prefix.join("lib/systemd/logind.conf.d/lote.conf"),
        0o644,
    )?;
    copy(
        &root().join("deploy/apparmor-lote"),
        &prefix.join("share/apparmor/extra-profiles/lote"),
        0o644,
    )?;

    copy(&root().join("LICENSE"), &prefix.join("share/doc/lote/copyright"), 0o644)?;
    let manual = prefix.join("share/doc/lote");
    for page in MANUAL_FILES {
        copy(&root().join(page), &manual.join(page), 0o644)?;
    }
    workspace::run(Command::new("cp").arg("--recursive").arg(root().join("docs")).arg(&manual))
}

fn build_archive(folder: &Path, prefix: &Path) -> Result<()> {
    let file = folder.join(format!("lote-{VERSION}-{}-linux.tar.gz", std::env::consts::ARCH));
    let mut tar = Command::new("tar");
    tar.args([
        "--create",
        "--gzip",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--mode",
        READABLE_MODE,
        "--file",
    ]);
    workspace::run(
        tar.arg(file).arg("--directory").arg(folder).arg(prefix.file_name().context("no name")?),
    )
}

fn build_debian_package(folder: &Path, prefix: &Path) -> Result<()> {
    let staged = folder.join("debian");
    create_dir(&staged)?;
    workspace::run(Command::new("cp").arg("--recursive").arg(prefix).arg(staged.join("usr")))?;
    for unit in SYSTEMD_UNITS {
        let path = staged.join("usr/lib/systemd/system").join(unit);
        write(&path, read(&path)?.replace("/usr/local/bin/", "/usr/bin/").as_bytes())?;
    }

    workspace::run(
        Command::new("gzip").args(["-n", "--recursive"]).arg(staged.join("usr/share/man")),
    )?;

    let architecture = capture_stdout(Command::new("dpkg").arg("--print-architecture"))?;
    let control = format!(
        "Package: lote\nVersion: {VERSION}\nArchitecture: {}\nMaintainer: Lote\nSection: \
         admin\nPriority: optional\nDepends: libc6 (>= 2.{}), libgcc-s1 | libgcc1, \
         passwd\nDescription: batch computing on your own machines, with the Azure Batch \
         interface\n Pools, jobs and tasks, and Blob storage for their files, on one machine or \
         on many.\n",
        architecture.trim(),
        required_glibc(&prefix.join("bin"))?
    );
    write(&staged.join("DEBIAN/control"), control.as_bytes())?;

    for script in ["postinst", "prerm", "postrm"] {
        copy(
            &root().join("deploy/debian").join(script),
            &staged.join("DEBIAN").join(script),
            0o755,
        )?;
    }
    copy(
        &root().join("deploy/debian/needrestart.conf"),
        &staged.join(&NEEDRESTART_CONFIG[1..]),
        0o644,
    )?;
    // Mark the file as a conffile, so that upgrades keep the administrator's changes.
    write(&staged.join("DEBIAN/conffiles"), format!("{NEEDRESTART_CONFIG}\n").as_bytes())?;

    workspace::run(Command::new("chmod").args(["--recursive", READABLE_MODE]).arg(&staged))?;
    let build = ["--build", "--root-owner-group", "-Zgzip", "-z6"];
    workspace::run(Command::new("dpkg-deb").args(build).arg(&staged).arg(folder))?;
    remove_dir(&staged)
}

fn build_wheel(folder: &Path, prefix: &Path) -> Result<()> {
    let staged = folder.join("python");
    workspace::run(
        Command::new("cp").arg("--recursive").arg(root().join("deploy/python")).arg(&staged),
    )?;
    for name in PROGRAMS {
        copy(&prefix.join("bin").join(name), &staged.join("programs").join(name), 0o755)?;
    }

    let python = clients::environment("lint")?;
    let platform =
        format!("manylinux_2_{}_{}", required_glibc(&prefix.join("bin"))?, std::env::consts::ARCH);
    let mut build = Command::new(python);
    build.args(["-m", "hatchling", "build", "--target", "wheel", "--directory"]).arg(folder);
    build.env("LOTE_VERSION", VERSION).env("LOTE_PLATFORM", platform).current_dir(&staged);
    workspace::run(&mut build)?;
    remove_dir(&staged)
}

/// Writes the container build context. Reuses the last stage of `deploy/Containerfile`, so that the
/// image is defined only once.
fn write_container_context(folder: &Path, prefix: &Path) -> Result<()> {
    let context = folder.join("container");
    let file = read(&root().join("deploy/Containerfile"))?;
    let (_, image) =
        file.rsplit_once("\nFROM ").context("deploy/Containerfile: there is no second FROM")?;
    let built = "--from=build /lote/target/dist/lote /lote/target/dist/lote-sim";
    ensure!(image.contains(built), "deploy/Containerfile copies other programs than `{built}`");
    write(
        &context.join("Containerfile"),
        format!("FROM {}", image.replace(built, "lote lote-sim")).as_bytes(),
    )?;

    for name in PROGRAMS {
        copy(&prefix.join("bin").join(name), &context.join(name), 0o755)?;
    }
    Ok(())
}

/// The lowest minor version of glibc 2 that can run all programs in this folder.
fn required_glibc(programs: &Path) -> Result<u32> {
    let newest = |name: &str| {
        let path = programs.join(name);
        let program = fs_err::read(&path)?;
        newest_glibc(&program)
            .with_context(|| format!("{name} asks for no version of the C library"))
    };
    Ok(newest(PROGRAMS[0])?.max(newest(PROGRAMS[1])?))
}

fn newest_glibc(program: &[u8]) -> Option<u32> {
    let mentions = program.windows(8).enumerate().filter(|(_, bytes)| bytes == b"GLIBC_2.");
    let minor = |(offset, _): (usize, &[u8])| {
        let digits = program[offset + 8..].iter().take_while(|byte| byte.is_ascii_digit());
        digits.fold(0, |number: u32, digit| number * 10 + u32::from(digit - b'0'))
    };
    mentions.map(minor).max()
}

fn create_dir(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("could not make {}", folder.display()))
}

fn remove_dir(folder: &Path) -> Result<()> {
    Ok(fs_err::remove_dir_all(folder)?)
}

fn read(path: &Path) -> Result<String> {
    Ok(fs_err::read_to_string(path)?)
}

fn write(path: &Path, content: &[u8]) -> Result<()> {
    create_dir(path.parent().context("no folder")?)?;
    Ok(fs_err::write(path, content)?)
}

/// Copies a file, sets its mode, and returns the new path.
fn copy(from: &Path, to: &Path, mode: u32) -> Result<PathBuf> {
    create_dir(to.parent().context("no folder")?)?;
    fs::copy(from, to).with_context(|| format!("could not copy {}", from.display()))?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode))?;
    Ok(to.to_owned())
}

/// Runs a command and returns its output.
fn capture_stdout(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("could not start {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_version_counts_as_a_number() {
        let names = b"\0GLIBC_2.2.5\0GLIBC_2.28\0GLIBC_2.9\0GLIBC_PRIVATE\0GLIBC_2.";
        assert_eq!(newest_glibc(names), Some(28));
        assert_eq!(newest_glibc(b"static"), None);
    }
}
