//! Lote's extensions to Azure Batch for a task's process: output files, a warning signal before the
//! time limit, and a terminal.

use super::{ValidatedObject, checks};
use crate::api::batch::errors::Error;
use lote_types::model::{OutputTo, Terminal, WarnBefore};
use serde_json::{Map, Value, json};

/// Maximum length of a path in bytes, as on Linux.
const PATH_MAX: usize = 4_095;

/// Validates `outputTo`, `warnBefore` and `terminal`, and returns them in the form in which they
/// are stored and shown.
pub fn parse_extensions(
    task: &mut ValidatedObject,
    is_in_container: bool,
) -> Result<Map<String, Value>, Error> {
    let mut properties = Map::new();
    if let Some(destination) = task.object(OutputTo::MEMBER).map(output_to).transpose()? {
        if is_in_container {
            let reason = "the output of a task in a container cannot be redirected; it is written \
                to the task's directory";
            return Err(Error::property(&task.path(OutputTo::MEMBER), "", reason));
        }
        properties.insert(OutputTo::MEMBER.to_owned(), json!(destination));
    }

    if let Some(warning) = task.object(WarnBefore::MEMBER).map(warn_before).transpose()? {
        properties.insert(WarnBefore::MEMBER.to_owned(), json!(warning));
    }

    if let Some(terminal) = task.object(Terminal::MEMBER).map(terminal).transpose()? {
        if is_in_container || properties.contains_key(OutputTo::MEMBER) {
            let reason = "a task cannot have a terminal if it runs in a container or writes its \
                          output to files";
            return Err(Error::property(&task.path(Terminal::MEMBER), "", reason));
        }
        properties.insert(Terminal::MEMBER.to_owned(), json!(terminal));
    }

    Ok(properties)
}

fn terminal(mut terminal: ValidatedObject) -> Result<Terminal, Error> {
    let rows = terminal.integer("rows").unwrap_or(1);
    let columns = terminal.integer("columns").unwrap_or(1);
    let term = terminal.text("term").unwrap_or_default();
    checks::terminal(&terminal.path, rows, columns, term)
}

fn output_to(mut object: ValidatedObject) -> Result<OutputTo, Error> {
    let append = object.boolean("append").unwrap_or(false);
    let mut path = |name: &str| {
        let Some(path) = object.text(name) else { return Ok(None) };
        let path = object.without_nul(name, path)?;

        let invalid = |reason: String| Err(Error::property(&object.path(name), &path, reason));
        if !path.starts_with('/') || path.ends_with('/') {
            return invalid("it must be the absolute path of a file".to_owned());
        }
        if path.len() > PATH_MAX {
            return invalid(format!("it is longer than {PATH_MAX} bytes"));
        }
        Ok(Some(path))
    };
    Ok(OutputTo { stdout: path("stdout")?, stderr: path("stderr")?, append })
}

fn warn_before(mut warning: ValidatedObject) -> Result<WarnBefore, Error> {
    let signal = warning.required_text("signal")?;
    let seconds = warning.integer("seconds").unwrap_or(0);
    let shell_only = warning.boolean("shellOnly").unwrap_or(false);
    checks::warning(&warning.path, signal, seconds, shell_only)
}

#[cfg(test)]
mod tests {
    use crate::api::batch::requests::task::add;
    use serde_json::{Value, json};

    fn others(more: &Value) -> Result<String, String> {
        let mut task = json!({ "id": "t", "commandLine": "true" });
        let task_members = task.as_object_mut().unwrap();
        let more = more.as_object().unwrap();
        task_members.extend(more.clone());
        let added = add(task.to_string().as_bytes());
        added.map(|task| task.spec.others.as_str().to_owned()).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn members_are_kept_as_their_types_have_them() {
        assert_eq!(others(&json!({})), Ok(String::new()));
        let both = json!({
            "outputTo": { "stdout": "/x/{}.out", "stderr": "/dev/null" },
            "warnBefore": { "signal": "USR2", "seconds": 90 },
        });
        let kept = r#"{"outputTo":{"append":false,"stderr":"/dev/null","stdout":"/x/{}.out"},"warnBefore":{"seconds":90,"shellOnly":false,"signal":"USR2"}}"#;
        assert_eq!(others(&both), Ok(kept.to_owned()));
        let terminal = json!({ "terminal": { "columns": 80, "rows": 24, "term": "xterm" } });
        assert_eq!(others(&terminal), Ok(terminal.to_string()));
    }

    #[test]
    fn what_no_host_could_do_is_refused() {
        let container = json!({ "imageName": "busybox" });
        for (wrong, why) in [
            (json!({ "outputTo": { "stdout": "x.out" } }), "outputTo.stdout"),
            (json!({ "outputTo": { "stderr": "/x/" } }), "outputTo.stderr"),
            (json!({ "outputTo": { "stdout": "/x\0" } }), "NUL"),
            (
                json!({ "outputTo": { "stdout": "/x" }, "containerSettings": container }),
                "container",
            ),
            (json!({ "terminal": { "rows": 0, "columns": 80 } }), "terminal.rows"),
            (json!({ "terminal": { "rows": 1, "columns": 1, "term": "a b" } }), "terminal.term"),
            (
                json!({ "terminal": { "rows": 1, "columns": 1 }, "containerSettings": container }),
                "container",
            ),
            (json!({ "warnBefore": { "signal": "USR9", "seconds": 1 } }), "USR9"),
            (json!({ "warnBefore": { "signal": "USR1", "seconds": 65_536 } }), "65535"),
        ] {
            let said = others(&wrong).unwrap_err();
            assert!(said.contains(why), "{said}");
        }
    }
}
