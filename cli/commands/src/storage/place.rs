//! Decides whether a path of `lote storage` is local or in a container of the cluster.

use anyhow::{bail, ensure};
use std::path::{Path, PathBuf};

/// This prefix marks a path as being on the cluster.
const MARK: &str = "lote:";

/// A file or folder of a container; with an empty name the container itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    pub container: String,
    pub name: String,
}

impl std::fmt::Display for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.name.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}", self.container, self.name)
    }
}

/// Parses a path for commands that take only paths on the cluster.
pub fn remote(text: &str) -> anyhow::Result<Remote> {
    let text = text.strip_prefix(MARK).unwrap_or(text);
    let (container, name) = text.split_once('/').unwrap_or((text, ""));
    let is_name =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-$".contains(&byte);
    ensure!(
        (3..=63).contains(&container.len()) && container.bytes().all(is_name),
        "`{text}`: a path on the cluster begins with a container's name: 3 to 63 lower-case \
         letters, digits and `-`"
    );
    Ok(Remote { container: container.to_owned(), name: name.to_owned() })
}

#[derive(Debug, PartialEq, Eq)]
pub enum Copy {
    Up(PathBuf, Remote),
    Down(Remote, PathBuf),
    Across(Remote, Remote),
}

/// Whether the spelling of a path shows that it is local.
fn is_surely_here(text: &str) -> bool {
    text == "." || text == ".." || ["/", "./", "../"].iter().any(|start| text.starts_with(start))
}

/// Decides the direction of a copy. `is_there` tells whether a path exists in the cluster's
/// storage.
pub async fn decide<F: Future<Output = anyhow::Result<bool>>>(
    from: &str,
    to: &str,
    is_there: impl Fn(Remote) -> F,
) -> anyhow::Result<Copy> {
    let unclear = |text: &str| {
        anyhow::anyhow!(
            "`{text}` could be here or on the cluster: write ./{text} for the one here, \
             {MARK}{text} for the other"
        )
    };

    let here = [from, to].map(is_surely_here);
    let there = [from, to].map(|text| text.starts_with(MARK));
    Ok(match (here, there) {
        ([true, true], _) => bail!("both {from} and {to} are on this machine; `cp` copies there"),
        ([true, false], _) => Copy::Up(from.into(), remote(to)?),
        ([false, true], _) => Copy::Down(remote(from)?, to.into()),
        (_, [true, true]) => Copy::Across(remote(from)?, remote(to)?),
        _ => {
            let is_found_here = !there[0] && Path::new(from).exists();
            let is_found_there = match remote(from) {
                Ok(remote) => is_there(remote).await?,
                Err(_) => false,
            };

            match (is_found_here, is_found_there) {
                (true, true) => return Err(unclear(from)),
                (true, false) => Copy::Up(from.into(), remote(to)?),
                (false, true) if there[1] => Copy::Across(remote(from)?, remote(to)?),
                (false, true) => return Err(unclear(to)),
                (false, false) => bail!("there is no `{from}`, neither here nor on the cluster"),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn paths_are_here_or_there_or_refused() {
        let there = |remote: Remote| async move { Ok(remote.container == "box") };
        let folder = tempfile::tempdir().unwrap();
        let here = folder.path().to_str().unwrap();
        let of = |text: &str| remote(text).unwrap();
        assert_eq!(
            decide(here, "box/in", there).await.unwrap(),
            Copy::Up(here.into(), of("box/in"))
        );
        assert_eq!(
            decide("box/in", "./down", there).await.unwrap(),
            Copy::Down(of("box/in"), "./down".into())
        );
        assert_eq!(
            decide("box/a", "lote:other", there).await.unwrap(),
            Copy::Across(of("box/a"), of("other"))
        );
        for (from, to, expected) in [
            ("./a", "./b", "both ./a and ./b"),
            ("box/in", "down", "`down` could be here or on the cluster"),
            ("none", "box", "there is no `none`"),
            ("./a", "No", "begins with a container's name"),
        ] {
            let error = decide(from, to, there).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{from} {to}: {error}");
        }
    }
}
