//! Fills in the job form (`NewJob`) from an existing job, so that a user can submit a copy. Not every job can be copied.

use super::new_job::{Many, NewJob};
use crate::PageRequest;
use actix_web::http::header::HeaderMap;
use lote_coordinator::api::batch::call::Query;
use lote_coordinator::api::batch::errors::{Code, Error};
use lote_coordinator::api::batch::operations::Operation;
use lote_coordinator::api::batch::response::Body;
use lote_coordinator::api::made;
use lote_coordinator::api::native::submission::specs::{ENTRY, INDEX};
use lote_coordinator::auth::rights::Right;
use lote_shared::model::{Demand, JobId, Span, TaskId};
use lote_shared::spec::TaskSpec;
use lote_shared::spec::process::Process;
use lote_shared::typed::lists::List;
use lote_shared::typed::shell;
use lote_shared::versions::process::to_shell_line;
use serde_json::Value;

/// Maximum number of individual tasks in a job that is copied: one page of the task list.
const TASKS_MAX: usize = 1_000;

/// Job properties that the job form has no field for.
const MORE_OF_JOB: [&str; 6] = [
    "hosts",
    "jobManagerTask",
    "jobPreparationTask",
    "jobReleaseTask",
    "usesTaskDependencies",
    "networkConfiguration",
];
/// Task properties that the job form has no field for.
const MORE_OF_TASK: [&str; 7] = [
    "applicationPackageReferences",
    "containerSettings",
    "dependsOn",
    "exitConditions",
    "multiInstanceSettings",
    "outputTo",
    "warnBefore",
];

/// Why a job cannot be copied into the job form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotCopyable {
    /// The job or its tasks have settings that the job form has no field for.
    HasMore,
    /// The job's tasks differ in more than their index or their line of an input list.
    Differ,
    TooMany,
}

impl NotCopyable {
    pub fn text(self) -> &'static str {
        match self {
            NotCopyable::HasMore => {
                "The console cannot copy this job: it has files from elsewhere, dependencies or other settings."
            }
            NotCopyable::Differ => {
                "The console cannot copy this job: its form fills in only `{}`, and these tasks differ in other ways."
            }
            NotCopyable::TooMany => "The console cannot copy this job: it has too many different tasks.",
        }
    }
}

/// Returns the form values for a copy of job `id`. The copy's id is left empty, because the existing job already uses it.
pub async fn like(ask: &PageRequest, id: &JobId) -> Result<Result<NewJob, NotCopyable>, Error> {
    // Check the right here: the code below reads the command directly from the state, without a route's access check.
    ask.check(Right::Read, id.as_str())?;
    let mut spec = ask.perform(Operation::JobGet, &[id.as_str()], &Value::Null).await?;
    let found = ask.console.api.engine.read(|cluster| {
        let job = cluster.job_by_id(ask.visitor.caller.account, id)?;
        let mut arrays = cluster.arrays_of(job.key);
        let array = arrays.next().filter(|_| arrays.next().is_none()).filter(|array| {
            // Use the array only if the job has no more tasks than the array; deleted tasks may leave the job with fewer.
            cluster.task_count(job.key) as u64 <= u64::from(array.numbers.count)
        });
        let array = array.and_then(|array| {
            let numbers = array.numbers;
            let step = if numbers.step == 1 { String::new() } else { format!(":{}", numbers.step) };
            Some((
                format!("{}-{}{step}", numbers.first, numbers.last()?),
                array.task.spec.command_line.clone(),
            ))
        });
        Some((array, job.spec.request.as_deref().cloned().unwrap_or_default()))
    });
    let (array, request) = found.unwrap_or_default();
    let most = if array.is_some() { 2 } else { TASKS_MAX };
    let with = (Query::parse(&format!("maxresults={most}")), &HeaderMap::new());
    let answer = ask.perform_with(Operation::TaskList, &[id.as_str()], &Value::Null, with).await?;
    let Body::Json(tasks) = answer.body else { return Err(Code::InternalError.into()) };
    let mut tasks: Value = serde_json::from_slice(&tasks).unwrap_or_default();
    let (engine, account) = (&ask.console.api.engine, ask.visitor.caller.account);
    let first = engine.read(|cluster| cluster.first_task(cluster.job_by_id(account, id)?.key));
    let first = first.map(|task| engine.task_spec(account, task)).transpose()?.flatten();
    let is_plain = first.as_ref().is_some_and(|task| task.is_person_optional);
    if let Some(task) = tasks.pointer_mut("/value/0").filter(|_| is_plain) {
        remove_person(&mut spec, task);
    }
    let all = tasks["value"].as_array().map(Vec::as_slice).unwrap_or_default();
    let many = match array {
        Some((numbers, line)) => Some((Many::Numbers(numbers), line)),
        None if !tasks["odata.nextLink"].is_null() => return Ok(Err(NotCopyable::TooMany)),
        None => many(all),
    };
    Ok(described(&spec, all, many, request).map(|job| with_process(job, first.and_then(|task| task.process))))
}

