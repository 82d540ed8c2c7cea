//! Every case runs twice and must give the same result: through the keeper's setup, and through the
//! shell command line for older releases.

use super::*;
use lote_keeper::launch::spawn::{ProcessHandles, spawn};
use lote_types::model::{EnvironmentSetting, TaskId};
use lote_types::parse::shell;
use lote_types::spec::TaskSpec;
use lote_types::spec::process::ProcessLimit;
use lote_types::stored_formats::process_settings_as_shell::to_shell_line;
use rustix::process::{Pid, Resource, WaitOptions, getrlimit, waitpid};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;

/// Starts the task with `root` as its directory.
fn begin(root: &Path, task: &TaskSpec) -> Option<Pid> {
    let text = |name: &str| root.join(name).to_str().unwrap().to_owned();
    let mut spec = ProcessSpec {
        arguments: shell::split(&task.command_line).unwrap(),
        directory: text("wd"),
        ..ProcessSpec::default()
    };

    let mut variables = task.environment.clone();
    if let Some(process) = &task.process {
        let output = process.output_of(task.id.as_str()).map(|to| to.on("n1"));
        let local = LocalValues {
            working: &root.join("wd"),
            program: "",
            user_and_host: "ann on n1".to_owned(),
            output,
            earlier_output_suffix: None,
        };
        add_setup(process, local, &mut spec);
        variables.extend(process.variables().chain(process.functions.clone()));
    }
    let usual = [
        ("PATH", "/usr/bin:/bin".to_owned()),
        ("AZ_BATCH_TASK_WORKING_DIR", text("wd")),
        ("LOTE_HOST", "n1".to_owned()),
        ("TMPDIR", text("absent")),
    ];
    spec.environment.extend(usual.map(|(name, value)| (name.to_owned(), value)));
    spec.environment.extend(variables.into_iter().map(|one| (one.name, one.value)));

    let null = File::open("/dev/null").unwrap();
    let log = |name| Some(File::create(root.join(name)).unwrap().into());
    let handles =
        ProcessHandles { stdout: log("stdout"), stderr: log("stderr"), ..Default::default() };
    let started = spawn(&spec, &handles, "test", &null);
    Pid::from_raw(started.unwrap().cast_signed())
}

fn exit_code(child: Option<Pid>) -> i32 {
    waitpid(child, WaitOptions::empty()).unwrap().unwrap().1.exit_status().unwrap()
}

fn folders() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    ["wd", "my folder"].iter().for_each(|name| fs::create_dir(root.path().join(name)).unwrap());
    root
}

fn task(line: &str, process: ProcessSettings) -> TaskSpec {
    TaskSpec {
        process: Some(Box::new(process)),
        ..TaskSpec::new(TaskId::new("7").unwrap(), line.to_owned())
    }
}

/// Runs a case in both ways. `process` gets the path of a user's folder; `check` gets the exit
/// code, the task's output, and that folder.
fn both(line: &str, process: impl Fn(&str) -> ProcessSettings, check: impl Fn(i32, &str, &Path)) {
    for is_released in [false, true] {
        let root = folders();
        let folder = root.path().join("my folder");
        let mut task = task(line, process(folder.to_str().unwrap()));
        if is_released {
            to_shell_line(&mut task);
        }
        println!("{}", task.command_line);
        let code = exit_code(begin(root.path(), &task));
        let said =
            ["stdout", "stderr"].map(|name| fs::read_to_string(root.path().join(name)).unwrap());
        check(code, &said.concat(), &folder);
    }
}

fn within(folder: &str) -> ProcessSettings {
    ProcessSettings { folder: Some(folder.to_owned()), ..ProcessSettings::default() }
}

#[test]
fn a_script_runs_in_its_folder_with_its_arguments() {
    for (start, first) in [(ProgramKind::Script, "#!/bin/sh\n"), (ProgramKind::ShellScript, "")] {
        let text = Some(format!(
            "{first}echo \"${{0##*/}} $# $1 $2 ${{TMPDIR-none}} ${{LOTE_TEXT-none}}\"; pwd"
        ));
        let process = |folder: &str| ProcessSettings {
            start,
            text: text.clone(),
            checks_tmpdir: true,
            ..within(folder)
        };
        both("run.sh 'a b' #c", process, |code, said, folder| {
            assert_eq!(
                (code, said),
                (0, &*format!("lote-script 2 a b #c none none\n{}\n", folder.display()))
            );
        });
    }
}

