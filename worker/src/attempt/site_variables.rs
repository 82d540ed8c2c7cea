//! Adds the variables of a remote's site to a job from Slurm's commands, whose script was written
//! for that site. Pure.

use std::collections::BTreeMap;
use std::path::Path;

/// These would break the job's own Python environment, or lead `lote` to another queue.
const DROPPED_PREFIXES: [&str; 3] = ["LD_", "PYTHON", "LOTE_"];
/// These describe the login shell itself.
const SHELL_VARIABLES: [&str; 4] = ["_", "OLDPWD", "PWD", "SHLVL"];

/// The job's own variables win, except for the user's name, from which scripts build paths.
///
/// `links` is the folder with Lote's `srun` and `scancel`. It comes first on the `PATH`, because
/// the site's commands would take Lote's job number for one of their own.
pub(super) fn add(
    job: &mut BTreeMap<String, String>,
    site: &BTreeMap<String, String>,
    links: &Path,
) {
    let links = links.to_string_lossy();
    let mut folders = vec![&*links];
    for path in [job.get("PATH"), site.get("PATH")].into_iter().flatten() {
        for folder in path.split(':') {
            if !folders.contains(&folder) {
                folders.push(folder);
            }
        }
    }
    let path = folders.join(":");
    job.insert("PATH".to_owned(), path);

    for (name, value) in site {
        let is_dropped = SHELL_VARIABLES.contains(&name.as_str())
            || DROPPED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let is_user_name = name == "USER" || name == "LOGNAME";

        if is_user_name || !(is_dropped || job.contains_key(name)) {
            job.insert(name.clone(), value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(' ').map(|word| word.split_once('=').unwrap());
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn the_site_fills_the_gaps_and_names_the_user() {
        let mut job = variables("HOME=/home/ana USER=ana PATH=/venv:/bin:/links");
        let site = variables(
            "HOME=/home/ab1 USER=ab1 PATH=/site:/bin SCRATCH=/big PYTHONPATH=/x LD_PRELOAD=y _=z",
        );

        add(&mut job, &site, Path::new("/links"));
        let expected = "HOME=/home/ana USER=ab1 PATH=/links:/venv:/bin:/site SCRATCH=/big";
        assert_eq!(job, variables(expected));
    }
}
