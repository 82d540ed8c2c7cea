//! Parses and evaluates autoscale formulas (`autoScaleFormula`), which compute a pool's target
//! number of nodes.
//!
//! Evaluation is pure: a run depends only on the formula, the time, the pool's targets, its samples
//! and a seed. The state machine and the pool scaler take the samples, decide when a run is due,
//! and apply its result.
//!
//! [`Formula::parse`] checks the grammar, [`Formula::check`] checks that a formula may be set on a
//! pool, and [`Formula::evaluate`] runs it. Formulas are untrusted input, so their length, nesting
//! depth and amount of work are limited.

mod evaluator;
mod functions;
mod lexer;
mod parser;
mod sampling;
#[cfg(test)]
mod tests;
mod value;

use lote_types::model::{DeallocationOption, Timestamp};
use parser::Statement;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of characters in a formula.
pub const LENGTH_MAX: usize = 8_192;
/// Maximum number of statements in a formula.
pub(crate) const STATEMENTS_MAX: usize = 100;
/// Milliseconds from one sample of a pool to the next.
pub const SAMPLE_INTERVAL_MS: u64 = 30_000;

/// A position in a formula. Lines and columns start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourcePosition {
    pub line: u32,
    pub column: u32,
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Line {}, Col {}", self.line, self.column)
    }
}

/// Why a text is not a valid formula.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("the formula is {0} characters long, but at most {LENGTH_MAX} are allowed")]
    TooLong(usize),
    #[error("{place}: {why}")]
    At { place: SourcePosition, why: String },
}

/// A pool's target numbers of nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Targets {
    pub dedicated: u32,
    pub low_priority: u32,
}

/// The sampled metrics of a pool. The names are those of the language's variables, without `$`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SampledMetric {
    ActiveTasks,
    RunningTasks,
    PendingTasks,
    SucceededTasks,
    FailedTasks,
    TaskSlotsPerNode,
    CurrentDedicatedNodes,
    CurrentLowPriorityNodes,
    UsableNodeCount,
    PreemptedNodeCount,
    SampleNodeCount,
    CpuPercent,
    WallClockSeconds,
    MemoryBytes,
    DiskBytes,
    DiskReadBytes,
    DiskWriteBytes,
    DiskReadOps,
    DiskWriteOps,
    NetworkInBytes,
    NetworkOutBytes,
}

/// The sample history of a pool.
pub trait SampleSource {
    /// Returns the samples of one variable, oldest first; empty if the variable is not measured.
    fn of(&self, variable: SampledMetric) -> Vec<(Timestamp, f64)>;
}

/// The inputs of a run, apart from the formula.
#[derive(Clone, Copy)]
pub struct FormulaInputs<'a> {
    pub now: Timestamp,
    /// The pool's current targets.
    pub targets: Targets,
    pub samples: &'a dyn SampleSource,
    /// The seed for `rand()`.
    pub seed: u64,
}

/// The result of a run. After an error, the targets are unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormulaOutcome {
    pub targets: Targets,
    pub option: DeallocationOption,
    /// The assigned targets and user-defined variables as text, such as
    /// `$TargetDedicatedNodes=3;…`.
    pub results: String,
    pub error: Option<RunError>,
}

/// Why a run failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunError {
    pub code: RunErrorCode,
    /// The error's position and description, such as `Line 1, Col 9: …`.
    pub detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunErrorCode {
    InsufficientSampleData,
    FormulaEvaluation,
}

impl RunErrorCode {
    /// Returns the error code that clients see.
    pub fn name(self) -> &'static str {
        match self {
            RunErrorCode::InsufficientSampleData => "InsufficientSampleData",
            RunErrorCode::FormulaEvaluation => "AutoScalingFormulaEvaluationError",
        }
    }

    pub fn message(self) -> &'static str {
        match self {
            RunErrorCode::InsufficientSampleData => {
                "Autoscale evaluation failed due to insufficient sample data"
            }
            RunErrorCode::FormulaEvaluation => {
                "Autoscale evaluation failed: the formula cannot be evaluated"
            }
        }
    }
}

/// A formula that follows the grammar.
#[derive(Debug, Clone)]
pub struct Formula {
    statements: Vec<Statement>,
}

impl Formula {
    pub fn parse(text: &str) -> Result<Formula, SyntaxError> {
        let length = text.chars().count();
        if length > LENGTH_MAX {
            return Err(SyntaxError::TooLong(length));
        }
        Ok(Formula { statements: parser::parse(lexer::tokenise(text)?)? })
    }

    /// Returns whether the formula has no statements.
    pub fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    /// Rejects statements that assign nothing, and calls to unknown functions or with the wrong
    /// number of arguments. A pool's formula must pass this check; a formula that is only evaluated
    /// as a trial need not.
    pub fn check(&self) -> Result<(), SyntaxError> {
        self.statements.iter().try_for_each(Statement::check)
    }

    pub fn evaluate(&self, inputs: &FormulaInputs<'_>) -> FormulaOutcome {
        evaluator::evaluate(&self.statements, inputs)
    }
}
