//! A job as people describe it: in a form, or by `lote job submit`. Pure.

use crate::api::made;
use lote_shared::model::{Demand, FILES_METADATA};
use lote_shared::typed::duration::Seconds;
use lote_shared::typed::lists::List;
use lote_shared::typed::numbers::Numbers;
use lote_shared::typed::shell;
use serde_json::{Value, json};

/// What a task has its line in.
pub const ENTRY: &str = "LOTE_ENTRY";
/// What a task has its number in.
pub const INDEX: &str = "LOTE_ARRAY_INDEX";
/// Tasks that are made one by one.
const FEW_MAX: u64 = 100_000;
/// Longest name of a task, in letters.
const NAME_MAX: usize = 1_000;

/// What stands for a task each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Many {
    #[default]
    One,
    /// As they are typed, e.g. `1-100`.
    Numbers(String),
    Lines(Vec<String>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewJob {
    /// Empty: it gets one.
    pub id: String,
    pub pool: String,
    /// Of the command, as nodes have them.
    pub words: Vec<String>,
    pub many: Many,
    pub priority: i16,
    /// 0 is 1.
    pub slots: u16,
    pub retries: i32,
    pub limit_s: Option<u64>,
    pub max_parallel: Option<u32>,
    pub request: Demand,
    pub variables: Vec<(String, String)>,
    /// As [`made::input`] takes them.
    pub inputs: Vec<String>,
    /// Patterns of files that are stored, and the container.
    pub stores: (Vec<String>, String),
}

/// The tasks of a job, as the interface takes them.
#[derive(Debug, PartialEq)]
pub enum Tasks {
    Array(Value),
    Few(Vec<Value>),
}

impl NewJob {
    /// The options that commands for jobs have in common.
    pub fn options(&self) -> Vec<String> {
        let Demand { resources, memory_growth, limits, .. } = &self.request;
        let number = |number: i64, usual: i64| (number != usual).then(|| number.to_string());
        let mut options = vec![
            ("--pool", Some(self.pool.clone())),
            ("--priority", number(self.priority.into(), 0)),
            ("--slots", number(self.slots.max(1).into(), 1)),
            ("--cores", number(resources.cores.into(), 0)),
            ("--memory", (resources.memory_mib > 0).then(|| format!("{}M", resources.memory_mib))),
            ("--gpus", number(resources.gpus.into(), 0)),
            ("--retry-memory", (*memory_growth > 1).then(|| format!("x{memory_growth}"))),
            ("--needs", Some(limits.join(",")).filter(|limits| !limits.is_empty())),
            ("--retries", number(self.retries.into(), 0)),
            ("--time-limit", self.limit_s.map(|seconds| Seconds(seconds).to_string())),
        ];
        options.extend(self.variables.iter().map(|(name, value)| ("--env", Some(format!("{name}={value}")))));
        options.extend(self.inputs.iter().map(|input| ("--input", Some(input.clone()))));
        let given = options.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
        given.flatten().collect()
    }

    /// The command that makes it.
    pub fn command(&self) -> String {
        let mut own = Vec::new();
        let mut option = |name: &str, value: String| own.extend([name.to_owned(), value]);
        if !self.id.is_empty() {
            option("--id", self.id.clone());
        }
        if let Many::Numbers(numbers) = &self.many {
            option("--array", numbers.clone());
        }
        let (patterns, container) = &self.stores;
        patterns.iter().for_each(|pattern| option("--store", pattern.clone()));
        if !patterns.is_empty() && container != made::RESULTS {
            option("--store-in", container.clone());
        }
        if let Some(most) = self.max_parallel {
            option("--max-parallel", most.to_string());
        }
        let mut words = ["lote", "job", "submit"].map(str::to_owned).to_vec();
        let options = self.options();
        // The pool comes first.
        let (pool, others) = options.split_at(2);
        words.extend(pool.iter().chain(&own).chain(others).cloned());
        words.push("--".to_owned());
        words.extend(self.words.iter().cloned());
        if let Many::Lines(lines) = &self.many {
            words.push(":::".to_owned());
            words.extend(lines.iter().cloned());
        }
        shell::pasted(&words)
    }

    /// As `POST /jobs` takes it, without an id.
    pub fn job(&self) -> Value {
        let mut job = json!({ "poolInfo": { "poolId": self.pool }, "priority": self.priority });
        if let Some(most) = self.max_parallel {
            job["maxParallelTasks"] = most.into();
        }
        if !self.variables.is_empty() {
            let pairs = self.variables.iter().map(|(name, value)| json!({ "name": name, "value": value }));
            job["commonEnvironmentSettings"] = pairs.collect();
        }
        if let Some(files) = self.inputs.iter().find(|input| input.starts_with(made::FILES_PREFIX)) {
            job["metadata"] = json!([{ "name": FILES_METADATA, "value": files }]);
        }
        job
    }

    /// What each of its tasks is like.
    pub fn task(&self) -> Value {
        let mut task = json!({
            "commandLine": shell::join(&self.words),
            "requiredSlots": self.slots.max(1),
            "constraints": { "maxTaskRetryCount": self.retries },
        });
        if let Some(seconds) = self.limit_s {
            task["constraints"]["maxWallClockTime"] = format!("PT{seconds}S").into();
        }
        if !self.inputs.is_empty() {
            task["resourceFiles"] = self.inputs.iter().map(|input| made::input(input)).collect();
        }
        task
    }

    /// `stores`: their output files. An error says what is wrong with the numbers.
    pub fn tasks(&self, stores: Option<Value>) -> Result<Tasks, String> {
        let mut like = self.task();
        if let Some(stores) = stores {
            like["outputFiles"] = stores;
        }
        let one = |id: &str, words: &[String], setting: Option<(&str, &str)>| {
            let mut task = like.clone();
            made::fill_stores(&mut task, id);
            task["id"] = id.into();
            task["commandLine"] = shell::join(words).into();
            if let Some((name, value)) = setting {
                task["environmentSettings"] = json!([{ "name": name, "value": value }]);
                made::fill_inputs(&mut task, value);
            }
            task
        };
        Ok(match &self.many {
            Many::One => Tasks::Few(vec![one("1", &self.words, None)]),
            Many::Numbers(text) => {
                let numbers: Numbers = text.parse()?;
                match numbers.ranges() {
                    [range] if numbers.width() == 0 => Tasks::Array(
                        json!({ "first": range.first, "last": range.last, "step": range.step, "task": like }),
                    ),
                    _ if numbers.count() > FEW_MAX => {
                        return Err(format!(
                            "these are more than {FEW_MAX} tasks; write them as one range, e.g. 1-200000"
                        ));
                    }
                    ranges => {
                        let numbered = numbers.texts(ranges).map(|number| {
                            let words: Vec<String> =
                                self.words.iter().map(|word| word.replace("{}", &number)).collect();
                            one(&number, &words, Some((INDEX, &number)))
                        });
                        Tasks::Few(numbered.collect())
                    }
                }
            }
            Many::Lines(lines) => {
                let entries = lines.iter().map(|line| vec![line.clone()]).collect();
                let list = List { command: self.words.clone(), entries, is_plain: false };
                let listed = (1_u64..).zip(list.entries()).map(|(number, entry)| {
                    let mut task = one(&number.to_string(), &entry.command, Some((ENTRY, &entry.name)));
                    task["displayName"] = entry.name.chars().take(NAME_MAX).collect::<String>().into();
                    task
                });
                Tasks::Few(listed.collect())
            }
        })
    }
}
