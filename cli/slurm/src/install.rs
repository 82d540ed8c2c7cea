//! `lote slurm install FOLDER`: creates links to `lote` with the names of Slurm's commands.
//!
//! The links are on the `PATH` automatically only inside jobs from these commands, because some
//! programs behave differently once they find `srun` or `sinfo`.

use anyhow::{Context, bail, ensure};
pub use lote_types::spec::slurm::COMMANDS as NAMES;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::ExitCode;

pub fn main(words: &[String]) -> ExitCode {
    match link(words) {
        Ok(said) => {
            println!("{said}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("lote: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn link(words: &[String]) -> anyhow::Result<String> {
    let folder = match words {
        [word] if word == "--help" || word == "-h" => {
            return Ok(format!(
                "Makes links to `lote` with the names of Slurm's commands: {}\n\nUsage: lote \
                 slurm install FOLDER",
                NAMES.join(", ")
            ));
        }
        [folder] if !folder.starts_with('-') => folder,
        _ => bail!("name the folder of the links: `lote slurm install ~/slurm`"),
    };

    let program = std::env::current_exe().context("looking for the program of this command")?;
    place(Path::new(folder), &program)?;
    Ok(format!("{} now has {}; put it on your PATH", folder, NAMES.join(", ")))
}

pub fn place(folder: &Path, program: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("making {}", folder.display()))?;

    let taken = |path: &Path| fs::symlink_metadata(path).is_ok_and(|facts| !facts.is_symlink());
    if let Some(name) = NAMES.into_iter().find(|name| taken(&folder.join(name))) {
        bail!("{} has a program `{name}` that is no link; choose another folder", folder.display());
    }

    for name in NAMES {
        let path = folder.join(name);
        match fs::read_link(&path) {
            Ok(target) if target == program => continue,
            Ok(target) => {
                ensure!(
                    target.file_name() == program.file_name(),
                    "{} is a link to {}; choose another folder",
                    path.display(),
                    target.display()
                );
                fs::remove_file(&path).with_context(|| format!("replacing {}", path.display()))?;
            }
            Err(_) => {}
        }
        symlink(program, &path).with_context(|| format!("making {}", path.display()))?;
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
            place(folder.path(), program).unwrap();
            assert_eq!(fs::read_link(folder.path().join("sbatch")).unwrap(), program);
        }
        fs::remove_file(folder.path().join("squeue")).unwrap();
        fs::write(folder.path().join("squeue"), "Slurm's own").unwrap();
        assert!(
            place(folder.path(), old).unwrap_err().to_string().contains("`squeue` that is no link")
        );
        assert_eq!(
            fs::read_link(folder.path().join("sbatch")).unwrap(),
            new,
            "nothing is done by halves"
        );
    }
}