/// Removes the task's Unix user, whose identity a browser cannot prove. Such a task also holds the job's variables, so this function moves
/// the variables back to the job.
fn remove_person(job: &mut Value, task: &mut Value) {
    let all = task["environmentSettings"].as_array().cloned().unwrap_or_default();
    let (own, common): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|one| one["name"] == ENTRY || one["name"] == INDEX);
    job["commonEnvironmentSettings"] = common.into();
    task["environmentSettings"] = own.into();
    task["userIdentity"] = Value::Null;
}

/// Adds a task's folder and script to the copy as an equivalent shell line and variables, because the form has no fields for them.
fn with_process(mut job: NewJob, process: Option<Box<Process>>) -> NewJob {
    let mut task = TaskSpec { process, ..TaskSpec::new(TaskId::of_number(1), shell::join(&job.words)) };
    to_shell_line(&mut task);
    job.words = shell::split(&task.command_line).unwrap_or(job.words);
    job.variables.extend(task.environment.into_iter().map(|setting| (setting.name, setting.value)));
    job
}

fn described(
    spec: &Value,
    tasks: &[Value],
    many: Option<(Many, String)>,
    request: Demand,
) -> Result<NewJob, NotCopyable> {
    let Some(task) = tasks.first() else { return Err(NotCopyable::HasMore) };
    let has = |of: &Value, names: &[&str]| {
        names
            .iter()
            .any(|name| !of[*name].is_null() && of[*name] != false && of[*name] != Value::Array(vec![]))
    };
    let settings = |of: &Value| -> Vec<(String, String)> {
        let all = of.as_array().into_iter().flatten();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        all.map(|one| (text(&one["name"]), text(&one["value"]))).collect()
    };
    let own = settings(&task["environmentSettings"]);
    let is_own = |(name, _): &(String, String)| name != ENTRY && name != INDEX;
    // The job form supports only the default identity, the pool's auto-user.
    let identity = &task["userIdentity"];
    let runs_as = !identity["username"].is_null() || identity["autoUser"]["elevationLevel"] == "admin";
    if has(spec, &MORE_OF_JOB) || has(task, &MORE_OF_TASK) || own.iter().any(is_own) || runs_as {
        return Err(NotCopyable::HasMore);
    }
    let (many, line) = many.ok_or(NotCopyable::Differ)?;
    let inputs = inputs(tasks)?;
    let stored = task["outputFiles"].as_array().into_iter().flatten().map(|file| {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        made::store_of(file, &text(&spec["id"]), &text(&task["id"]))
    });
    let stored = stored.collect::<Option<Vec<_>>>().ok_or(NotCopyable::HasMore)?;
    let container = stored.first().map(|(container, _)| container.clone()).unwrap_or_default();
    if stored.iter().any(|(other, _)| *other != container) {
        return Err(NotCopyable::HasMore);
    }
    let constraints = &task["constraints"];
    let limit = constraints["maxWallClockTime"].as_str().and_then(Span::parse).and_then(Span::as_limit_ms);
    let number = |value: &Value, usual: i64| value.as_i64().unwrap_or(usual);
    Ok(NewJob {
        id: String::new(),
        pool: spec["poolInfo"]["poolId"].as_str().unwrap_or_default().to_owned(),
        words: shell::split(&line).ok_or(NotCopyable::HasMore)?,
        many,
        priority: i16::try_from(number(&spec["priority"], 0)).unwrap_or(0),
        slots: u16::try_from(number(&task["requiredSlots"], 1)).unwrap_or(1),
        retries: i32::try_from(number(&constraints["maxTaskRetryCount"], 0)).unwrap_or(0),
        limit_s: limit.map(|ms| ms.div_ceil(1_000)),
        max_parallel: u32::try_from(number(&spec["maxParallelTasks"], -1)).ok(),
        request,
        variables: settings(&spec["commonEnvironmentSettings"]),
        inputs,
        stores: (stored.into_iter().map(|(_, pattern)| pattern).collect(), container),
    })
}

