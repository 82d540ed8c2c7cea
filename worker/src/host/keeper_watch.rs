//! Notices a keeper that has stopped answering. Its tasks then neither start nor end, although the
//! worker keeps its lease. Does no I/O.
//!
//! Time is counted in the worker's checks, so a pause of the worker or of the whole machine does not
//! count against the keeper.

use lote_types::model::{FaultSubject, MachineFault};

/// The keeper is asked this many checks after its last answer.
const CHECKS_BEFORE_QUESTION: u32 = 5;
/// A busy machine may delay an answer, but not for this many checks.
const UNANSWERED_CHECKS_MAX: u32 = 15;

#[derive(Debug)]
pub(crate) struct KeeperWatch {
    process: u32,
    checks_since_answer: u32,
}

impl KeeperWatch {
    pub fn new(process: u32) -> KeeperWatch {
        KeeperWatch { process, checks_since_answer: 0 }
    }

    /// Counts a check, and returns whether to ask the keeper now. One question is enough, because
    /// it waits in the keeper's socket.
    pub fn on_check(&mut self) -> bool {
        self.checks_since_answer = self.checks_since_answer.saturating_add(1);
        self.checks_since_answer == CHECKS_BEFORE_QUESTION
    }

    pub fn on_answer(&mut self) {
        self.checks_since_answer = 0;
    }

    pub fn fault(&self) -> Option<MachineFault> {
        if self.checks_since_answer <= CHECKS_BEFORE_QUESTION + UNANSWERED_CHECKS_MAX {
            return None;
        }

        let process = self.process;
        let message = format!(
            "the task supervisor (keeper) does not answer, so no task starts or ends there; on \
             that machine, `kill -CONT {process}` resumes a stopped keeper, and `kill -KILL \
             {process}` replaces it and stops its tasks"
        );
        Some(MachineFault::fatal(FaultSubject::Keeper, &message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keeper_has_a_fault_only_while_a_question_is_long_unanswered() {
        let mut watch = KeeperWatch::new(4_194_304);
        let questions = (0..20).filter(|_| watch.on_check()).count();
        assert_eq!((questions, watch.fault()), (1, None));

        assert!(!watch.on_check());
        assert!(watch.fault().unwrap().message.ends_with("replaces it and stops its tasks"));

        watch.on_answer();
        assert_eq!(watch.fault(), None);
    }
}
