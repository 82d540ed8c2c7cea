//! Runs Slurm's commands on the login node. No shell reads their arguments.

use anyhow::{Context, bail, ensure};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::OnceCell;

/// Slurm's commands retry for a long time while its controller is busy.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// Prefixes of the variables with which a user's start-up files would hide allocations from Lote,
/// or set options of `sbatch` that cannot work. Others, such as `SBATCH_ACCOUNT`, apply as usual.
const DROPPED_VARIABLES: [&str; 9] = [
    "SQUEUE_",
    "SCANCEL_",
    "SLURM_CLUSTERS",
    "SBATCH_ARRAY_INX",
    "SBATCH_CLUSTERS",
    "SBATCH_ERROR",
    "SBATCH_INPUT",
    "SBATCH_SIGNAL",
    "SBATCH_WAIT",
];

type Environment = Vec<(OsString, OsString)>;

/// Runs `program` in `folder`, and returns its standard output. If it fails, the error ends with
/// what it printed.
pub async fn run(
    program: &str,
    arguments: &[String],
    input: &str,
    folder: &Path,
) -> anyhow::Result<String> {
    let environment = environment().await?;
    ensure!(
        is_on_path(program, environment),
        "`{program}` was not found on the PATH, not even in a login shell. If this is a login \
         node of a Slurm cluster, make Slurm's commands available in ~/.profile there"
    );

    let mut command = Command::new(program);
    command.args(arguments).current_dir(folder).env_clear().envs(environment.iter().cloned());
    let output = collect_output(&mut command, input)
        .await
        .with_context(|| format!("could not run `{program}`"))?;

    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        match errors.trim() {
            "" => bail!("`{program}` failed without an error message ({})", output.status),
            errors => bail!("{errors}"),
        }
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The variables of Slurm's commands. Many sites put Slurm on the `PATH` only in login shells, and
/// ssh starts none for a command.
async fn environment() -> anyhow::Result<&'static Environment> {
    static ENVIRONMENT: OnceCell<Environment> = OnceCell::const_new();

    let find = || async {
        let mut environment: Environment = std::env::vars_os().collect();
        if !is_on_path("sbatch", &environment) {
            environment = login_environment().await?;
        }

        environment.retain(|(name, _)| {
            !DROPPED_VARIABLES.iter().any(|prefix| name.as_bytes().starts_with(prefix.as_bytes()))
        });
        anyhow::Ok(environment)
    };
    ENVIRONMENT.get_or_try_init(find).await
}

async fn login_environment() -> anyhow::Result<Environment> {
    // The first zero byte separates the variables from whatever the start-up files print.
    let mut command = Command::new("/bin/sh");
    command.args(["-l", "-c", r"printf '\0'; exec cat /proc/self/environ"]);

    let output = collect_output(&mut command, "").await.context(
        "`sbatch` is not on the PATH, and Lote could not run a login shell to look for it",
    )?;
    Ok(parse_environment(&output.stdout))
}

fn parse_environment(output: &[u8]) -> Environment {
    let text = |bytes: &[u8]| OsStr::from_bytes(bytes).to_owned();
    let assignments = output.split(|byte| *byte == 0).skip(1);
    assignments
        .filter_map(|assignment| {
            let equals = assignment.iter().position(|byte| *byte == b'=')?;
            Some((text(&assignment[..equals]), text(&assignment[equals + 1..])))
        })
        .collect()
}

fn is_on_path(program: &str, environment: &Environment) -> bool {
    let path = environment.iter().find(|(name, _)| name == "PATH");
    which::which_in(program, path.map(|(_, path)| path), ".").is_ok()
}

/// Runs a command with bounds on its time and output. Dropping the future kills the command.
async fn collect_output(command: &mut Command, input: &str) -> anyhow::Result<Output> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;

    let stdin = child.stdin.take();
    let write_input = async move {
        // A command that refuses its options reads no input. Its exit status reports that.
        if let Some(mut stdin) = stdin {
            stdin.write_all(input.as_bytes()).await.ok();
        }
        io::Result::Ok(())
    };
    let stdout = read_bounded(child.stdout.take());
    let stderr = read_bounded(child.stderr.take());

    let finished = async { tokio::try_join!(write_input, stdout, stderr, child.wait()) };
    let ((), stdout, stderr, status) =
        tokio::time::timeout(COMMAND_TIMEOUT, finished).await.ok().with_context(|| {
            format!("the command did not finish within {} s", COMMAND_TIMEOUT.as_secs())
        })??;
    Ok(Output { status, stdout, stderr })
}

async fn read_bounded(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await?;
    }

    if bytes.len() as u64 == OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!(
            "the command's output reached the limit of {} MiB",
            OUTPUT_BYTES_MAX >> 20
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_start_up_files_print_is_no_variable() {
        let environment = parse_environment(b"Welcome!\nquota=90%\n\0PATH=/opt/bin\0A=b=c\n\0");

        let expected = [("PATH", "/opt/bin"), ("A", "b=c\n")];
        assert_eq!(environment, expected.map(|(name, value)| (name.into(), value.into())));
    }
}
