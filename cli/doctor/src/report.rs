//! The outcomes of the checks, as text and as JSON. Pure.

use lote_terminal::output::one_line;
use lote_types::parse::hostlist::sort_key;
use serde::{Deserialize, Serialize, Serializer};

/// The exit code if a machine did not answer in time, or none could be checked.
const INCOMPLETE_EXIT_CODE: u8 = 3;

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

impl Topic {
    /// The checks of this topic that every machine gets.
    pub fn checks(self) -> &'static [DoctorCheck] {
        use DoctorCheck::*;

        match self {
            Topic::Gpu => &[GpuUse],
            Topic::Network => &[Connections, HostName, Coordinator],
            Topic::Mpi => &[Pmix, LockedMemory],
            Topic::Folder => &[SharedFolder, Write, Script, Snapshot, Observe],
            Topic::People => &[UserIds, Directory],
            Topic::Limits => &[MemoryLimit],
            Topic::Services => &[Units, RemoveIpc, Nosuid, Clock],
        }
    }
}

/// The checks, in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoctorCheck {
    Status,
    Tasks,
    Worker,
    GpuUse,
    GpuHidden,
    Connections,
    HostName,
    Coordinator,
    Pmix,
    LockedMemory,
    SharedFolder,
    Write,
    Script,
    Snapshot,
    Observe,
    UserIds,
    Directory,
    MemoryLimit,
    Units,
    Backup,
    RemoveIpc,
    Nosuid,
    Clock,
    Mail,
}

impl DoctorCheck {
    fn name(self) -> &'static str {
        match self {
            DoctorCheck::Status => "status",
            DoctorCheck::Tasks => "tasks",
            DoctorCheck::Worker => "worker",
            DoctorCheck::GpuUse => "gpu.use",
            DoctorCheck::GpuHidden => "gpu.hidden",
            DoctorCheck::Connections => "network.connections",
            DoctorCheck::HostName => "network.name",
            DoctorCheck::Coordinator => "network.coordinator",
            DoctorCheck::Pmix => "mpi.pmix",
            DoctorCheck::LockedMemory => "mpi.memlock",
            DoctorCheck::SharedFolder => "folder.shared",
            DoctorCheck::Write => "folder.write",
            DoctorCheck::Script => "folder.script",
            DoctorCheck::Snapshot => "folder.snapshot",
            DoctorCheck::Observe => "folder.observe",
            DoctorCheck::UserIds => "people.ids",
            DoctorCheck::Directory => "people.directory",
            DoctorCheck::MemoryLimit => "limits.memory",
            DoctorCheck::Units => "services.units",
            DoctorCheck::Backup => "services.backup",
            DoctorCheck::RemoveIpc => "services.logind",
            DoctorCheck::Nosuid => "services.nosuid",
            DoctorCheck::Clock => "services.clock",
            DoctorCheck::Mail => "services.mail",
        }
    }
}

impl Serialize for DoctorCheck {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "camelCase")]
pub enum CheckOutcome {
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

impl CheckOutcome {
    pub fn passed(detail: impl Into<String>) -> CheckOutcome {
        CheckOutcome::Passed { detail: detail.into() }
    }

    pub fn skipped(reason: impl Into<String>) -> CheckOutcome {
        CheckOutcome::NotMade { detail: reason.into() }
    }

    pub fn warning(cause: impl Into<String>, remedy: impl Into<String>) -> CheckOutcome {
        CheckOutcome::Warning { detail: cause.into(), remedy: remedy.into() }
    }

    pub fn failed(cause: impl Into<String>, remedy: impl Into<String>) -> CheckOutcome {
        CheckOutcome::Failed { detail: cause.into(), remedy: remedy.into() }
    }

    /// Puts the circumstances of the check before its detail.
    pub fn with_context(mut self, context: &str) -> CheckOutcome {
        let (CheckOutcome::Passed { detail }
        | CheckOutcome::NotMade { detail }
        | CheckOutcome::Warning { detail, .. }
        | CheckOutcome::Failed { detail, .. }) = &mut self;
        *detail = format!("{context}: {detail}");
        self
    }

    pub fn has_passed(&self) -> bool {
        matches!(self, CheckOutcome::Passed { .. })
    }

    fn is_warning(&self) -> bool {
        matches!(self, CheckOutcome::Warning { .. })
    }

    fn has_failed(&self) -> bool {
        matches!(self, CheckOutcome::Failed { .. })
    }
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub check: DoctorCheck,
    pub host: String,
    #[serde(flatten)]
    pub outcome: CheckOutcome,
    /// False if the text report only counts it, because the line of `tasks` has the reason.
    #[serde(skip)]
    pub is_listed: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DoctorReport {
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

impl DoctorReport {
    pub fn new(software: String, person: Option<String>, mut checks: Vec<Finding>) -> DoctorReport {
        checks.sort_by(|left, right| {
            (left.check, sort_key(&left.host)).cmp(&(right.check, sort_key(&right.host)))
        });

        let passed = checks.iter().filter(|finding| finding.outcome.has_passed()).count();
        let failed = checks.iter().filter(|finding| finding.outcome.has_failed()).count();
        let warnings = checks.iter().filter(|finding| finding.outcome.is_warning()).count();
        let not_made = checks.len() - passed - failed - warnings;
        DoctorReport { software, person, passed, failed, warnings, not_made, checks }
    }

    pub fn exit_code(&self, lacks_answers: bool) -> u8 {
        let has_run =
            |finding: &Finding| finding.check == DoctorCheck::Tasks && finding.outcome.has_passed();
        if self.failed > 0 {
            1
        } else if !lacks_answers && self.checks.iter().any(has_run) {
            0
        } else {
            INCOMPLETE_EXIT_CODE
        }
    }

    /// Machines with the same outcome share a line. Failures come last, where a terminal still
    /// shows them.
    pub fn render(&self) -> String {
        let mut groups: Vec<(&Finding, Vec<&str>)> = Vec::new();
        for finding in self.checks.iter().filter(|finding| finding.is_listed) {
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

        let caller = self.person.as_deref().unwrap_or("an account key");
        let mut lines =
            vec![format!("Lote {}, checked with the permissions of {caller}", self.software)];
        for (first, hosts) in groups {
            let (label, detail, remedy) = match &first.outcome {
                CheckOutcome::Passed { detail } => ("ok", detail, None),
                CheckOutcome::NotMade { detail } => ("skipped", detail, None),
                CheckOutcome::Warning { detail, remedy } => ("warning", detail, Some(remedy)),
                CheckOutcome::Failed { detail, remedy } => ("FAILED", detail, Some(remedy)),
            };
            lines.push(format!(
                "{label:9} {:20} {}: {detail}",
                first.check.name(),
                hosts.join(",")
            ));
            lines.extend(remedy.map(|remedy| format!("{:9} remedy: {remedy}", "")));
        }
        let DoctorReport { passed, failed, warnings, not_made, .. } = self;
        lines.push(format!(
            "{passed} passed, {failed} failed, {warnings} with a warning, {not_made} skipped"
        ));

        lines.iter().map(|line| one_line(line)).collect::<Vec<_>>().join("\n")
    }
}