/// Returns the containers from which the tasks get files; `{}` stands for each task's own value.
fn inputs(tasks: &[Value]) -> Result<Vec<String>, NotCopyable> {
    let of = |task: &Value| {
        let files = task["resourceFiles"].as_array().into_iter().flatten();
        files.map(made::input_of).collect::<Option<Vec<String>>>().ok_or(NotCopyable::HasMore)
    };
    let value = |task: &Value| {
        let settings = task["environmentSettings"].as_array().into_iter().flatten();
        let mut own = settings.filter(|one| one["name"] == ENTRY || one["name"] == INDEX);
        own.find_map(|one| Some(format!("/{}", one["value"].as_str()?)))
    };
    let (Some(first), Some(last)) = (tasks.first(), tasks.last()) else { return Ok(Vec::new()) };
    let common =
        |input: String| match value(first).and_then(|value| input.strip_suffix(&value).map(str::to_owned)) {
            Some(container) => format!("{container}/{{}}"),
            None => input,
        };
    let inputs: Vec<String> = of(first)?.into_iter().map(common).collect();
    let filled = |input: &String| input.replace("/{}", &value(last).unwrap_or_default());
    if of(last)? != inputs.iter().map(filled).collect::<Vec<_>>() {
        return Err(NotCopyable::Differ);
    }
    Ok(inputs)
}

/// Returns each task's index or input line, and the command line template that the tasks share.
fn many(tasks: &[Value]) -> Option<(Many, String)> {
    let line = |task: &Value| task["commandLine"].as_str().unwrap_or_default().to_owned();
    let setting = |task: &Value, name: &str| {
        let settings = task["environmentSettings"].as_array()?;
        settings.iter().find(|one| one["name"] == name)?["value"].as_str().map(str::to_owned)
    };
    for name in [INDEX, ENTRY] {
        let named = tasks.iter().map(|task| Some((setting(task, name)?, line(task))));
        let Some(mut named) = named.collect::<Option<Vec<_>>>().filter(|named| !named.is_empty()) else {
            continue;
        };
        // The API sorts task ids as text, so restore the numeric order.
        if name == INDEX {
            named.sort_by_key(|(number, _)| number.parse::<u64>().unwrap_or(0));
        } else {
            let ids = tasks.iter().map(|task| task["id"].as_str().and_then(|id| id.parse::<u64>().ok()));
            let mut numbered: Vec<_> = ids.zip(named).collect();
            numbered.sort_by_key(|(id, _)| *id);
            named = numbered.into_iter().map(|(_, one)| one).collect();
        }
        let common = template(&named, name == INDEX)?;
        let values = named.into_iter().map(|(value, _)| value);
        let many = if name == INDEX { Many::Numbers(ranges(values)) } else { Many::Lines(values.collect()) };
        return Some((many, common));
    }
    match tasks {
        [only] => Some((Many::One, line(only))),
        _ => None,
    }
}

/// Finds a command line template that yields each task's command line when `{}` is replaced by the task's value. If `is_plain` is set, `{}`
/// is the only placeholder.
fn template(tasks: &[(String, String)], is_plain: bool) -> Option<String> {
    let split = |(_, line): &(String, String)| shell::split(line);
    let all = tasks.iter().map(split).collect::<Option<Vec<Vec<String>>>>()?;
    // Derive the template from the task with the longest value, which is the least likely to match unrelated text.
    let longest = (0..tasks.len()).max_by_key(|at| tasks[*at].0.len())?;
    let differs = |at: usize| all.len() == 1 || all.iter().any(|words| words.get(at) != all[0].get(at));
    let words = all[longest].iter().enumerate();
    let command: Vec<String> = words
        .map(|(at, word)| if differs(at) { word.replace(&tasks[longest].0, "{}") } else { word.clone() })
        .collect();
    let entries = tasks.iter().map(|(value, _)| vec![value.clone()]).collect();
    let list = List { command, entries, is_plain };
    let is_same =
        all.len() == list.count() && list.entries().zip(&all).all(|(entry, words)| entry.command == *words);
    is_same.then(|| shell::join(&list.command))
}

