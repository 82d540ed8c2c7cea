//! Writes `docs/reference/errors.md` and `docs/reference/sizes.md` from the code's tables and
//! constants: `cargo xtask docs`.

use super::batch::requests::{pool, task};
use super::{batch, blob};
use expect_test::expect_file;
use lote_api::command_codes::CommandCode;
use lote_api::size_limits;
use lote_core::state;
use lote_core::state::members;
use lote_core::state::people::quotas::Quota;

const COMMAND_CODES_INTRODUCTION: &str = r#"
## The `lote` command

With `--output json`, a command follows each error on standard error with one line of JSON:

```json
{"error":{"code":"JobNotFound","message":"there is no job `fit` (JobNotFound)"}}
```

Compare the `code`, because messages may change. A command that continues with other jobs after an
error adds the member `job`. A note that has a code comes as `{"note":{…}}`. If the answer on
standard output says what is wrong, such as the failed tasks of `lote job wait`, the exit code is 1
and there is no error line.

An error that the cluster reports keeps its code, usually one of those above. The command's own
codes are:

| code | |
| --- | --- |
"#;

#[test]
fn the_manual_has_all_errors() {
    let mut page = "# Errors\n\nWritten by `cargo xtask docs`. \
                    [Troubleshooting](../troubleshooting.md#errors-of-the-interfaces) explains \
                    the common ones. The body of an error has its code, a sentence and the exact \
                    reason. Clients retry `ServerBusy` automatically.\n\n## Batch interface\n\n| \
                    code | status | |\n| --- | ---: | --- |\n"
        .to_owned();
    for code in batch::errors::Code::ALL {
        page.push_str(&format!(
            "| `{}` | {} | {} |\n",
            code.as_str(),
            code.status(),
            code.sentence()
        ));
    }
    page.push_str("\n## Blob interface\n\n| code | status | |\n| --- | ---: | --- |\n");
    for code in blob::error::Code::ALL {
        page.push_str(&format!(
            "| `{}` | {} | {} |\n",
            code.name(),
            code.status().as_u16(),
            code.sentence()
        ));
    }
    page.push_str(COMMAND_CODES_INTRODUCTION);
    for code in CommandCode::ALL {
        page.push_str(&format!("| `{}` | {} |\n", code.as_str(), code.meaning()));
    }
    expect_file!["../../../docs/reference/errors.md"].assert_eq(&page);
}

#[test]
fn the_manual_has_all_sizes() {
    const MIB: u64 = 1024 * 1024;
    let number = |number: u64| {
        let digits = number.to_string();
        let groups: Vec<&str> = digits
            .as_bytes()
            .rchunks(3)
            .rev()
            .map(|group| str::from_utf8(group).unwrap())
            .collect();
        groups.join(" ")
    };
    let quota = |quota: Quota| {
        quota.by_default().map_or_else(|| "any amount".to_owned(), |most| number(most.into()))
    };
    let rows = [
        ("pools per account", number(state::POOLS_MAX as u64)),
        ("nodes per pool", number(pool::NODES_MAX.unsigned_abs())),
        ("task slots per node", number(pool::SLOTS_MAX.unsigned_abs())),
        (
            "active jobs and schedules per account, not counting those of signed-in users",
            number(state::JOBS_ACTIVE_MAX.into()),
        ),
        ("unfinished jobs and schedules per user (limit `open-jobs`)", quota(Quota::OpenJobs)),
        ("waiting tasks per user (limit `waiting-tasks`)", quota(Quota::WaitingTasks)),
        ("stored files per user (limit `storage`)", quota(Quota::Storage)),
        ("shells per user at one coordinator (limit `shells`)", quota(Quota::Shells)),
        (
            "forwarded connections per user at one coordinator (limit `connections`)",
            quota(Quota::Connections),
        ),
        ("signed-in users", number(state::people::known_people::PEOPLE_MAX as u64)),
        ("tasks added by one API request", number(task::COLLECTION_MAX as u64)),
        ("tasks in an array (`--array`)", number(state::ARRAY_MAX.into())),
        ("tasks created from lists (`:::`)", number(size_limits::LIST_TASKS_MAX as u64)),
        (
            "lines of `--each` or `--table`, without the header",
            number(size_limits::LIST_ROWS_MAX as u64),
        ),
        ("a script for `sbatch`", format!("{} MiB", size_limits::SCRIPT_BYTES_MAX / MIB)),
        (
            "standard input of a submission, including for `--each -`",
            format!("{} MiB", size_limits::INPUT_BYTES_MAX / MIB),
        ),
        (
            "a file given to `--each`, `--table`, `::::` or `--env-file`",
            format!("{} MiB", number(size_limits::LIST_FILE_BYTES_MAX / MIB)),
        ),
        (
            "a pipe given to `--env-file` or `--config`",
            format!("{} MiB", size_limits::TEXT_FILE_BYTES_MAX / MIB),
        ),
        ("nodes of a multi-instance task", number(state::INSTANCES_MAX.into())),
        (
            "a task with all its files and settings",
            format!("{} KiB", state::command::SIZE_MAX / 1024),
        ),
        ("a request to the Batch API", format!("{} MiB", batch::BODY_MAX as u64 / MIB)),
        ("applications per account", number(state::APPLICATIONS_MAX as u64)),
        ("packages per application", number(state::PACKAGES_MAX as u64)),
        ("coordinators", number(members::COORDINATORS_MAX as u64)),
        ("coordinators and workers", number(members::MEMBERS_MAX as u64)),
        ("join tokens", number(members::TOKENS_MAX as u64)),
        ("access tokens per account", number(state::access_tokens::TOKENS_MAX as u64)),
        ("certificates per account", number(state::certificates::CERTIFICATES_MAX as u64)),
        (
            "a blob that is written by one request",
            format!("{} MiB", number(blob::blobs::PUT_MAX / MIB)),
        ),
        ("one block of a blob", format!("{} MiB", number(blob::blocks::BLOCK_MAX / MIB))),
        ("blocks per blob", number(blob::xml::BLOCKS_MAX as u64)),
        (
            "metadata of a blob or container",
            format!("{} KiB", blob::request_context::METADATA_MAX / 1024),
        ),
        (
            "uncommitted blocks per blob, across all uploads",
            number(state::blobs::STAGED_MAX as u64),
        ),
    ];
    let mut page = "# Sizes\n\nWritten by `cargo xtask docs`. Lote refuses a request that exceeds \
                    one of these limits.\n\n| | at most |\n| --- | ---: |\n"
        .to_owned();
    rows.iter().for_each(|(what, most)| page.push_str(&format!("| {what} | {most} |\n")));
    expect_file!["../../../docs/reference/sizes.md"].assert_eq(&page);
}
