//! The manual as a website, by `mdbook`: `cargo xtask site`. Building and testing Lote never needs
//! it.

use crate::workspace::{self, root, target};
use anyhow::{Context, Result};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

const BOOK_TOML: &str =
    "[book]\ntitle = \"Lote\"\nlanguage = \"en\"\n[output.html]\nno-section-label = true\n";

/// Writes the website into `target/site/book`.
pub fn write() -> Result<()> {
    let site = target().join("site");
    if site.exists() {
        fs::remove_dir_all(&site)?;
    }

    // Keep the repository's layout, so that links between pages work.
    let pages = site.join("src");
    fs::create_dir_all(pages.join("deploy"))?;
    for path in ["ARCHITECTURE.md", "CONTRIBUTING.md", "deploy/README.md"] {
        fs::copy(root().join(path), pages.join(path))?;
    }
    workspace::run(Command::new("cp").arg("--recursive").arg(root().join("docs")).arg(&pages))?;

    let contents = fs::read_to_string(root().join("docs/README.md"))?;
    fs::write(pages.join("SUMMARY.md"), summary(&contents, &pages)?)?;
    fs::write(site.join("book.toml"), BOOK_TOML)?;

    workspace::run(Command::new("mdbook").arg("build").arg(&site))
        .context("`mdbook` makes the website; conda-forge has it, or `cargo install mdbook`")?;
    println!("{}", site.join("book/index.html").display());
    Ok(())
}

/// Builds the table of contents for `mdbook` from `docs/README.md`: its headings, and the links in
/// the first column of its tables.
fn summary(contents: &str, pages: &Path) -> Result<String> {
    let mut summary = "# Summary\n\n[The manual of Lote](docs/README.md)\n".to_owned();
    for line in contents.lines() {
        if let Some(heading) = line.strip_prefix("##") {
            write!(summary, "\n# {}\n\n", heading.trim_start_matches('#').trim())?;
        }

        let cell =
            line.strip_prefix("| ").and_then(|row| row.split(" | ").next()).unwrap_or_default();
        for link in cell.split('[').skip(1) {
            let Some((title, path)) = link.split_once("](") else { continue };
            let path = path.split(')').next().unwrap_or_default();
            let path =
                path.strip_prefix("../").map_or_else(|| format!("docs/{path}"), str::to_owned);
            let mut letters = title.chars();
            let title: String =
                letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();

            if !pages.join(&path).is_dir() {
                writeln!(summary, "- [{title}]({path})")?;
                continue;
            }

            let files = fs::read_dir(pages.join(&path))?.collect::<std::io::Result<Vec<_>>>()?;
            let mut files: Vec<String> =
                files.iter().map(|file| file.file_name().to_string_lossy().into_owned()).collect();
            files.sort();
            writeln!(summary, "- [{title}]()")?;
            for file in files {
                let text = fs::read_to_string(pages.join(&path).join(&file))?;
                let title = text.lines().next().unwrap_or(&file).trim_start_matches("# ");
                writeln!(summary, "  - [{title}]({path}/{file})")?;
            }
        }
    }
    Ok(summary)
}
