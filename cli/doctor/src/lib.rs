//! `lote doctor`: checks each machine with real tasks (`docs/reference/troubleshooting.md`).
//!
//! ```text
//! machines ─► checks ─► runner ─► a job on the machine ─► probes
//!               └─► report
//! ```
//!
//! The command is an ordinary client, and each probe is an ordinary task. So the caller gains no
//! rights, and a probe meets the same obstacles as the caller's jobs.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

mod checks;
mod find_machines;
mod probe_jobs;
pub mod probe_programs;
mod report;

use anyhow::anyhow;
use lote_client::async_runtime::block_on_current_thread;
use lote_client::common_options::{ClientOptions, client};
use lote_client::interrupts::Interrupts;
use lote_terminal::{Output, note, output};
use lote_types::spec::slurm::mail::{Mail, MailEvent};
use probe_jobs::ProbeRunner;
use report::{DoctorReport, Topic};
use std::pin::pin;
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub struct DoctorArguments {
    /// Check only these machines
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    host: Vec<String>,
    /// Check only the machines of this pool, and run the test tasks in that pool
    #[arg(long)]
    pool: Option<String>,
    /// Run only the checks for these topics
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    only: Vec<Topic>,
    /// Send a test mail from each machine to this address
    #[arg(long, value_name = "ADDRESS", value_parser = parse_mail)]
    mail: Option<Mail>,
    #[command(flatten)]
    common: ClientOptions,
}

fn parse_mail(address: &str) -> anyhow::Result<Mail> {
    let mail =
        Mail { to: vec![address.to_owned()], events: vec![MailEvent::Begin], ..Mail::default() };
    mail.check().map_err(|reason| anyhow!(reason))?;
    Ok(mail)
}

pub fn main(arguments: &DoctorArguments) -> anyhow::Result<ExitCode> {
    block_on_current_thread(run(arguments))?
}

async fn run(arguments: &DoctorArguments) -> anyhow::Result<ExitCode> {
    let client = client(&arguments.common)?;
    let cluster = find_machines::find(&client, arguments).await?;
    let runner = ProbeRunner::new(client);
    if Output::Stderr.is_terminal() {
        note!("running a few short tasks on each machine");
    }

    let mut interrupts = Interrupts::listen()?;
    let mut checking = pin!(checks::run_all(&runner, &cluster.machines, arguments));
    let mut findings = tokio::select! {
        findings = &mut checking => findings,
        code = interrupts.next() => {
            // Let the checks delete their jobs and folders, unless the user interrupts again.
            runner.interrupt();
            tokio::select! {
                _ = checking => {}
                _ = interrupts.next() => {}
            }
            return Ok(ExitCode::from(code));
        }
    };
    findings.extend(checks::cluster_status::check(&cluster.health, arguments));

    let report = DoctorReport::new(cluster.software, runner.client.person(), findings);
    output::print_result(
        arguments.common.output,
        &serde_json::to_value(&report)?,
        &report.render(),
    )?;
    let lacks_answers =
        runner.has_given_up() || cluster.machines.iter().any(|machine| machine.is_down);
    Ok(ExitCode::from(report.exit_code(lacks_answers)))
}
