//! What the connection process asks of Slurm, and how the gateway carries it out.

use super::commands;
use super::listing::{self, ListedJob};
use crate::remote::folder::RemoteFolder;
use crate::remote::last_lines::{last_lines, last_lines_of_log};
use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const JOB_SCRIPT: &str = include_str!("job_script.sh");

/// The log of an allocation is deleted this long after its last line.
const LOG_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlurmRequest {
    /// The name of all of the remote's jobs in Slurm.
    pub job_name: String,
    pub action: SlurmAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlurmAction {
    /// Asks whether Slurm would accept the allocation, without requesting it.
    Test(AllocationRequest),
    Submit(AllocationRequest),
    /// Lists the jobs that wait or run, and those in `watched` whatever has become of them.
    List {
        watched: Vec<String>,
    },
    CancelPending,
    CancelAll,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllocationRequest {
    pub sbatch_options: Vec<String>,
    /// Options of `lote worker`, beside those that the gateway and the job script add.
    pub worker_options: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlurmReply {
    Done,
    Submitted { id: String },
    Listed(Vec<ListedJob>),
    Failed { last_lines: Vec<String> },
}

/// Carries out a request on the login node. `program` is Lote's binary there.
pub async fn serve(request: SlurmRequest, folder: &RemoteFolder, program: &Path) -> SlurmReply {
    let jobs = RemoteJobs { name: &request.job_name, folder, program };
    let reply = match &request.action {
        SlurmAction::Test(allocation) => jobs.test(allocation).await,
        SlurmAction::Submit(allocation) => jobs.submit(allocation).await,
        SlurmAction::List { watched } => jobs.list(watched).await,
        SlurmAction::CancelPending => jobs.cancel(&["--state=PENDING"]).await,
        SlurmAction::CancelAll => jobs.cancel(&[]).await,
    };

    reply.unwrap_or_else(|error| SlurmReply::Failed {
        last_lines: last_lines(&format!("{error:#}")),
    })
}

/// The jobs of one remote in Slurm.
struct RemoteJobs<'a> {
    name: &'a str,
    folder: &'a RemoteFolder,
    program: &'a Path,
}

impl RemoteJobs<'_> {
    async fn test(&self, allocation: &AllocationRequest) -> anyhow::Result<SlurmReply> {
        self.sbatch("--test-only", allocation).await?;
        Ok(SlurmReply::Done)
    }

    async fn submit(&self, allocation: &AllocationRequest) -> anyhow::Result<SlurmReply> {
        let output = self.sbatch("--parsable", allocation).await?;
        let id = submitted_id(&output).with_context(|| {
            format!("`sbatch` did not print a job id; its output was: {}", output.trim())
        })?;
        Ok(SlurmReply::Submitted { id: id.to_owned() })
    }

    async fn sbatch(&self, mode: &str, allocation: &AllocationRequest) -> anyhow::Result<String> {
        // The log's path is relative to the folder in which `sbatch` runs, because Slurm would take
        // a `%` in the folder's name for a placeholder.
        let mut arguments = words(&[mode, "--nodes=1", "--no-requeue", "--output=%j.log"]);
        arguments.push(format!("--job-name={}", self.name));
        arguments.extend_from_slice(&allocation.sbatch_options);

        let script = job_script(self.program, self.folder.path(), &allocation.worker_options)?;
        commands::run("sbatch", &arguments, &script, &self.folder.logs()).await
    }

    async fn list(&self, watched: &[String]) -> anyhow::Result<SlurmReply> {
        // `--all` includes hidden partitions, and `--states=all` the jobs that have just ended.
        let mut arguments = words(&["--noheader", "--all", "--states=all"]);
        arguments.push(format!("--Format={}", listing::FORMAT));
        arguments.extend(self.filter());
        let output = commands::run("squeue", &arguments, "", self.folder.path()).await?;

        let mut jobs = listing::parse(&output)?;
        jobs.retain(|job| job.is_live() || watched.contains(&job.id));
        for id in watched {
            if !jobs.iter().any(|job| job.id == *id) {
                jobs.push(ListedJob::missing(id.clone()));
            }
        }

        for job in jobs.iter_mut().filter(|job| !job.is_live() && listing::is_job_id(&job.id)) {
            job.last_lines = last_lines_of_log(&self.log(&job.id));
        }

        // A failure here only leaves files behind, which the next connection tries again.
        if jobs.is_empty() {
            self.folder.remove_other_programs(self.program).ok();
            remove_old_logs(&self.folder.logs()).ok();
        }
        Ok(SlurmReply::Listed(jobs))
    }

    async fn cancel(&self, options: &[&str]) -> anyhow::Result<SlurmReply> {
        let mut arguments = words(options);
        arguments.extend(self.filter());

        commands::run("scancel", &arguments, "", self.folder.path()).await?;
        Ok(SlurmReply::Done)
    }

    /// The options with which `squeue` and `scancel` select these jobs and no others.
    fn filter(&self) -> [String; 2] {
        let user = rustix::process::getuid().as_raw();
        [format!("--user={user}"), format!("--name={}", self.name)]
    }

    fn log(&self, id: &str) -> PathBuf {
        self.folder.logs().join(format!("{id}.log"))
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn job_script(program: &Path, folder: &Path, worker_options: &[String]) -> anyhow::Result<String> {
    let (Some(program), Some(folder)) = (program.to_str(), folder.to_str()) else {
        anyhow::bail!(
            "{} is not valid UTF-8; choose another folder with --cache",
            folder.display()
        );
    };
    ensure!(Path::new(program).is_absolute(), "the path {program} is not absolute");

    let mut command = words(&[program, "worker", "--remote-folder", folder]);
    command.extend_from_slice(worker_options);
    Ok(format!("#!/bin/sh\nset -- {}\n\n{JOB_SCRIPT}", shell_words::join(command)))
}

/// Finds the line `ID` or `ID;CLUSTER` of `sbatch --parsable`. A site's wrapper may print others.
fn submitted_id(output: &str) -> Option<&str> {
    let first_fields = output.lines().filter_map(|line| line.trim().split(';').next());
    first_fields.rev().find(|field| listing::is_job_id(field))
}

fn remove_old_logs(folder: &Path) -> io::Result<()> {
    let now = UNIX_EPOCH + Duration::from_millis(lote_shared::clock::files_ms());
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let age = now.duration_since(entry.metadata()?.modified()?);
        if age.is_ok_and(|age| age > LOG_LIFETIME) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::process::Command;

    /// Runs the job script with `echo` as its program, and returns the options that it adds.
    fn added_options(variables: &[(&str, &str)]) -> String {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("it's $HOME; 100%");
        let program = folder.join("echo");
        fs::create_dir(&folder).unwrap();
        symlink("/bin/echo", &program).unwrap();

        let script = job_script(&program, &folder, &words(&["--name", "a b"])).unwrap();
        let output = Command::new("/bin/sh")
            .args(["-c", &script])
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("SLURM_JOB_ID", "7"), ("SLURM_CPUS_ON_NODE", "4")])
            .env("SLURM_JOB_END_TIME", "NONE")
            .envs(variables.iter().copied())
            .output()
            .unwrap();

        let printed = String::from_utf8(output.stdout).unwrap();
        let start = format!("worker --remote-folder {} --name a b ", folder.display());
        printed.trim_end().strip_prefix(&start).unwrap().to_owned()
    }

    #[test]
    fn the_job_script_passes_the_size_of_the_allocation() {
        let cases: [(&[(&str, &str)], &str); 6] = [
            (&[], "--gpus 0"),
            (&[("SLURM_MEM_PER_NODE", "0"), ("CUDA_VISIBLE_DEVICES", "0")], "--gpus 0"),
            (&[("SLURM_MEM_PER_NODE", "2048")], "--gpus 0 --memory 2048"),
            (&[("SLURM_MEM_PER_CPU", "500")], "--gpus 0 --memory 2000"),
            (&[("SLURM_JOB_GPUS", "1,3")], "--gpus 2"),
            (&[("SLURM_GPUS_ON_NODE", "3"), ("SLURM_MEM_PER_GPU", "100")], "--gpus 3 --memory 300"),
        ];

        for (variables, size) in cases {
            let expected = format!("--allocation 7 --cores 4 {size} --temporary");
            assert_eq!(added_options(variables), expected);
        }
    }

    #[test]
    fn the_job_script_passes_the_time_that_is_left() {
        let end = lote_shared::clock::files_ms() / 1_000 + 100_000;
        let options = added_options(&[("SLURM_JOB_END_TIME", &end.to_string())]);

        let (_, time) = options.split_once("--temporary=").unwrap();
        let seconds: u64 = time.strip_suffix('s').unwrap().parse().unwrap();
        assert!((99_000..=100_000).contains(&seconds), "{options}");
    }

    #[test]
    fn the_job_id_is_found_among_other_lines() {
        assert_eq!(submitted_id("123\n"), Some("123"));
        assert_eq!(submitted_id("Your account has\n40 hours left\n123;uni\n"), Some("123"));
        assert_eq!(submitted_id("Submitted batch job\n"), None);
    }
}
