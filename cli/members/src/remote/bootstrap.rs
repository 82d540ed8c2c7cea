//! Turns a new shell on the remote into a gateway, and copies the program there if it is missing.
//!
//! `bootstrap.sh` is the other side of this dialogue. Probing, copying and the gateway share one
//! ssh session, so the user logs in once.

use super::control::Requester;
use super::folder::PROGRAM_PREFIX;
use super::options::RemoteOptions;
use super::protocol::{self, MARKER};
use anyhow::{Context, bail, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use lote_types::format;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::spawn_blocking;

const SCRIPT: &str = include_str!("bootstrap.sh");
/// This path leads to the running program even after an upgrade has replaced its file.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// How much the remote's start-up files may print.
const NOISE_BYTES_MAX: u64 = 1024 * 1024;
/// How many hexadecimal digits of its hash a program's name has.
const HASH_DIGITS: usize = 16;
/// Higher levels take longer than a fast link needs for the bytes that they save.
const GZIP_LEVEL: u32 = 2;

/// The program for the remote.
#[derive(Debug, Clone)]
pub struct Program {
    path: PathBuf,
    name: String,
    size_bytes: u64,
}

/// The shell's output ended before the gateway started. Only ssh knows why.
#[derive(Debug)]
pub struct ShellEnded;

impl std::fmt::Display for ShellEnded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the connection was closed")
    }
}

impl Program {
    /// Hashes the program that `options` name.
    pub async fn open(options: &RemoteOptions) -> anyhow::Result<Program> {
        let path = options.program.clone().unwrap_or_else(|| OWN_PROGRAM.into());
        let context = format!("could not read {}", path.display());
        spawn_blocking(move || Program::hash(&path)).await?.context(context)
    }

    fn hash(path: &Path) -> io::Result<Program> {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(File::open(path)?)?;

        let name = format!("{PROGRAM_PREFIX}{}", &hasher.finalize().to_hex()[..HASH_DIGITS]);
        Ok(Program { path: path.to_owned(), name, size_bytes: hasher.count() })
    }

    fn encode(&self, as_gzip: bool) -> io::Result<Vec<u8>> {
        if !as_gzip {
            return std::fs::read(&self.path);
        }

        let mut encoder = GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL));
        io::copy(&mut File::open(&self.path)?, &mut encoder)?;
        encoder.finish()
    }
}

/// The standard input and output of `sh` on the remote.
pub struct RemoteShell<W, R> {
    pub input: W,
    pub output: R,
}

impl<W: AsyncWrite + Unpin, R: AsyncBufRead + Unpin> RemoteShell<W, R> {
    /// Returns the version of the gateway's protocol. The input and output then belong to it.
    pub async fn start_gateway(
        &mut self,
        options: &RemoteOptions,
        folder_name: &str,
        program: &Program,
        user: Option<&Requester>,
    ) -> anyhow::Result<u32> {
        let host = &options.destination;
        let size = program.size_bytes.to_string();
        let call = ["main", MARKER, options.cache_folder(), folder_name, &program.name, &size];
        self.send(format!("{SCRIPT}\n{}; exit\n", shell_words::join(call)).as_bytes()).await;

        let mut line = self.next_line().await?;
        if let Some(encoding) = line.strip_prefix("send ") {
            let as_gzip = encoding == "gzip";
            let program = program.clone();
            let content = spawn_blocking(move || program.encode(as_gzip)).await?;
            let content =
                content.context("could not read the `lote` program to copy it to the remote")?;

            if let Some(user) = user {
                let size = format::size(content.len() as u64);
                user.tell(format!("Copying Lote to {host} ({size}) ..."));
            }
            self.send(format!("{}\n", content.len()).as_bytes()).await;
            self.send(&content).await;
            line = self.next_line().await?;
        }

        check_last_line(&line, host)
    }

    /// A write fails only if the shell has exited, and then its output has the reason.
    async fn send(&mut self, bytes: &[u8]) {
        let _ = self.input.write_all(bytes).await;
    }

    /// Skips to the next line with the marker, and returns the rest of that line.
    async fn next_line(&mut self) -> anyhow::Result<String> {
        let mut output = (&mut self.output).take(NOISE_BYTES_MAX);
        loop {
            let mut line = Vec::new();
            if output.read_until(b'\n', &mut line).await? == 0 {
                ensure!(output.limit() > 0, "your shell's start-up files print too much output");
                bail!(ShellEnded);
            }

            if let Some(rest) = String::from_utf8_lossy(&line).strip_prefix(MARKER) {
                return Ok(rest.trim().to_owned());
            }
        }
    }
}

