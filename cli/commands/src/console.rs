//! `lote console`: signs a browser in to the cluster's web console.

use anyhow::Context;
use lote_api::access::accounts::SignInRequest;
use lote_api::routes;
use lote_client::common_options::{ClientOptions, client};
use lote_terminal::output::{one_line, print_result};
use serde_json::json;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

/// This program opens a file in the desktop's default application.
const OPENER: &str = "xdg-open";

#[derive(Debug, clap::Args)]
pub struct ConsoleArguments {
    /// Open a view that cannot change anything or show secrets, e.g. for a wall display
    #[arg(long)]
    read_only: bool,
    /// Print the link instead of opening it
    #[arg(long)]
    print: bool,
    #[command(flatten)]
    common: ClientOptions,
}

pub fn main(arguments: &ConsoleArguments) -> anyhow::Result<ExitCode> {
    lote_client::async_runtime::block_on(async {
        let client = client(&arguments.common)?;
        let request = SignInRequest { read_only: arguments.read_only };
        let response = client.ask(routes::CREATE_CONSOLE_LINK.body(&request)?).await?;
        let link = one_line(&response.link);
        print_result(arguments.common.output, &json!(response), &link)?;

        let has_desktop =
            ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
        if !arguments.print && has_desktop {
            // Ignore a failure: the printed link still works if there is no browser, or the browser
            // may not read the redirect file.
            let _ = open_in_browser(&link);
        }
        Ok(ExitCode::SUCCESS)
    })?
}

/// Opens the link through a redirect file. Other users can read a program's arguments, and could
/// use the link first.
fn open_in_browser(link: &str) -> anyhow::Result<()> {
    let folder =
        std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|folder| folder.is_dir());
    let file = write_redirect_file(link, &folder.unwrap_or_else(std::env::temp_dir))?;
    Command::new(OPENER).arg(file).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    Ok(())
}

/// Writes the redirect file. Each user has one such file, which is overwritten; its link works only
/// once.
fn write_redirect_file(link: &str, folder: &Path) -> anyhow::Result<PathBuf> {
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    let page = maud::html! {
        (maud::DOCTYPE)
        meta charset="utf-8";
        title { "Lote" }
        meta http-equiv="refresh" content={ "0;url=" (link) };
        a href=(link) { "Go to the console" }
    };
    writeln!(file, "{}", page.into_string())?;

    let path = folder.join(format!("lote-console-{}.html", rustix::process::getuid().as_raw()));
    file.persist(&path).with_context(|| format!("could not write {}", path.display()))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_file_that_leads_on_is_for_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        write_redirect_file("http://h/?a=\"", folder.path()).unwrap();
        let path = write_redirect_file("http://h/lote/ui/in?code=1&b", folder.path()).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let said = std::fs::read_to_string(&path).unwrap();
        assert!(said.contains("content=\"0;url=http://h/lote/ui/in?code=1&amp;b\""), "{said}");
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
