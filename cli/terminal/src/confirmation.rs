//! Asks the user before a step that cannot be undone.

use crate::Output;

/// Asks a question on the terminal, and returns whether the answer is yes.
pub fn ask(question: &str) -> anyhow::Result<bool> {
    Output::Stderr.print(&format!("{question} [y/N] "));

    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