/// Explains the script's last line, unless it is the greeting of a suitable gateway.
fn check_last_line(line: &str, host: &str) -> anyhow::Result<u32> {
    match line.split_once(' ').unwrap_or((line, "")) {
        ("gateway", version)
            if let Ok(version @ 1..=protocol::VERSION) = version.parse::<u32>() =>
        {
            Ok(version)
        }
        ("gateway", _) => {
            bail!(
                "the --program file is a different version of Lote; build it from the same source \
                 as this version"
            )
        }
        ("cannot-write", reason) => bail!(
            "cannot write Lote's files on {host}: {reason}. Choose another folder with --cache"
        ),
        ("cannot-run", reason) => bail!(
            "this build of Lote does not run on {host} ({reason}). Use --program FILE to provide a \
             compatible build; `cargo xtask package` builds Lote for older systems and other \
             processors. If the remote does not allow programs to run from Lote's cache folder, \
             choose another folder with --cache"
        ),
        _ => bail!("the shell on {host} gave an unexpected answer: {line}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::process::Stdio;
    use tokio::io::BufReader;

    const GATEWAY: &str = "#!/bin/sh\necho; echo 'lote-remote: gateway 1'\n";

    /// Runs the dialogue with a local `sh` whose home folder is `home`, after `start_up`.
    async fn start(home: &Path, start_up: &str, cache: &str, content: &str) -> anyhow::Result<()> {
        let source = tempfile::NamedTempFile::new().unwrap();
        fs::write(&source, content).unwrap();
        let options = RemoteOptions {
            cache: Some(cache.to_owned()),
            program: Some(source.path().to_owned()),
            ..RemoteOptions::plain_host("gpu1")
        };

        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", &format!("{start_up}\nexec sh")]).env("HOME", home);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());

        let program = Program::open(&options).await.unwrap();
        let mut shell = RemoteShell { input, output };
        shell.start_gateway(&options, "id-gpu1", &program, None).await.map(drop)
    }

    fn contents(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        entries.map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap()).collect()
    }

    #[tokio::test]
    async fn paths_are_text_and_noise_is_skipped() {
        let home = tempfile::tempdir().unwrap();
        let cache = "-it's \"a\" $(false) `false` * \\ !\nfolder";

        for _ in 0..2 {
            start(home.path(), r"printf 'Welcome\n\377 no newline'", cache, GATEWAY).await.unwrap();
            assert_eq!(contents(&home.path().join(cache).join("id-gpu1")), [GATEWAY]);
        }
    }

    #[tokio::test]
    async fn a_host_without_gzip_gets_the_plain_program() {
        let home = tempfile::tempdir().unwrap();
        let hide_gzip = r#"mkdir "$HOME/bin"
            for tool in sh mkdir chmod head cat wc mv; do
                ln -s "$(command -v $tool)" "$HOME/bin"
            done
            PATH=$HOME/bin"#;

        start(home.path(), hide_gzip, "cache", GATEWAY).await.unwrap();
        assert_eq!(contents(&home.path().join("cache/id-gpu1")), [GATEWAY]);
    }

    #[tokio::test]
    async fn a_program_that_does_not_run_is_explained_and_deleted() {
        let home = tempfile::tempdir().unwrap();
        let program = "#!/bin/sh\necho 'GLIBC_2.34' >&2; echo 'not found' >&2; exit 1\n";

        let message = start(home.path(), "", "cache", program).await.unwrap_err().to_string();
        assert!(message.contains(": GLIBC_2.34 not found). Use --program"), "{message}");
        assert!(contents(&home.path().join("cache")).is_empty());
    }

    #[tokio::test]
    async fn a_link_in_place_of_the_folder_is_refused() {
        let home = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(home.path(), home.path().join("id-gpu1")).unwrap();

        let message = start(home.path(), "", "~", GATEWAY).await.unwrap_err().to_string();
        assert!(message.contains("is a link, or belongs to another user"), "{message}");
    }

    #[tokio::test]
    async fn a_shell_that_exits_is_left_for_ssh_to_explain() {
        let home = tempfile::tempdir().unwrap();
        let error = start(home.path(), "exit", "cache", GATEWAY).await.unwrap_err();
        assert!(error.is::<ShellEnded>());
    }
}
