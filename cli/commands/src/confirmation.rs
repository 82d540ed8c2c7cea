//! Asks the user before a deletion.

use lote_terminal::Output;

/// Asks a question on the terminal, and returns whether the answer is yes.
pub(crate) fn ask(question: &str) -> anyhow::Result<bool> {
    Output::Stderr.print(&format!("{question} [y/N] "));

    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
