//! `sshare`: each person's recent usage, which decides their position in the queue.

use super::{FORMAT, FairShareUsage, HELP, NO_HEADER, PARSABLE, PARSABLE_2, VERSION};
use crate::formats::accounting_table::{AccountingTable, ColumnWidths};
use crate::formats::user_names;
use crate::invocation::{self, SlurmCommand, SlurmInvocation};
use lote_jobs::submit::options::getopt::ValueKind::{Nothing, Value};
use lote_jobs::submit::options::getopt::{ignored, refused, works};
use std::collections::BTreeSet;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand {
    name: "sshare",
    options: &[
        refused("accounts", 'A', Value, "Lote tracks fair share per user, not per account"),
        works("all", 'a', Nothing, "shows all users"),
        FORMAT,
        HELP,
        ignored("long", 'l', Nothing, "there are no additional columns to show"),
        NO_HEADER,
        PARSABLE,
        PARSABLE_2,
        works("users", 'u', Value, "shows these users [default: only you]"),
        works("Users", 'U', Nothing, "lists only users, which is also the default"),
        VERSION,
    ],
    operands: "",
};

const COLUMNS: ColumnWidths = &[
    ("Account", -20),
    ("User", 10),
    ("RawShares", 10),
    ("NormShares", 11),
    ("RawUsage", 11),
    ("EffectvUsage", 13),
    ("FairShare", 10),
];

pub fn main(arguments: &[String]) -> ExitCode {
    COMMAND.run(arguments, report)
}

async fn report(invocation: SlurmInvocation) -> anyhow::Result<String> {
    let mut table = AccountingTable::new(&invocation, COLUMNS, "ALL")?;
    let client = invocation::client()?;
    let shares = FairShareUsage::fetch(&client).await?;

    let everyone: BTreeSet<_> =
        shares.people.iter().map(|share| share.person.clone()).chain([client.person()]).collect();
    let shown = match invocation.get_all("users") {
        names if !names.is_empty() => {
            names.iter().map(|name| Some(user_names::resolve_name(name))).collect()
        }
        _ if invocation.has("all") => everyone.clone(),
        _ => BTreeSet::from([client.person()]),
    };

    let total: u64 = shares.people.iter().map(|share| share.core_seconds).sum();
    for person in shown.iter().map(Option::as_deref) {
        table.add_row(|name| match name {
            "User" => person.unwrap_or("(key)").to_owned(),
            "RawShares" => "1".to_owned(),
            "NormShares" => format!("{:.6}", 1.0 / everyone.len() as f64),
            "RawUsage" => shares.used_by(person).to_string(),
            "EffectvUsage" => format!("{:.6}", shares.used_by(person) as f64 / total.max(1) as f64),
            "FairShare" => format!("{:.6}", shares.factor(person)),
            _ => String::new(),
        });
    }
    Ok(table.text)
}
