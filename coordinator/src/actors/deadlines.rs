//! Proposes the commands that are due ([`lote_core::leader::due_commands`]), then sleeps until the
//! next deadline or event.

use crate::engine::Engine;
use lote_core::leader::due_commands;
use lote_core::state::Action;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

/// Maximum sleep. Limits the delay that a jump of the wall clock can cause.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// Proposes commands as they become due, until `stop` changes.
pub async fn run(engine: Engine, mut stop: watch::Receiver<bool>) {
    let mut events = engine.events();
    loop {
        let made_progress = propose_due(&engine).await;
        let sleep = if made_progress { Duration::ZERO } else { next_sleep(&engine) };
        tokio::select! {
            _ = stop.changed() => return,
            _ = tokio::time::sleep(sleep) => {}
            event = events.recv() => {
                if matches!(event, Err(RecvError::Closed)) {
                    return;
                }
                // Drain the queue: one read of the state covers all events so far.
                while events.try_recv().is_ok() {}
            }
        }
    }
}

fn next_sleep(engine: &Engine) -> Duration {
    let until_due_ms =
        engine.read(due_commands::next_deadline).map(|deadline| deadline.since_ms(engine.now()));
    until_due_ms.map_or(SLEEP_MAX, |ms| Duration::from_millis(ms.max(1)).min(SLEEP_MAX))
}

/// Proposes all commands that are due. Returns whether any of them was accepted.
async fn propose_due(engine: &Engine) -> bool {
    let mut made_progress = false;
    for (account, action) in engine.read(|cluster| due_commands::commands(engine.now(), cluster)) {
        if matches!(action, Action::Continue { .. }) {
            engine.caught_up().await;
        }

        match engine.propose(account, action).await {
            Ok(Ok(_)) => made_progress = true,
            Ok(Err(refusal)) => tracing::debug!(
                %refusal,
                "the cluster rejected a timed or follow-up command"
            ),
            Err(error) => {
                tracing::debug!(
                    %error,
                    "could not record a timed or follow-up command; trying again if it is still due"
                );
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }

    made_progress
}
