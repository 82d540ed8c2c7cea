//! Refuses a pool that asks for a protection which Lote lacks. A program that asks for a firewall
//! rule or a read-only share must not run without it.
//!
//! The schema has already given names and enumerations their canonical spelling.

use super::ValidatedObject;
use crate::api::batch::errors::Error;
use serde_json::Value;

/// A dotted path, which passes through every item of a list, and whether a value there protects.
type Protection = (&'static str, fn(&Value) -> bool);

const OF_MACHINE: [Protection; 11] = [
    ("diskEncryptionConfiguration.targets", is_given),
    ("diskEncryptionConfiguration.customerManagedKey.keyUrl", is_given),
    ("osDisk.managedDisk.diskEncryptionSet.id", is_given),
    ("osDisk.managedDisk.securityProfile.securityEncryptionType", is_given),
    ("dataDisks.managedDisk.diskEncryptionSet.id", is_given),
    ("dataDisks.managedDisk.securityProfile.securityEncryptionType", is_given),
    ("securityProfile.securityType", is_given),
    ("securityProfile.encryptionAtHost", is_true),
    ("securityProfile.uefiSettings.secureBootEnabled", is_true),
    ("securityProfile.uefiSettings.vTpmEnabled", is_true),
    ("securityProfile.proxyAgentSettings.enabled", is_true),
];

const OF_NETWORK: [Protection; 2] = [
    ("endpointConfiguration.inboundNATPools.networkSecurityGroupRules", closes_port),
    ("publicIPAddressConfiguration.provision", |provision| provision == "nopublicipaddresses"),
];

const OF_MOUNTS: [Protection; 5] = [
    ("nfsMountConfiguration.mountOptions", restricts_mount),
    ("cifsMountConfiguration.mountOptions", restricts_mount),
    ("azureFileShareConfiguration.mountOptions", restricts_mount),
    ("azureBlobFileSystemConfiguration.blobfuseOptions", restricts_mount),
    ("azureBlobFileSystemConfiguration.sasKey", forbids_writing),
];

/// Each property of a pool, with its protections and the reason why Lote lacks them.
const PROPERTIES: [(&str, &[Protection], &str); 3] = [
    (
        "virtualMachineConfiguration",
        &OF_MACHINE,
        "Lote does not encrypt or secure machines. Set that up on the machines",
    ),
    (
        "networkConfiguration",
        &OF_NETWORK,
        "nodes are in the network of their machines. Restrict access with the machines' firewall",
    ),
    (
        "mountConfiguration",
        &OF_MOUNTS,
        "nodes use a share as their machine has mounted it. Restrict the share there",
    ),
];

pub(super) fn check_pool(pool: &ValidatedObject) -> Result<(), Error> {
    for (property, protections, reason) in PROPERTIES {
        let Some(value) = pool.peek(property) else { continue };
        let requested = protections.iter().find(|(path, protects)| any_at(value, path, *protects));

        if let Some((path, _)) = requested {
            let reason = format!(
                "the pool would lack this protection, because {reason}, and remove the restriction \
                 from the request"
            );
            // The value may be a secret.
            return Err(Error::property(&format!("{property}.{path}"), "", reason));
        }
    }
    Ok(())
}

/// Whether a value at the dotted path passes the test.
fn any_at(value: &Value, path: &str, test: fn(&Value) -> bool) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => items.iter().any(|item| any_at(item, path, test)),
        _ if path.is_empty() => test(value),
        _ => {
            let (name, rest) = path.split_once('.').unwrap_or((path, ""));
            any_at(&value[name], rest, test)
        }
    }
}

fn is_given(value: &Value) -> bool {
    value != ""
}

fn is_true(value: &Value) -> bool {
    value == true
}

/// Azure denies what no rule allows, so every rule restricts unless it allows everything.
fn closes_port(rule: &Value) -> bool {
    let source = rule["sourceAddressPrefix"].as_str().unwrap_or_default().to_ascii_lowercase();
    rule["access"] != "allow"
        || !["*", "internet", "0.0.0.0/0"].contains(&source.as_str())
        || any_at(rule, "sourcePortRanges", |ports| ports != "*")
}

fn restricts_mount(options: &Value) -> bool {
    let options = options.as_str().unwrap_or_default().to_ascii_lowercase();
    options.split([' ', '\t', ',', '"', '\'']).any(is_restricting_option)
}

fn is_restricting_option(option: &str) -> bool {
    let option = option.strip_prefix("-o").unwrap_or(option).trim_start_matches('-');
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let lacks = |bits: u32| u32::from_str_radix(value, 8).is_ok_and(|mode| mode & bits != bits);

    match name {
        "r" | "ro" | "noexec" | "nosuid" | "nodev" | "seal" | "sign" | "tls" => true,
        "read-only" => value != "false",
        "sec" => value.starts_with("krb5") || value.ends_with('i'),
        "xprtsec" => value != "none",
        "file_mode" => lacks(0o666),
        "dir_mode" => lacks(0o777),
        "umask" => value.bytes().any(|digit| digit != b'0'),
        _ => false,
    }
}

/// Whether a SAS lists its permissions, and writing is not among them.
fn forbids_writing(sas: &Value) -> bool {
    let mut parameters = sas.as_str().unwrap_or_default().split(['?', '&']);
    parameters.any(|parameter| parameter.strip_prefix("sp=").is_some_and(|sp| !sp.contains('w')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_that_protect_a_share_restrict_it() {
        for options in [
            "-o ro",
            "-oro",
            "-r",
            "-o vers=4,noexec",
            "-o sec=krb5p",
            "-o vers=3.0,seal",
            "-o dir_mode=0555",
            "--read-only=true",
        ] {
            assert!(restricts_mount(&options.into()), "{options}");
        }
        for options in [
            "",
            "-o rw,vers=3,proto=tcp,sec=sys,nolock",
            "-o vers=3.0,dir_mode=0777,file_mode=0777,sec=ntlmssp",
            "-o attr_timeout=240 -o allow_other --read-only=false",
        ] {
            assert!(!restricts_mount(&options.into()), "{options}");
        }
    }
}