/// Formats ascending numbers as the ranges that a user would type: `1-12`, `3,7-9`.
fn ranges(numbers: impl Iterator<Item = String>) -> String {
    let mut found: Vec<(String, String)> = Vec::new();
    for number in numbers {
        let follows = |last: &str| last.parse::<u64>().ok().map(|last| last + 1) == number.parse().ok();
        match found.last_mut() {
            Some((_, last)) if follows(last) => *last = number,
            _ => found.push((number.clone(), number)),
        }
    }
    let texts =
        found.into_iter().map(|(first, last)| if first == last { first } else { format!("{first}-{last}") });
    texts.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn task(id: &str, line: &str, setting: Option<(&str, &str)>) -> Value {
        let settings = setting.map(|(name, value)| json!([{ "name": name, "value": value }]));
        json!({ "id": id, "commandLine": line, "environmentSettings": settings })
    }

    #[test]
    fn a_job_is_described_by_what_its_tasks_have_in_common() {
        let numbered: Vec<Value> = [3, 10, 4, 11]
            .map(|number| {
                let number = number.to_string();
                task(&number, &format!("render --threads 1 f{number}.exr"), Some((INDEX, &number)))
            })
            .into();
        let expected = (Many::Numbers("3-4,10-11".to_owned()), "render --threads 1 f{}.exr".to_owned());
        assert_eq!(many(&numbered), Some(expected));
        let listed = [
            task("1", "x 'a b' -o 'a b.png'", Some((ENTRY, "a b"))),
            task("2", "x c -o c.png", Some((ENTRY, "c"))),
        ];
        let lines = Many::Lines(vec!["a b".to_owned(), "c".to_owned()]);
        assert_eq!(many(&listed), Some((lines, "x {} -o {}.png".to_owned())));
        assert_eq!(many(&[task("t", "x", None)]), Some((Many::One, "x".to_owned())));
        assert_eq!(many(&[task("1", "x", None), task("2", "y", None)]), None);
        assert_eq!(
            many(&[task("1", "x 1", Some((INDEX, "1"))), task("2", "y", Some((INDEX, "2")))]),
            None,
            "they differ in more"
        );
    }

    #[test]
    fn inputs_of_a_job_are_common_or_a_part_of_each_task() {
        let with = |entry: &str, from: &[&str]| {
            let mut task = task("1", "x", Some((ENTRY, entry)));
            task["resourceFiles"] = from.iter().map(|from| made::input(from)).collect();
            task
        };
        let tasks = [with("a.x", &["tools", "scenes/a.x"]), with("b.x", &["tools", "scenes/b.x"])];
        assert_eq!(inputs(&tasks).unwrap(), ["tools", "scenes/{}"]);
        assert_eq!(inputs(&[with("a", &["c/1"]), with("b", &["c/2"])]), Err(NotCopyable::Differ));
    }

    #[test]
    fn a_description_makes_the_same_job_and_is_a_command() {
        let spec = json!({ "poolInfo": { "poolId": "p" }, "priority": 7, "maxParallelTasks": -1,
            "commonEnvironmentSettings": [{ "name": "TEAM", "value": "a b" }] });
        let mut one = task("1", "x 1", Some((INDEX, "1")));
        one["constraints"] = json!({ "maxWallClockTime": "PT1M30S", "maxTaskRetryCount": 2 });
        let found = many(std::slice::from_ref(&one));
        let job = described(&spec, std::slice::from_ref(&one), found, Demand::default()).unwrap();
        assert_eq!(
            job.command(),
            "lote job submit --pool p --array 1 --priority 7 --retries 2 --time-limit 1m30s --env 'TEAM=a b' -- x {}"
        );
        let submission = job.submission("j", None).unwrap();
        assert_eq!((submission.priority, submission.command.join(" ")), (7, "x {}".to_owned()));
        one["resourceFiles"] = json!([{ "httpUrl": "https://h/x", "filePath": "x" }]);
        let found = many(std::slice::from_ref(&one));
        let refused = described(&spec, std::slice::from_ref(&one), found, Demand::default());
        assert_eq!(refused, Err(NotCopyable::HasMore));
    }
}
