//! Java ignores `HTTPS_PROXY` and bundles in PEM format, so it needs options and a trust store.
//!
//! Only known Java commands get the options automatically. `JDK_JAVA_OPTIONS` replaces a user's own
//! trust store, and adds a line to the output of `java -version`, which scripts read.

mod own_authorities;

use super::show_note;
use lote_shared::ca_bundle;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha1::{Digest, Sha1};
use std::env;
use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::Path;

/// Every command gets the options in this variable, so that a script can pass them to Java.
const OFFER_VARIABLE: &str = "LOTE_JAVA_OPTIONS";
/// Java reads this variable from version 9 on. Nextflow unsets the older `JAVA_TOOL_OPTIONS`.
const LAUNCHER_VARIABLE: &str = "JDK_JAVA_OPTIONS";

const JAVA_COMMANDS: [&str; 8] =
    ["java", "nextflow", "mvn", "mvnw", "gradle", "gradlew", "sbt", "sbtx"];
/// The variables in which users pass options to those commands.
const USERS_VARIABLES: [&str; 9] = [
    LAUNCHER_VARIABLE,
    "JAVA_TOOL_OPTIONS",
    "_JAVA_OPTIONS",
    "JAVA_OPTS",
    "NXF_OPTS",
    "NXF_JVM_ARGS",
    "MAVEN_OPTS",
    "GRADLE_OPTS",
    "SBT_OPTS",
];
/// The beginnings of the options that name a trust store or a proxy.
const CONFLICTING_OPTIONS: [&str; 3] =
    ["-Djavax.net.ssl.trustStore", "-Dhttps.proxy", "-DsocksProxy"];
/// The password of every JDK's own trust store, which some programs name.
const STORE_PASSWORD: &str = "changeit";

/// Writes a trust store next to `bundle`, and returns the variables for `command`.
pub(super) fn prepare(
    command: &[OsString],
    proxy: SocketAddr,
    bundle: &Path,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let mut authorities = ca_bundle::read(bundle)?;
    if is_java_command(command) {
        match own_authorities::read(Path::new(&command[0])) {
            Ok(own) => authorities += &own,
            Err(error) => show_note(&format!(
                "warning: could not read the authorities that Java trusts: {error:#}; if the \
                 program needs one that this machine lacks, name it in SSL_CERT_FILE"
            )),
        }
    }

    let store = bundle.with_extension("jks");
    fs_err::write(&store, encode_trust_store(&authorities)?)?;

    // A daemon of Gradle would outlive the proxy and the store, and break later builds.
    let options = format!(
        "-Dhttps.proxyHost={} -Dhttps.proxyPort={} -Djavax.net.ssl.trustStore={} \
         -Dorg.gradle.daemon=false",
        proxy.ip(),
        proxy.port(),
        shell_words::quote(&store.to_string_lossy())
    );
    let mut variables = vec![(OFFER_VARIABLE, options.clone())];
    if !is_java_command(command) {
        return Ok(variables);
    }

    let users_options = USERS_VARIABLES.iter().filter_map(env::var_os);
    if users_options.chain(command.iter().cloned()).any(|text| names_store_or_proxy(&text)) {
        show_note(&format!(
            "warning: your options for Java name a trust store or a proxy, so Lote has not added \
             its own (${OFFER_VARIABLE}); Java's requests may go to Azure and not to this cluster"
        ));
    } else {
        let earlier = env::var(LAUNCHER_VARIABLE).unwrap_or_default();
        variables.push((LAUNCHER_VARIABLE, format!("{options} {earlier}").trim_end().to_owned()));
    }
    Ok(variables)
}

fn is_java_command(command: &[OsString]) -> bool {
    let name = command.first().and_then(|program| Path::new(program).file_name()?.to_str());
    name.is_some_and(|name| JAVA_COMMANDS.contains(&name))
}

fn names_store_or_proxy(options: &OsStr) -> bool {
    let usual_password = format!("-Djavax.net.ssl.trustStorePassword={STORE_PASSWORD}");
    options
        .to_string_lossy()
        .split_whitespace()
        .filter(|word| *word != usual_password)
        .any(|word| CONFLICTING_OPTIONS.iter().any(|option| word.contains(option)))
}

/// Converts a bundle to the format JKS, which Java opens with [`STORE_PASSWORD`] or without any.
fn encode_trust_store(bundle: &str) -> anyhow::Result<Vec<u8>> {
    const MAGIC: u32 = 0xFEED_FEED;
    const VERSION: u32 = 2;
    const TRUSTED_CERTIFICATE_TAG: u32 = 2;
    const CREATION_TIME_MS: u64 = 0;
    const DIGEST_SALT: &str = "Mighty Aphrodite";

    // A damaged entry in the user's bundle must not stop programs that do not use Java.
    let certificates: Vec<_> = bundle
        .split_inclusive("-----END CERTIFICATE-----")
        .filter_map(|entry| CertificateDer::from_pem_slice(entry.as_bytes()).ok())
        .collect();
    let count = u32::try_from(certificates.len())?;
    let mut store = [MAGIC, VERSION, count].map(u32::to_be_bytes).concat();

    for (index, certificate) in certificates.iter().enumerate() {
        store.extend(TRUSTED_CERTIFICATE_TAG.to_be_bytes());
        append_text(&mut store, &format!("authority-{index}"))?;
        store.extend(CREATION_TIME_MS.to_be_bytes());
        append_text(&mut store, "X.509")?;
        store.extend(u32::try_from(certificate.len())?.to_be_bytes());
        store.extend_from_slice(certificate);
    }

    let password: Vec<u8> = STORE_PASSWORD.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let digest = Sha1::new().chain_update(password).chain_update(DIGEST_SALT).chain_update(&store);
    store.extend_from_slice(&digest.finalize());
    Ok(store)
}

fn append_text(store: &mut Vec<u8>, text: &str) -> anyhow::Result<()> {
    store.extend(u16::try_from(text.len())?.to_be_bytes());
    store.extend(text.bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_the_program_marks_a_java_command() {
        for (line, expected) in [
            ("/usr/bin/java -jar a.jar", true),
            ("./gradlew run", true),
            ("java/run.sh", false),
            ("python java", false),
        ] {
            let command: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(is_java_command(&command), expected, "{line}");
        }
    }

    #[test]
    fn damaged_entries_of_a_bundle_are_left_out() {
        let entry =
            |text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
        let damaged = entry("!") + &entry("AAAA") + "-----BEGIN CERTIFICATE-----\n";
        assert_eq!(
            encode_trust_store(&damaged).unwrap(),
            encode_trust_store(&entry("AAAA")).unwrap()
        );
    }
}
