//! Decides whether a path of `lote storage` is local or in a container of the cluster.

use anyhow::{bail, ensure};
use lote_client::reporting::hints;
use std::path::{Path, PathBuf};

/// This prefix marks a path as being on the cluster.
const REMOTE_PREFIX: &str = "lote:";

/// A file or folder of a container; with an empty name the container itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemotePath {
    pub container: String,
    pub name: String,
}

impl RemotePath {
    /// Appends to the name, without adding a slash.
    pub fn join(&self, rest: &str) -> RemotePath {
        RemotePath { container: self.container.clone(), name: format!("{}{rest}", self.name) }
    }

    pub fn with_prefix(&self) -> String {
        format!("{REMOTE_PREFIX}{self}")
    }
}

impl std::fmt::Display for RemotePath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.name.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}", self.container, self.name)
    }
}

/// The end of an error about a missing path, if the user may have meant a pattern.
pub fn wildcard_hint(path: &str) -> &'static str {
    if path.contains(['*', '?', '[', '{']) {
        "; `lote storage` does not support wildcards, so name a file or a folder"
    } else {
        ""
    }
}

fn refuse_url(text: &str) -> anyhow::Result<()> {
    hints::explain_url(text).map_or(Ok(()), |explanation| bail!(explanation))
}

/// Checks the paths of `--delete`, for which the direction is never guessed.
pub fn check_mirror(from: &str, to: &str) -> anyhow::Result<()> {
    refuse_url(from)?;
    ensure!(
        !from.starts_with(REMOTE_PREFIX) && Path::new(from).is_dir(),
        "--delete needs a local folder as the source, but `{from}` is not one"
    );
    ensure!(
        to.starts_with(REMOTE_PREFIX),
        "--delete needs a destination that begins with `{REMOTE_PREFIX}`, but `{to}` does not"
    );
    Ok(())
}

/// Parses a path for commands that take only paths on the cluster.
pub fn parse_remote(text: &str) -> anyhow::Result<RemotePath> {
    let text = text.strip_prefix(REMOTE_PREFIX).unwrap_or(text);
    refuse_url(text)?;

    let (container, name) = text.split_once('/').unwrap_or((text, ""));
    let is_name_byte =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-$".contains(&byte);
    ensure!(
        (3..=63).contains(&container.len()) && container.bytes().all(is_name_byte),
        "invalid path `{text}`: a path on the cluster begins with a container's name, which has 3 \
         to 63 lower-case letters, digits and `-`"
    );
    Ok(RemotePath { container: container.to_owned(), name: name.to_owned() })
}

/// As for `cp`, the part `.` stands for the folder before it.
fn parse_for_copy(text: &str) -> anyhow::Result<RemotePath> {
    let RemotePath { container, name } = parse_remote(text)?;
    let name = name.split_inclusive('/').filter(|part| !matches!(*part, "." | "./")).collect();
    Ok(RemotePath { container, name })
}

#[derive(Debug, PartialEq, Eq)]
pub enum CopyDirection {
    Upload(PathBuf, RemotePath),
    Download(RemotePath, PathBuf),
    WithinCluster(RemotePath, RemotePath),
}

/// Whether the spelling of a path shows that it is local.
fn is_explicitly_local(text: &str) -> bool {
    text == "." || text == ".." || ["/", "./", "../"].iter().any(|start| text.starts_with(start))
}

/// Decides the direction of a copy. `exists_remotely` tells whether a path exists in the cluster's
/// storage.
pub async fn decide_direction<F: Future<Output = anyhow::Result<bool>>>(
    from: &str,
    to: &str,
    exists_remotely: impl Fn(RemotePath) -> F,
) -> anyhow::Result<CopyDirection> {
    let ambiguous = |text: &str| {
        anyhow::anyhow!(
            "ambiguous path: `{text}` could be here or on the cluster; write ./{text} for the \
             local path, or {REMOTE_PREFIX}{text} for the path on the cluster"
        )
    };

    refuse_url(from)?;
    refuse_url(to)?;

    let is_local = [from, to].map(is_explicitly_local);
    let is_remote = [from, to].map(|text| text.starts_with(REMOTE_PREFIX));
    Ok(match (is_local, is_remote) {
        ([true, true], _) => {
            bail!("both {from} and {to} are on this machine; use `cp` for a local copy")
        }
        ([true, false], _) => CopyDirection::Upload(from.into(), parse_for_copy(to)?),
        ([false, true], _) => CopyDirection::Download(parse_for_copy(from)?, to.into()),
        (_, [true, true]) => {
            CopyDirection::WithinCluster(parse_for_copy(from)?, parse_for_copy(to)?)
        }
        // If only one path is marked as remote, the other one is local, as with scp.
        (_, [true, false]) => CopyDirection::Download(parse_for_copy(from)?, to.into()),
        (_, [false, true]) if Path::new(from).exists() => {
            CopyDirection::Upload(from.into(), parse_for_copy(to)?)
        }
        _ => {
            let is_found_locally = Path::new(from).exists();
            let is_found_remotely = match parse_for_copy(from) {
                Ok(remote) => exists_remotely(remote).await?,
                Err(_) => false,
            };

            match (is_found_locally, is_found_remotely) {
                (true, true) => return Err(ambiguous(from)),
                (true, false) => CopyDirection::Upload(from.into(), parse_for_copy(to)?),
                (false, true) if is_remote[1] => {
                    CopyDirection::WithinCluster(parse_for_copy(from)?, parse_for_copy(to)?)
                }
                (false, true) => return Err(ambiguous(to)),
                (false, false) => bail!(
                    "there is no `{from}` on this machine or on the cluster{}",
                    wildcard_hint(from)
                ),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_is_the_folder_before_it() {
        let name = |text: &str| parse_for_copy(text).unwrap().name;
        assert_eq!(["box/.", "box/in/.", "box/./a", "box/.a."].map(name), ["", "in/", "a", ".a."]);
    }

    #[test]
    fn a_mirror_needs_a_local_folder_and_an_explicit_destination() {
        assert!(check_mirror(".", "lote:box").is_ok());
        for (from, to) in [(".", "box"), ("Cargo.toml", "lote:box"), ("lote:box", "lote:other")] {
            assert!(check_mirror(from, to).is_err(), "{from} {to}");
        }
    }

    #[tokio::test]
    async fn paths_are_here_or_there_or_refused() {
        let there = |remote: RemotePath| async move { Ok(remote.container == "box") };
        let folder = tempfile::tempdir().unwrap();
        let here = folder.path().to_str().unwrap();
        let of = |text: &str| parse_remote(text).unwrap();
        assert_eq!(
            decide_direction(here, "box/in", there).await.unwrap(),
            CopyDirection::Upload(here.into(), of("box/in"))
        );
        assert_eq!(
            decide_direction("box/in", "./down", there).await.unwrap(),
            CopyDirection::Download(of("box/in"), "./down".into())
        );
        assert_eq!(
            decide_direction("box/a", "lote:other", there).await.unwrap(),
            CopyDirection::WithinCluster(of("box/a"), of("other"))
        );
        for (from, to, expected) in [
            ("./a", "./b", "both ./a and ./b"),
            ("box/in", "down", "`down` could be here or on the cluster"),
            ("none", "box", "there is no `none`"),
            ("none/*.txt", "down", "does not support wildcards"),
            ("s3://bucket/a?signature", "lote:box", "`s3://bucket/a` is a URL"),
            ("./a", "No", "begins with a container's name"),
        ] {
            let error = decide_direction(from, to, there).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{from} {to}: {error}");
        }
    }
}
