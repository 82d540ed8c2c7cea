//! The commands that only report: views of usage, fair shares and limits in Slurm's words.

pub mod sacctmgr;
pub mod seff;
pub mod sprio;
pub mod sshare;
pub mod sstat;

use lote_api::capacity::usage::{FairShare, PersonShare};
use lote_api::routes;
use lote_client::Client;
use lote_jobs::submit::options::getopt::ValueKind::{Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, works};

const FORMAT: OptionSpec = works("format", 'o', Value, "the columns to print");
const HELP: OptionSpec = works("help", ' ', Nothing, "lists the supported options");
const NO_HEADER: OptionSpec = works("noheader", 'n', Nothing, "omits the header");
const PARSABLE: OptionSpec = works("parsable", 'p', Nothing, "ends each column with `|`");
const PARSABLE_2: OptionSpec = works("parsable2", 'P', Nothing, "separates columns with `|`");
const VERSION: OptionSpec =
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with");

/// The recent usage that decides the fair-share order.
#[derive(Debug)]
struct FairShareUsage {
    people: Vec<PersonShare>,
}

impl FairShareUsage {
    async fn fetch(client: &Client) -> anyhow::Result<FairShareUsage> {
        let FairShare { people, .. } = client.ask(routes::FAIR_SHARE).await?;
        Ok(FairShareUsage { people })
    }

    fn used_by(&self, person: Option<&str>) -> u64 {
        self.people
            .iter()
            .find(|share| share.person.as_deref() == person)
            .map_or(0, |share| share.core_seconds)
    }

    /// The fair-share factor, as in Slurm: 1 for the person with the least usage, and lower for
    /// each following rank.
    fn factor(&self, person: Option<&str>) -> f64 {
        let used = self.used_by(person);
        1.0 - self.people.iter().filter(|share| share.core_seconds < used).count() as f64
            / self.people.len().max(1) as f64
    }
}
