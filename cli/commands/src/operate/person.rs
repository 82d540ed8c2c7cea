//! `lote person`: the people who use the cluster.

use lote_api::people::{PATH, PersonView, Removal};
use lote_client::options::{ClientOptions, client};
use lote_client::part;
use lote_terminal::output::{self, plain};
use lote_types::words::size;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum Person {
    /// List the people who have signed in, with their open jobs, waiting tasks and stored files.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Shut out a person who has left: end their logins, links, schedules and jobs. Their files
    /// stay.
    Remove {
        /// User name of the person
        user: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Let a removed user name sign in again.
    Allow {
        /// User name of the person
        user: String,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: Person) -> anyhow::Result<ExitCode> {
    lote_client::runtime::block_on(async move {
        match command {
            Person::List { common } => {
                let people: Vec<PersonView> =
                    serde_json::from_value(client(&common)?.get(PATH).await?)?;
                output::say(common.output, &json!({ "people": people }), &table(&people))?;
            }
            Person::Remove { user, common } => {
                let answer = client(&common)?
                    .post(&format!("{PATH}/{}/remove", part(&user)), &json!({}))
                    .await?;
                let removal: Removal = serde_json::from_slice(&answer)?;

                let Removal { has_signed_in, logins, schedules, jobs, containers } = removal;
                if !has_signed_in {
                    eprintln!(
                        "lote: `{user}` had never signed in; `lote person list` shows the names"
                    );
                }

                let text = format!(
                    "{user} is shut out. Ended: logins {logins}, schedules {schedules}, jobs \
                     {jobs}, containers' links {containers}"
                );
                output::say(common.output, &json!(removal), &text)?;
            }
            Person::Allow { user, common } => {
                client(&common)?.post(&format!("{PATH}/{}/allow", part(&user)), &json!({})).await?;
                output::say(
                    common.output,
                    &json!({ "allowed": user }),
                    &format!("{user} may sign in"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

fn table(people: &[PersonView]) -> String {
    let row = |person: &PersonView| {
        vec![
            plain(&person.name),
            if person.is_removed { "removed" } else { "allowed" }.to_owned(),
            person.open_jobs.to_string(),
            person.waiting_tasks.to_string(),
            size(person.stored_bytes),
        ]
    };

    let headings = ["PERSON", "STATE", "OPEN JOBS", "WAITING TASKS", "STORAGE"];
    output::table(&headings, &people.iter().map(row).collect::<Vec<_>>())
}
