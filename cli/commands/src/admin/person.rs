//! `lote person`: the people who use the cluster.

use lote_api::access::people::{PersonRemoval, PersonView};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::note;
use lote_terminal::output::{self, plain};
use lote_types::format::size;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub enum PersonCommand {
    /// List the users who have signed in, with their unfinished jobs, waiting tasks and stored
    /// files.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Revoke a user's access. This invalidates their logins and links, ends their schedules, and
    /// cancels their jobs. Their files are kept.
    Remove {
        /// Name of the user
        user: String,
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Let a removed user sign in again.
    Allow {
        /// Name of the user
        user: String,
        #[command(flatten)]
        common: ClientOptions,
    },
}

pub fn main(command: PersonCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            PersonCommand::List { common } => {
                let people = client(&common)?.ask(routes::LIST_PEOPLE).await?;
                output::print_result(
                    common.output,
                    &json!({ "people": people }),
                    &render_table(&people),
                )?;
            }
            PersonCommand::Remove { user, common } => {
                let removal = client(&common)?.ask(routes::REMOVE_PERSON.at([&user])).await?;

                let PersonRemoval { has_signed_in, logins, schedules, jobs, containers } = removal;
                if !has_signed_in {
                    note!("`{user}` has never signed in; check the name with `lote person list`");
                }

                let text = format!(
                    "{user} can no longer sign in. Logins revoked: {logins}. Schedules ended: \
                     {schedules}. Jobs cancelled: {jobs}. Storage containers whose download \
                     links were revoked: {containers}"
                );
                output::print_result(common.output, &json!(removal), &text)?;
            }
            PersonCommand::Allow { user, common } => {
                client(&common)?.call(routes::ALLOW_PERSON.at([&user])).await?;
                output::print_result(
                    common.output,
                    &json!({ "allowed": user }),
                    &format!("{user} may sign in"),
                )?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

fn render_table(people: &[PersonView]) -> String {
    let row = |person: &PersonView| {
        vec![
            plain(&person.name),
            if person.is_removed { "removed" } else { "allowed" }.to_owned(),
            person.open_jobs.to_string(),
            person.waiting_tasks.to_string(),
            size(person.stored_bytes),
        ]
    };

    let headings = ["USER", "STATE", "UNFINISHED JOBS", "WAITING TASKS", "STORAGE"];
    output::table(&headings, &people.iter().map(row).collect::<Vec<_>>())
}
