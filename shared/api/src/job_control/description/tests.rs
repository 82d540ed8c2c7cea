use super::tasks::{FileSource, KEPT_ROWS_MAX, Shell, TaskValues};
use super::*;
use lote_types::spec::StoredDescription;

fn variable(name: &str, value: &str) -> EnvironmentSetting {
    EnvironmentSetting { name: name.to_owned(), value: value.to_owned() }
}

fn line_job(line: &str, values: TaskValues) -> JobDescription {
    let command = JobCommand::Line { shell: Shell::Bash, line: line.to_owned() };
    JobDescription {
        tasks: TaskDescription { command, values, ..TaskDescription::default() },
        settings: JobSettings { pool: "p".to_owned(), ..JobSettings::default() },
    }
}

fn submit(job: &JobDescription, context: SubmissionContext) -> Submission {
    job.submission(job.tasks.expand().unwrap(), context)
}

fn kept(job: &JobDescription) -> Option<KeptDescription> {
    let stored = submit(job, SubmissionContext::default()).process.description?;
    Some(KeptDescription::read(&stored).unwrap())
}

fn commands(submission: &Submission) -> Vec<String> {
    let SubmissionTasks::List { entries, .. } = &submission.tasks else { panic!("no list") };
    entries.iter().map(|entry| entry.command.join("|")).collect()
}

#[test]
fn each_kind_of_command_gets_its_values() {
    let lines = vec!["./a b".to_owned()];
    for (command, expected) in [
        (JobCommand::Words(vec!["wc".to_owned()]), "wc|a b"),
        (JobCommand::Line { shell: Shell::Bash, line: "wc <{}".to_owned() }, "bash|-c|wc <'a b'"),
        (JobCommand::Line { shell: Shell::Posix, line: "wc".to_owned() }, "/bin/sh|-c|wc 'a b'"),
        (JobCommand::OwnLines { shell: Shell::Bash, lines }, "bash|-c|./a b"),
        (JobCommand::Script, "lote-script|a b"),
    ] {
        let mut job = line_job("", TaskValues::of_lines(["a b".to_owned()]));
        job.tasks.command = command;
        assert_eq!(commands(&submit(&job, SubmissionContext::default())), [expected]);
    }
}

#[test]
fn an_array_keeps_the_bounds_that_its_user_has_set() {
    let job = line_job("true", TaskValues::Numbers("1-5".parse().unwrap()));
    let environment = vec![variable("SLURM_ARRAY_TASK_MAX", "9")];
    let submission = submit(&job, SubmissionContext { environment, ..Default::default() });

    let mut bounds = submission.environment;
    bounds.retain(|setting| array_variables::BOUNDS.contains(&setting.name.as_str()));
    assert_eq!(Vec::from_iter(bounds.iter().map(|setting| &setting.value)), ["9", "5", "1"]);
}

/// Jobs keep this text, so later releases have to read it.
#[test]
fn a_kept_description_has_no_secrets() {
    let mut job = line_job("fit {}", TaskValues::of_lines(["a".to_owned()]));
    job.tasks.variables = vec![variable("URL", "secret/{}"), variable("KEY", "secret")];
    let notification = Notification {
        command: vec!["secret".to_owned()],
        environment: Vec::new(),
        is_mail: false,
    };
    let context = SubmissionContext {
        environment: job.tasks.variables.clone(),
        notification: Some(notification),
        process: ProcessSettings { text: Some("secret".to_owned()), ..Default::default() },
        ..SubmissionContext::default()
    };

    assert_eq!(
        submit(&job, context).process.description.unwrap().as_json(),
        concat!(
            r#"{"job":{"tasks":{"command":{"line":{"shell":"bash","line":"fit {}"}},"#,
            r#""values":{"list":{"rows":[["a"]],"appendsValues":true}}},"settings":{"pool":"p"}},"#,
            r#""hasNotification":true,"variableTemplates":["URL"]}"#
        )
    );
}

#[test]
fn a_job_keeps_only_a_short_list() {
    for (count, length, is_kept) in
        [(KEPT_ROWS_MAX, 10, true), (KEPT_ROWS_MAX + 1, 1, false), (2, 40_000, false)]
    {
        let job = line_job("fit {}", TaskValues::of_lines(vec!["x".repeat(length); count]));
        let expected = if is_kept { job.tasks.values.clone() } else { TaskValues::LongList };
        assert_eq!(kept(&job).unwrap().job.tasks.values, expected);
    }

    let mut of_files = line_job("fit {}", TaskValues::of_lines(vec!["x".to_owned(); 2_000]));
    of_files.tasks.is_stored = true;
    of_files.tasks.selection = Some(FileSource { path: "in/*".to_owned(), ..Default::default() });
    assert_eq!(kept(&of_files).unwrap().job.tasks.values, TaskValues::of_lines([]));

    assert_eq!(kept(&line_job(&"x".repeat(StoredDescription::BYTES_MAX), TaskValues::One)), None);
}

#[test]
fn variables_are_accepted_only_with_the_same_templates() {
    let mut job = line_job("fit", TaskValues::of_lines(["a".to_owned()]));
    job.tasks.variables = vec![variable("A", "{}")];
    let kept = kept(&job).unwrap();

    assert!(kept.accepts_variables(&[variable("A", "{}"), variable("B", "b")]));
    assert!(!kept.accepts_variables(&[variable("A", "a")]));
    assert!(!kept.accepts_variables(&[variable("A", "{}"), variable("JSON", "{}")]));
}
