//! `lote slurm install FOLDER`: creates links to `lote` with the names of Slurm's commands.
//!
//! The links are on the `PATH` automatically only inside jobs from these commands, because some
//! programs behave differently once they find `srun` or `sinfo`.

use anyhow::{Context, bail, ensure};
use lote_terminal::{note, outln};
pub use lote_types::spec::slurm::COMMANDS as NAMES;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::ExitCode;

pub fn main(arguments: &[String]) -> ExitCode {
    match run(arguments) {
        Ok(output) => {
            outln!("{output}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            note!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[String]) -> anyhow::Result<String> {
    let folder = match arguments {
        [word] if word == "--help" || word == "-h" => {
            return Ok(format!(
                "Creates links to `lote` that are named after Slurm's commands: {}\n\nUsage: lote \
                 slurm install FOLDER",
                NAMES.join(", ")
            ));
        }
        [folder] if !folder.starts_with('-') => folder,
        _ => bail!("specify a folder for the links, as in `lote slurm install ~/slurm`"),
    };

    let program =
        std::env::current_exe().context("could not find the path of the `lote` program")?;
    create_links(Path::new(folder), &program)?;
    Ok(format!("{} now has links for {}; add that folder to your PATH", folder, NAMES.join(", ")))
}

pub fn create_links(folder: &Path, program: &Path) -> anyhow::Result<()> {
    fs_err::create_dir_all(folder)?;

    let is_taken =
        |path: &Path| fs::symlink_metadata(path).is_ok_and(|metadata| !metadata.is_symlink());
    if let Some(name) = NAMES.into_iter().find(|name| is_taken(&folder.join(name))) {
        bail!(
            "{} already contains a program named `{name}` that is not a link; choose another \
             folder",
            folder.display()
        );
    }

    for name in NAMES {
        let path = folder.join(name);
        match fs::read_link(&path) {
            Ok(target) if target == program => continue,
            Ok(target) => {
                ensure!(
                    target.file_name() == program.file_name(),
                    "{} already exists as a link to {}; choose another folder",
                    path.display(),
                    target.display()
                );
                fs::remove_file(&path)
                    .with_context(|| format!("could not replace {}", path.display()))?;
            }
            Err(_) => {}
        }
        symlink(program, &path).with_context(|| format!("could not create {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_replace_their_own_kind_alone() {
        let folder = tempfile::tempdir().unwrap();
        let old = Path::new("/old/lote");
        let new = Path::new("/new/lote");
        for program in [old, new, new] {
            create_links(folder.path(), program).unwrap();
            assert_eq!(fs::read_link(folder.path().join("sbatch")).unwrap(), program);
        }
        fs::remove_file(folder.path().join("squeue")).unwrap();
        fs::write(folder.path().join("squeue"), "Slurm's own").unwrap();
        assert!(
            create_links(folder.path(), old)
                .unwrap_err()
                .to_string()
                .contains("`squeue` that is not a link")
        );
        assert_eq!(
            fs::read_link(folder.path().join("sbatch")).unwrap(),
            new,
            "nothing is done by halves"
        );
    }
}
