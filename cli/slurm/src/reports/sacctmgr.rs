//! `sacctmgr show`: users, accounts and limits. Any name is a valid account, so a user has the
//! accounts that their jobs have named.

use super::{HELP, NO_HEADER, PARSABLE, PARSABLE_2, VERSION};
use crate::call::{self, Call, Command};
use crate::selection::admits;
use crate::table::{Columns, Table};
use crate::{machines, user};
use anyhow::{Context, bail};
use lote_api::filter::{JobFilter, TaskDetail};
use lote_client::Client;
use lote_jobs::submit::getopt::Takes::Nothing;
use lote_jobs::submit::getopt::{ignored, works};
use lote_steps::environment::variable;
use std::collections::BTreeSet;
use std::process::ExitCode;

pub const COMMAND: Command = Command {
    name: "sacctmgr",
    options: &[
        works("associations", 's', Nothing, "a line for each account of a user"),
        HELP,
        ignored("immediate", 'i', Nothing, "it changes nothing"),
        NO_HEADER,
        PARSABLE,
        PARSABLE_2,
        ignored("quiet", 'Q', Nothing, "it prints only the table"),
        ignored("readonly", 'r', Nothing, "it changes nothing"),
        VERSION,
    ],
    operands: "show associations|users|accounts|qos|clusters [user=NAME] [account=NAME] \
               [format=COLUMNS]",
};

const ASSOCIATIONS: &str = "Cluster,Account,User,Partition,Share,GrpTRES%30,QOS";
/// Each entity with its default columns.
const ENTITIES: [(&str, &str); 5] = [
    ("associations", ASSOCIATIONS),
    ("accounts", "Account,Description,Organization"),
    ("clusters", "Cluster,Share,QOS"),
    ("qos", "Name,Priority,MaxTRESPU%30"),
    ("users", "User,DefaultAccount"),
];
/// The known columns and their widths. The columns for limits that Lote lacks stay empty.
const COLUMNS: Columns = &[
    ("Account", 10),
    ("Cluster", 10),
    ("DefaultAccount", 10),
    ("DefaultQOS", 9),
    ("Description", 20),
    ("Fairshare", 9),
    ("Flags", 20),
    ("GrpJobs", 7),
    ("GrpSubmit", 9),
    ("GrpTRES", 13),
    ("GrpTRESMins", 13),
    ("GrpWall", 11),
    ("MaxJobs", 7),
    ("MaxJobsPU", 9),
    ("MaxSubmit", 9),
    ("MaxSubmitPU", 11),
    ("MaxTRES", 13),
    ("MaxTRESPerUser", 13),
    ("MaxTRESPU", 13),
    ("MaxWall", 11),
    ("Name", 10),
    ("Organization", 20),
    ("Partition", 10),
    ("Priority", 10),
    ("QOS", 20),
    ("Share", 9),
    ("User", 10),
];

pub fn main(words: &[String]) -> ExitCode {
    COMMAND.run(words, report)
}

async fn report(call: Call) -> anyhow::Result<String> {
    let is = |word: &str, whole: &str| word.len() > 1 && whole.starts_with(&word.to_lowercase());
    let (entity, conditions) = match &call.operands[..] {
        [verb, entity, rest @ ..] if is(verb, "show") || is(verb, "list") => (entity, rest),
        _ => bail!(
            "only `sacctmgr show` is supported, as there are no trees of accounts or QOS; `lote \
             person` and `lote limit` make changes"
        ),
    };

    let (entity, usual) =
        ENTITIES.into_iter().find(|(name, _)| is(entity, name)).with_context(|| {
            format!("there is no list of `{entity}`; write sacctmgr {}", COMMAND.operands)
        })?;

    let mut with_all = entity == "associations" || call.has("associations");
    let mut format = None;
    let mut users = Vec::new();
    let mut accounts = Vec::new();
    let mut qos = Vec::new();
    for word in conditions {
        let (name, value) = word.split_once('=').unwrap_or((entity, word));
        let name = if is(name, "names") { entity } else { name };
        let values = value.split(',').map(str::to_owned);
        match word.to_lowercase().as_str() {
            "where" | "tree" => {}
            "withassoc" => with_all = true,
            _ if is(name, "format") => format = Some(value),
            _ if is(name, "users") => users.extend(values),
            _ if is(name, "accounts") => accounts.extend(values),
            _ if is(name, "qos") => qos.extend(values),
            _ if is(name, "clusters") => {}
            _ => bail!("Unknown condition: {word}; write sacctmgr {}", COMMAND.operands),
        }
    }

    let mut table =
        Table::new(&call, COLUMNS, format.unwrap_or(if with_all { ASSOCIATIONS } else { usual }))?;

    let client = call::client()?;
    let limits = machines::tres(&machines::ask(&client).await?.each);
    let all = if ["qos", "clusters"].contains(&entity) {
        [Default::default()].into()
    } else {
        associations(&client, users).await?
    };

    let selected =
        all.iter().filter(|(_, account)| admits(&accounts, account) && admits(&qos, "normal"));
    let lines: BTreeSet<(&str, &str)> = selected
        .filter_map(|(user, account)| match entity {
            "accounts" if account.is_empty() => None,
            "accounts" if !with_all => Some(("", &**account)),
            "users" if !with_all => Some((&**user, "")),
            _ => Some((&**user, &**account)),
        })
        .collect();

    for (user, account) in lines {
        let cell = |name: &str| match (name, entity) {
            ("Account", _) | ("Name", "accounts") => account,
            ("User", _) | ("Name", "users") => user,
            ("Cluster", _) | ("Name", "clusters") => "lote",
            ("QOS" | "DefaultQOS" | "Name", _) => "normal",
            ("Share" | "Fairshare", _) => "1",
            ("Priority", "qos") => "0",
            ("GrpTRES", "associations" | "users") | ("MaxTRESPU" | "MaxTRESPerUser", _) => &limits,
            _ => "",
        };
        table.add(|name| cell(name).to_owned());
    }
    Ok(table.text)
}

/// Pairs of user and account. A user who has named no account has one pair with an empty name.
async fn associations(
    client: &Client,
    users: Vec<String>,
) -> anyhow::Result<BTreeSet<(String, String)>> {
    let jobs = client
        .jobs(JobFilter { users: users.clone(), ..JobFilter::default() }.with(TaskDetail::Counts))
        .await?;

    let of_jobs = jobs
        .into_jobs()
        .filter_map(|job| job.slurm.map(|order| (job.owner.unwrap_or(order.user), order.account)));
    let own =
        Some((user::me(client), variable("SBATCH_ACCOUNT"))).filter(|(me, _)| admits(&users, me));
    let all: BTreeSet<(String, Option<String>)> = of_jobs.chain(own).collect();

    let has_account =
        |user: &String| all.iter().any(|(other, account)| other == user && account.is_some());
    let kept = all.iter().filter(|(user, account)| account.is_some() || !has_account(user));
    Ok(kept.map(|(user, account)| (user.clone(), account.clone().unwrap_or_default())).collect())
}