#[test]
fn a_job_for_slurm_on_one_machine_starts_without_lote() {
    let root = folders();
    let order = SlurmJobOptions { number: 12, nodes: 1, ..SlurmJobOptions::default() };
    let text = Some(
        "#!/bin/sh\necho $SLURM_JOB_ID ${SLURM_NTASKS-none} $TMPDIR $((SLURM_TASK_PID - $$))"
            .to_owned(),
    );
    let process = ProcessSettings {
        start: ProgramKind::Script,
        text,
        checks_tmpdir: true,
        slurm: Some(Box::new(order)),
        ..ProcessSettings::default()
    };
    let given = [("SLURM_NTASKS", "3"), ("SLURM_TASK_PID", "1"), ("TMPDIR", "/absent")];
    let mut environment = given.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    add_slurm_variables(&process, 0, &mut environment);
    let environment =
        environment.into_iter().map(|(name, value)| EnvironmentSetting { name, value }).collect();
    let code = exit_code(begin(root.path(), &TaskSpec { environment, ..task("run.sh", process) }));
    assert_eq!(
        (code, &*fs::read_to_string(root.path().join("stdout")).unwrap()),
        (0, "12 none /tmp 0\n")
    );
}

#[test]
fn a_command_reads_its_input_and_has_the_exported_functions() {
    let function = EnvironmentSetting {
        name: "BASH_FUNC_shout%%".to_owned(),
        value: "() { tr a-z A-Z; }".to_owned(),
    };
    let process = |_: &str| ProcessSettings {
        start: ProgramKind::CommandWithInput,
        text: Some("quiet\n".to_owned()),
        functions: vec![function.clone()],
        ..ProcessSettings::default()
    };
    both("bash -c shout", process, |code, said, _| assert_eq!((code, said), (0, "QUIET\n")));
}

#[test]
fn output_files_get_their_folders_and_the_umask() {
    let process = |folder: &str| {
        let path = Some(format!("{folder}/logs/%N/$x.out"));
        let output = Some(OutputTo { stdout: path.clone(), stderr: path, append: false });
        ProcessSettings { umask: Some(0o027), output, ..within(folder) }
    };
    both("sh -c 'echo out; echo err >&2; : > made'", process, |code, said, folder| {
        assert_eq!((code, said), (0, ""));
        assert_eq!(fs::read_to_string(folder.join("logs/n1/$x.out")).unwrap(), "out\nerr\n");
        let mode =
            |name: &str| fs::metadata(folder.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["logs", "logs/n1/$x.out", "made"].map(mode), [0o750, 0o640, 0o640]);
    });
}

#[test]
fn limits_are_set_up_to_the_hard_limits_of_the_machine() {
    let limits = [
        (ProcessLimit::Stack, Some(4 << 20)),
        (ProcessLimit::Nofile, None),
        (ProcessLimit::Nproc, Some(1_999)),
    ];
    let process = |_: &str| ProcessSettings { limits: limits.into(), ..ProcessSettings::default() };
    let files = getrlimit(Resource::Nofile).maximum.unwrap();
    both("bash -c 'ulimit -s; ulimit -n; ulimit -u'", process, |code, said, _| {
        assert_eq!((code, said), (0, &*format!("4096\n{files}\n1999\n")));
    });
}

#[test]
fn a_failure_names_the_path() {
    both(
        "true",
        |folder| within(&format!("{folder}/none")),
        |code, said, folder| {
            assert!(
                code == 126 && said.contains(&format!("cannot enter {}/none", folder.display())),
                "{said}"
            );
        },
    );
    let output = Some(OutputTo { stdout: Some("/dev/null/x".to_owned()), ..OutputTo::default() });
    both(
        "true",
        |_| ProcessSettings { output: output.clone(), ..ProcessSettings::default() },
        |code, said, _| {
            assert!(code == 126 && said.contains("/dev/null/x"), "{said}");
        },
    );
    both("no-such-program", within, |code, said, _| {
        assert!(code == 127 && said.contains("no-such-program"), "{said}");
    });
}

/// Opening a pipe without a reader blocks, like an unreachable file server.
#[test]
fn the_keeper_does_not_wait_for_a_path_of_the_user() {
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    let root = folders();
    let pipe = root.path().join("pipe");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RWXU, 0).unwrap();
    let output = Some(OutputTo { stdout: pipe.to_str().map(str::to_owned), ..OutputTo::default() });
    let child = begin(
        root.path(),
        &task("echo late", ProcessSettings { output, ..ProcessSettings::default() }),
    );
    assert_eq!(fs::read_to_string(&pipe).unwrap(), "late\n");
    assert_eq!(exit_code(child), 0);
}
