//! Checks the options that a user gives for `sbatch`.
//!
//! Lote passes them on as they were typed. It reads them only to refuse those with which an
//! allocation could not work, and to find the time limit. Options that it does not know, such as
//! those of a site's plug-ins, are left to `sbatch`.

use anyhow::bail;
use lote_jobs::submit::options::getopt;
use lote_jobs::submit::options::getopt::ParsedArgument;
use lote_jobs::submit::options::slurm::OPTIONS;
use lote_types::parse::duration::slurm_seconds;

/// Fails with the reason if one of the options cannot work.
pub fn check(words: &[String]) -> anyhow::Result<()> {
    for argument in getopt::parse(OPTIONS, words, false) {
        match argument {
            ParsedArgument::Option { name, value } => {
                if let Some(reason) = refusal(name, &value) {
                    bail!("sbatch's option --{name} cannot be used for a remote: {reason}");
                }
            }
            ParsedArgument::Operand(word) if word == ":" => {
                bail!(
                    "a remote cannot use heterogeneous jobs; add a separate remote for each \
                     allocation size"
                );
            }
            ParsedArgument::Operand(word) => bail!(
                "`{word}` is not an option of sbatch. Lote writes the job script itself; if this \
                 is the value of an option, write it as --OPTION={word}"
            ),
            ParsedArgument::Wrong { .. } => {}
        }
    }
    Ok(())
}

/// The time limit that the options set, in seconds.
pub fn time_limit_seconds(words: &[String]) -> Option<u64> {
    let mut arguments = getopt::parse(OPTIONS, words, false).into_iter().rev();
    let last_value = arguments.find_map(|argument| match argument {
        ParsedArgument::Option { name: "time", value } => Some(value),
        _ => None,
    })?;

    // Slurm rounds a limit up to whole minutes, and takes 0 for no limit.
    let seconds = slurm_seconds(&last_value)?.next_multiple_of(60);
    (seconds > 0).then_some(seconds)
}

/// Why an option cannot be used, and what to do instead.
fn refusal(name: &str, value: &str) -> Option<&'static str> {
    let reason = match name {
        "array" => "Lote requests the allocations one by one; --max-workers limits their number",
        "nodes" if !matches!(value, "1" | "1-1") => {
            "each allocation has one node; --max-workers limits the number of allocations"
        }
        "job-name" => "Lote finds its allocations by the name that it gives them",
        "wrap" => "each allocation runs Lote's worker; submit commands with `lote submit --remote`",
        "output" | "error" | "input" | "chdir" => {
            "the worker runs and writes its log in Lote's folder on the remote; choose that folder \
             with --cache"
        }
        "clusters" => {
            "Lote uses the Slurm cluster of the login node; to use another cluster, add one of its \
             login nodes as a remote"
        }
        "requeue" => "Lote requeues the tasks itself, and requests a new allocation for them",
        "signal" => "the worker knows when its allocation ends, and stops its tasks in time",
        "wait" => "sbatch would not return until the allocation has ended",
        "quiet" => "Lote needs the job id that sbatch prints",
        "test-only" | "help" | "usage" | "version" => "sbatch would not request an allocation",
        _ => return None,
    };
    Some(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        shell_words::split(line).unwrap()
    }

    #[test]
    fn options_that_can_work_are_accepted() {
        for line in [
            "",
            "-p gpu --gres=gpu:1 -c 8 --mem 32G -t 8:00:00",
            "-N1 --ntasks 8 --exclusive --nodes=1-1",
            "--comment '--array -J' -C 'a100|h100'",
            "--option-of-a-plug-in=3 --wait-all-nodes=1",
        ] {
            check(&words(line)).unwrap();
        }
    }

    #[test]
    fn options_that_cannot_work_are_refused_in_every_spelling() {
        for (line, expected) in [
            ("-a 1-4", "--array"),
            ("--arr=1-4", "--array"),
            ("-c 2 -N2", "--nodes"),
            ("--nodes 1-4", "--nodes"),
            ("-vJname", "--job-name"),
            ("--wrap 'sleep 9'", "--wrap"),
            ("-o log", "--output"),
            ("--cluster=other", "--clusters"),
            ("-W", "--wait"),
            ("-c 2 : -c 4", "heterogeneous"),
            ("-c 2 job.sh", "`job.sh` is not an option"),
            ("--option-of-a-plug-in 3", "--OPTION=3"),
        ] {
            let message = check(&words(line)).unwrap_err().to_string();
            assert!(message.contains(expected), "{line}: {message}");
        }
    }

    #[test]
    fn the_time_limit_is_read_as_slurm_reads_it() {
        for (line, seconds) in [
            ("-t 4", Some(240)),
            ("-t1 --time=8:00:00", Some(8 * 3_600)),
            ("-t 1:30", Some(120)),
            ("-t 0", None),
            ("--time-min 5", None),
        ] {
            assert_eq!(time_limit_seconds(&words(line)), seconds, "{line}");
        }
    }
}
