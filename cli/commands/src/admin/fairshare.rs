//! `lote fairshare`: the recent usage that orders the queue, and its settings.

use anyhow::{Context, ensure};
use lote_api::capacity::usage::{FairShare, FairShareChange, PersonShare};
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::output::{self, TableColumn};
use lote_types::parse::duration::Seconds;
use std::process::ExitCode;

const SECONDS_PER_HOUR: u64 = 3_600;

#[derive(Debug, clap::Subcommand)]
pub enum FairshareCommand {
    /// List each user's recent usage and the cores and GPUs that they are using now, in fair-share
    /// order.
    List {
        #[command(flatten)]
        common: ClientOptions,
    },
    /// Set the half-life of past usage and the weight of a GPU.
    Set {
        /// Half-life of past usage, in whole hours [default: 7d]
        #[arg(long, value_name = "TIME", required_unless_present = "gpu_cores")]
        half_life: Option<Seconds>,
        /// Number of cores that one GPU counts as [default: 16]
        #[arg(long, value_name = "N")]
        gpu_cores: Option<u32>,
        #[command(flatten)]
        common: ClientOptions,
    },
}

/// Formats a person's table row.
fn person_row(share: &PersonShare) -> Vec<String> {
    let name = share.person.as_deref().unwrap_or("(the account)").to_owned();
    let hours = share.core_seconds as f64 / SECONDS_PER_HOUR as f64;
    vec![name, format!("{hours:.1}"), format!("{:?}", share.cores), share.gpus.to_string()]
}

pub fn main(command: FairshareCommand) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async move {
        match command {
            FairshareCommand::List { common } => {
                let FairShare { people, .. } = client(&common)?.ask(routes::FAIR_SHARE).await?;

                let columns = [
                    TableColumn::Name("USER"),
                    TableColumn::Number("RECENT CORE HOURS"),
                    TableColumn::Number("CORES NOW"),
                    TableColumn::Number("GPUS NOW"),
                ];
                output::print_list(common.output, "people", &people, &columns, person_row)?;
            }
            FairshareCommand::Set { half_life, gpu_cores, common } => {
                let mut change = FairShareChange { half_life_hours: None, gpu_cores };
                if let Some(Seconds(seconds)) = half_life {
                    ensure!(
                        seconds > 0 && seconds % SECONDS_PER_HOUR == 0,
                        "--half-life must be a whole number of hours, such as 12h or 7d"
                    );
                    change.half_life_hours = Some(
                        (seconds / SECONDS_PER_HOUR)
                            .try_into()
                            .context("--half-life is too long")?,
                    );
                }

                let response = client(&common)?.call(routes::SET_FAIR_SHARE.body(&change)?).await?;
                let rules = response.json()?;
                let FairShare { half_life_hours, gpu_cores, .. } =
                    routes::FAIR_SHARE.decode(&rules)?;

                let text = format!(
                    "the weight of past usage is halved every {half_life_hours} hours, and one \
                     GPU counts as {gpu_cores} cores"
                );
                output::print_result(common.output, &rules, &text)?;
            }
        }

        Ok(ExitCode::SUCCESS)
    })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_person_has_a_line() {
        let anna = PersonShare {
            person: Some("anna".to_owned()),
            core_seconds: 5_400,
            cores: 2.0,
            gpus: 1,
        };
        assert_eq!(person_row(&anna), ["anna", "1.5", "2.0", "1"]);
        assert_eq!(person_row(&PersonShare::default())[0], "(the account)");
    }
}
