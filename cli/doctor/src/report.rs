//! The outcomes of the checks, as text and as JSON. Pure.

use lote_terminal::output::one_line;
use lote_types::typed::hostlist::sort_key;
use serde::{Deserialize, Serialize, Serializer};

/// The exit code if a machine did not answer in time, or none could be checked.
const INCOMPLETE: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Topic {
    Gpu,
    Network,
    Mpi,
    Folder,
    People,
    Limits,
    Services,
}

/// The checks, in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    Tasks,
    Worker,
    GpuUse,
    GpuHidden,
    Connections,
    HostName,
    Pmix,
    LockedMemory,
    SharedFolder,
    Snapshot,
    UserIds,
    Directory,
    MemoryLimit,
    Units,
    RemoveIpc,
    Nosuid,
    Clock,
    Mail,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::Tasks => "tasks",
            Check::Worker => "worker",
            Check::GpuUse => "gpu.use",
            Check::GpuHidden => "gpu.hidden",
            Check::Connections => "network.connections",
            Check::HostName => "network.name",
            Check::Pmix => "mpi.pmix",
            Check::LockedMemory => "mpi.memlock",
            Check::SharedFolder => "folder.shared",
            Check::Snapshot => "folder.snapshot",
            Check::UserIds => "people.ids",
            Check::Directory => "people.directory",
            Check::MemoryLimit => "limits.memory",
            Check::Units => "services.units",
            Check::RemoveIpc => "services.logind",
            Check::Nosuid => "services.nosuid",
            Check::Clock => "services.clock",
            Check::Mail => "services.mail",
        }
    }
}

impl Serialize for Check {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "camelCase")]
pub enum Outcome {
    Passed {
        detail: String,
    },
    NotMade {
        detail: String,
    },
    /// The set-up breaks only some jobs, and may be intended.
    Warning {
        detail: String,
        remedy: String,
    },
    Failed {
        detail: String,
        remedy: String,
    },
}

impl Outcome {
    pub fn passed(detail: impl Into<String>) -> Outcome {
        Outcome::Passed { detail: detail.into() }
    }

    pub fn not_made(reason: impl Into<String>) -> Outcome {
        Outcome::NotMade { detail: reason.into() }
    }

    pub fn warning(cause: impl Into<String>, remedy: impl Into<String>) -> Outcome {
        Outcome::Warning { detail: cause.into(), remedy: remedy.into() }
    }

    pub fn failed(cause: impl Into<String>, remedy: impl Into<String>) -> Outcome {
        Outcome::Failed { detail: cause.into(), remedy: remedy.into() }
    }

    /// Puts the circumstances of the check before its detail.
    pub fn with_context(mut self, context: &str) -> Outcome {
        let (Outcome::Passed { detail }
        | Outcome::NotMade { detail }
        | Outcome::Warning { detail, .. }
        | Outcome::Failed { detail, .. }) = &mut self;
        *detail = format!("{context}: {detail}");
        self
    }

    pub fn has_passed(&self) -> bool {
        matches!(self, Outcome::Passed { .. })
    }

    fn is_warning(&self) -> bool {
        matches!(self, Outcome::Warning { .. })
    }

    fn has_failed(&self) -> bool {
        matches!(self, Outcome::Failed { .. })
    }
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub check: Check,
    pub host: String,
    #[serde(flatten)]
    pub outcome: Outcome,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The coordinator's build.
    software: String,
    /// The caller; `None` with an account's key.
    person: Option<String>,
    passed: usize,
    failed: usize,
    warnings: usize,
    not_made: usize,
    checks: Vec<Finding>,
}

impl Report {
    pub fn new(software: String, person: Option<String>, mut checks: Vec<Finding>) -> Report {
        checks.sort_by(|one, other| {
            (one.check, sort_key(&one.host)).cmp(&(other.check, sort_key(&other.host)))
        });

        let passed = checks.iter().filter(|finding| finding.outcome.has_passed()).count();
        let failed = checks.iter().filter(|finding| finding.outcome.has_failed()).count();
        let warnings = checks.iter().filter(|finding| finding.outcome.is_warning()).count();
        let not_made = checks.len() - passed - failed - warnings;
        Report { software, person, passed, failed, warnings, not_made, checks }
    }

    pub fn exit_code(&self, lacks_answers: bool) -> u8 {
        let has_run =
            |finding: &Finding| finding.check == Check::Tasks && finding.outcome.has_passed();
        if self.failed > 0 {
            1
        } else if !lacks_answers && self.checks.iter().any(has_run) {
            0
        } else {
            INCOMPLETE
        }
    }

    /// Machines with the same outcome share a line. Failures come last, where a terminal still
    /// shows them.
    pub fn text(&self) -> String {
        let mut groups: Vec<(&Finding, Vec<&str>)> = Vec::new();
        for finding in &self.checks {
            let is_same =
                |first: &Finding| first.check == finding.check && first.outcome == finding.outcome;
            match groups.iter_mut().find(|(first, _)| is_same(first)) {
                Some((_, hosts)) => hosts.push(&finding.host),
                None => groups.push((finding, vec![&finding.host])),
            }
        }
        groups.sort_by_key(|(first, _)| {
            (first.outcome.has_failed(), first.outcome.is_warning(), !first.outcome.has_passed())
        });

        let caller = self.person.as_deref().unwrap_or("an account's key");
        let mut lines =
            vec![format!("Lote {}, checked with the rights of {caller}", self.software)];
        for (first, hosts) in groups {
            let (word, detail, remedy) = match &first.outcome {
                Outcome::Passed { detail } => ("ok", detail, None),
                Outcome::NotMade { detail } => ("not made", detail, None),
                Outcome::Warning { detail, remedy } => ("warning", detail, Some(remedy)),
                Outcome::Failed { detail, remedy } => ("FAILED", detail, Some(remedy)),
            };
            lines.push(format!("{word:9} {:20} {}: {detail}", first.check.name(), hosts.join(",")));
            lines.extend(remedy.map(|remedy| format!("{:9} remedy: {remedy}", "")));
        }
        let Report { passed, failed, warnings, not_made, .. } = self;
        lines.push(format!(
            "{passed} passed, {failed} failed, {warnings} with a warning, {not_made} not made"
        ));

        lines.iter().map(|line| one_line(line)).collect::<Vec<_>>().join("\n")
    }
}
