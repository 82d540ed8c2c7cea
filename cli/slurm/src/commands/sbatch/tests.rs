//! Tests of the jobs that the options of `sbatch` describe.

use super::*;
use lote_jobs::submit::LocalJob;
use lote_types::model::OutputTo;
use lote_types::spec::slurm::{SlurmArray, SlurmJobOptions};

/// Builds the job's options from a command line, a script and variables.
fn ordered(
    words: &str,
    script: &str,
    variables: &[(&str, &str)],
) -> Result<(SlurmJobOptions, LocalJob), String> {
    let said = |end: EarlyExit| match end.attribute_to(COMMAND.name) {
        EarlyExit::Printed(text) | EarlyExit::Failed(text) | EarlyExit::NotSubmitted(text) => text,
    };
    let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
    let call = COMMAND.parse(&words, true).map_err(said)?;
    let text = format!("#!/bin/sh\n{script}\n");
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let job = JobDraft::from_directives(&merge_options(&call, &text, variables).map_err(said)?)
        .map_err(said)?;
    let settings = job.settings(
        &JobScript::from_command_line("run.sh", "", vec![]),
        "/home/anna".as_ref(),
        SubmitMode::Batch,
    );
    Ok((
        settings.order.clone(),
        LocalJob::for_slurm(text.into(), &job.request, job.size.resources, None, settings),
    ))
}

#[test]
fn the_command_line_counts_before_variables_and_those_before_the_script() {
    let script = "#SBATCH --job-name=a --comment=b --mem=1G -c2\n#SBATCH --account=c";
    let variables = [("SBATCH_COMMENT", "B"), ("SBATCH_ACCOUNT", "C"), ("SBATCH_TIMELIMIT", "10")];
    let (order, submit) = ordered("-A CC --mem-per-cpu 512M", script, &variables).unwrap();
    let labels =
        [order.name.as_str(), order.comment.as_deref().unwrap(), order.account.as_deref().unwrap()];
    assert_eq!(labels, ["a", "B", "CC"]);
    assert_eq!((order.cpus, order.mem_per_cpu_mib, order.mem_per_node_mib), (2, Some(512), None));
    assert_eq!(
        (order.time_limit_s, submit.wants.memory.map(|memory| memory.mib())),
        (Some(600), Some(1_024))
    );
    assert_eq!(order.stdout, "slurm-%j.out");
}

#[test]
fn a_job_on_several_hosts_has_its_cores_on_each() {
    for (words, expected) in [
        ("-N2", (2, 1, 2, None)),
        ("-N2 -n4 -c3", (2, 6, 12, Some(4))),
        ("-N 3-5 --ntasks-per-node=2", (3, 2, 6, Some(6))),
        ("-n4", (1, 4, 4, Some(4))),
        ("-n10 -O", (1, 1, 1, Some(10))),
        ("-w n[2-3]", (2, 1, 2, None)),
        ("-w n2,n3 -n1", (1, 1, 1, Some(1))),
        ("-G2 --ntasks-per-gpu=2", (1, 4, 4, Some(4))),
        ("-N2 -G4 --cpus-per-gpu=3", (2, 6, 12, None)),
    ] {
        let (order, submit) = ordered(words, "", &[]).unwrap();
        let told = (order.nodes, submit.wants.cores.unwrap(), order.cpus, order.ntasks);
        assert_eq!(told, expected, "{words}");
    }
}

#[test]
fn output_goes_where_the_user_wants_it() {
    let settings = |line: &str| ordered(line, "", &[]).unwrap().1.slurm.unwrap();
    let made =
        settings("-a 0-3%2 -D out --error /dev/null --signal=B:SIGUSR2@90 --open-mode=Append");
    let stdout = Some("slurm-%A_%a.out".to_owned());
    let stderr = Some("/dev/null".to_owned());
    assert_eq!(made.output, Some(OutputTo { stdout, stderr, append: true }));
    assert_eq!(made.order.work_dir, "/home/anna/out");
    assert_eq!(made.warning.map(|warning| (warning.seconds, warning.shell_only)), Some((90, true)));
    let limits = ["", "--propagate=NONE", "--propagate=stack,NOFILE"]
        .map(|line| settings(line).limits.len());
    assert_eq!(limits, [10, 0, 2]);
    assert_eq!(
        made.order.array.as_deref().cloned(),
        Some(SlurmArray { first_number: 0, min: 0, max: 3, step: 1, count: 4, most: Some(2) })
    );
}

#[test]
fn what_would_change_results_is_refused() {
    for (words, script, why) in [
        ("", "#SBATCH --constraint=a*2", "`*` is not supported"),
        ("--what", "", "unrecognized option '--what'"),
        ("", "#SBATCH -N1\n#SBATCH --what=1", "line 3 of the script: unrecognized option 'what'"),
        ("", "#SBATCH hetjob", "submit a job for each"),
        ("--gres=fpga:1", "", "the only generic resources"),
        ("--gpus=a100:1,t4:1", "", "of one type"),
        ("--gres=shard:1", "", "--tasks-per-gpu"),
        ("--gpus=0.25", "", "--tasks-per-gpu"),
        ("-d afterok:x", "", "Job dependency problem: `x` is not a valid job number"),
        ("--propagate=HEAP", "", "`HEAP` is not a known resource limit"),
        ("-Ntwo", "", "Invalid numeric value"),
        ("", "#SBATCH \u{2013}mem=1G", "a typographic dash (U+2013)"),
        ("--deadline=now+1minute -t5", "", "cannot end before"),
        ("--begin=soon", "", "Invalid --begin"),
        ("--signal=@3", "", "write it like USR1@120"),
        ("--time=soon", "", "is not a valid time limit"),
    ] {
        let said = ordered(words, script, &[]).map(|(order, _)| order).unwrap_err();
        assert!(said.contains(why), "{said}");
    }
    assert!(ordered("-N1 --nodes=1-4 --gres=none --begin now --mail-type=END", "", &[]).is_ok());
    assert!(ordered("--begin=tomorrow --hold", "", &[]).is_ok());
}
