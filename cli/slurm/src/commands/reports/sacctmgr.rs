//! `sacctmgr show`: users, accounts and limits. Any name is a valid account, so a user has the
//! accounts that their jobs have named.

use super::{HELP, NO_HEADER, PARSABLE, PARSABLE_2, VERSION};
use crate::formats::accounting_table::{AccountingTable, ColumnWidths};
use crate::formats::user_names;
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use crate::partitions;
use crate::selection::admits;
use anyhow::{Context, bail};
use lote_api::job_status::job_filter::{QueueFilter, TaskDetail};
use lote_client::Client;
use lote_jobs::submit::options::getopt::ValueKind::Nothing;
use lote_jobs::submit::options::getopt::{ignored, works};
use lote_steps::inherited_environment::variable;
use std::collections::BTreeSet;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand {
    name: "sacctmgr",
    options: &[
        works("associations", 's', Nothing, "prints one line for each of a user's accounts"),
        HELP,
        ignored("immediate", 'i', Nothing, "`sacctmgr` makes no changes in Lote"),
        NO_HEADER,
        PARSABLE,
        PARSABLE_2,
        ignored("quiet", 'Q', Nothing, "`sacctmgr` prints no informational messages"),
        ignored("readonly", 'r', Nothing, "`sacctmgr` makes no changes in Lote"),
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
const COLUMNS: ColumnWidths = &[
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

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, report)
}

async fn report(invocation: SlurmInvocation) -> anyhow::Result<String> {
    let abbreviates =
        |word: &str, keyword: &str| word.len() > 1 && keyword.starts_with(&word.to_lowercase());
    let (entity, conditions) = match &invocation.operands[..] {
        [verb, entity, rest @ ..] if abbreviates(verb, "show") || abbreviates(verb, "list") => {
            (entity, rest)
        }
        _ => bail!(
            "only `sacctmgr show` is supported, because Lote has no account or QOS hierarchies; \
             use `lote person` and `lote limit` to manage users and limits"
        ),
    };

    let (entity, default_format) = ENTITIES
        .into_iter()
        .find(|(name, _)| abbreviates(entity, name))
        .with_context(|| format!("cannot list `{entity}`; usage: sacctmgr {}", COMMAND.operands))?;

    let mut with_associations = entity == "associations" || invocation.has("associations");
    let mut format = None;
    let mut users = Vec::new();
    let mut accounts = Vec::new();
    let mut qos = Vec::new();
    for word in conditions {
        let (name, value) = word.split_once('=').unwrap_or((entity, word));
        let name = if abbreviates(name, "names") { entity } else { name };
        let values = value.split(',').map(str::to_owned);
        match word.to_lowercase().as_str() {
            "where" | "tree" => {}
            "withassoc" => with_associations = true,
            _ if abbreviates(name, "format") => format = Some(value),
            _ if abbreviates(name, "users") => users.extend(values),
            _ if abbreviates(name, "accounts") => accounts.extend(values),
            _ if abbreviates(name, "qos") => qos.extend(values),
            _ if abbreviates(name, "clusters") => {}
            _ => bail!("Unknown condition: {word}; usage: sacctmgr {}", COMMAND.operands),
        }
    }

    let mut table = AccountingTable::new(
        &invocation,
        COLUMNS,
        format.unwrap_or(if with_associations { ASSOCIATIONS } else { default_format }),
    )?;

    let client = invocation::client()?;
    let limits = partitions::limits_as_tres(&partitions::fetch(&client).await?.each);
    let associations = if ["qos", "clusters"].contains(&entity) {
        [Default::default()].into()
    } else {
        fetch_associations(&client, users).await?
    };

    let selected = associations
        .iter()
        .filter(|(_, account)| admits(&accounts, account) && admits(&qos, "normal"));
    let lines: BTreeSet<(&str, &str)> = selected
        .filter_map(|(user, account)| match entity {
            "accounts" if account.is_empty() => None,
            "accounts" if !with_associations => Some(("", &**account)),
            "users" if !with_associations => Some((&**user, "")),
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
        table.add_row(|name| cell(name).to_owned());
    }
    Ok(table.text)
}

/// Pairs of user and account. A user who has named no account has one pair with an empty name.
async fn fetch_associations(
    client: &Client,
    users: Vec<String>,
) -> anyhow::Result<BTreeSet<(String, String)>> {
    let jobs = client
        .jobs(
            QueueFilter { users: users.clone(), ..QueueFilter::default() }.with(TaskDetail::Counts),
        )
        .await?;

    let from_jobs = jobs.into_jobs().filter_map(|job| {
        job.slurm
            .map(|slurm_options| (job.owner.unwrap_or(slurm_options.user), slurm_options.account))
    });
    let from_caller = Some((user_names::caller_name(client), variable("SBATCH_ACCOUNT")))
        .filter(|(me, _)| admits(&users, me));
    let pairs: BTreeSet<(String, Option<String>)> = from_jobs.chain(from_caller).collect();

    let has_account =
        |user: &String| pairs.iter().any(|(other, account)| other == user && account.is_some());
    let listed = pairs.iter().filter(|(user, account)| account.is_some() || !has_account(user));
    Ok(listed.map(|(user, account)| (user.clone(), account.clone().unwrap_or_default())).collect())
}
