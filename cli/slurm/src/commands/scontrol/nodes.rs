//! `scontrol show node`, `show partition` and `reboot`.

use super::{ShowFormat, connect, expand_hostlist, failure, render_block};
use crate::formats::json;
use crate::formats::machine_as_node::SlurmNode;
use crate::formats::times::{self, TimeFormat};
use crate::invocation::{self, EarlyExit};
use crate::{VERSION, hostlist, partitions};
use lote_api::capacity::partitions::{Partition, PartitionHost};
use lote_client::common_options::ClientOptions;
use lote_types::model::PoolState;

pub async fn show_partitions(
    name_filter: Option<String>,
    format: ShowFormat,
) -> Result<String, EarlyExit> {
    let mut partitions = partitions::fetch(&connect().await?).await?.partitions;
    partitions.retain(|partition| {
        name_filter.as_ref().is_none_or(|name_filter| *name_filter == partition.pool)
    });

    match name_filter {
        Some(name) if partitions.is_empty() => {
            Err(EarlyExit::Failed(format!("Partition {name} not found")))
        }
        _ if format == ShowFormat::Json => {
            Ok(json::document("partitions", partitions.iter().map(json::nodes::partition)))
        }
        _ => Ok(partitions
            .iter()
            .map(|partition| render_block(&partition_fields(partition), format))
            .collect()),
    }
}

fn partition_fields(partition: &Partition) -> Vec<Vec<(&'static str, String)>> {
    let yes_or_no = |flag| if flag { "YES" } else { "NO" }.to_owned();
    let hosts = &partition.hosts;
    let cpus: u32 = hosts.iter().map(|host| host.cores).sum();
    let state = if partition.state == PoolState::Active { "UP" } else { "DOWN" };

    vec![
        vec![("PartitionName", partition.pool.clone())],
        vec![
            ("AllowGroups", "ALL".to_owned()),
            ("AllowAccounts", "ALL".to_owned()),
            ("AllowQos", "ALL".to_owned()),
        ],
        vec![
            ("AllocNodes", "ALL".to_owned()),
            ("Default", yes_or_no(partition.is_default)),
            ("QoS", "N/A".to_owned()),
        ],
        vec![
            (
                "DefaultTime",
                partition.default_time_s.map_or_else(|| "NONE".to_owned(), times::long),
            ),
            ("Hidden", "NO".to_owned()),
        ],
        vec![
            ("MaxNodes", if partition.takes_wide { "UNLIMITED" } else { "1" }.to_owned()),
            ("MaxTime", partition.max_time_s.map_or_else(|| "UNLIMITED".to_owned(), times::long)),
            ("MinNodes", "0".to_owned()),
        ],
        vec![("Nodes", hostlist::join(hosts.iter().map(|host| host.host.clone()).collect()))],
        vec![
            ("State", state.to_owned()),
            ("TotalCPUs", cpus.to_string()),
            ("TotalNodes", hosts.len().to_string()),
        ],
        vec![("DefMemPerNode", "UNLIMITED".to_owned()), ("MaxMemPerNode", "UNLIMITED".to_owned())],
    ]
}

pub async fn show_nodes(
    host_list: Option<String>,
    format: ShowFormat,
) -> Result<String, EarlyExit> {
    let names = host_list.as_deref().map(expand_hostlist).transpose()?;
    let all_partitions = partitions::fetch(&connect().await?).await?;
    let mut hosts = all_partitions.hosts();
    hosts.retain(|(host, _)| names.as_ref().is_none_or(|names| names.contains(&host.host)));

    match host_list {
        Some(name) if hosts.is_empty() => Err(EarlyExit::Failed(format!("Node {name} not found"))),
        _ if format == ShowFormat::Json => Ok(json::document(
            "nodes",
            hosts.iter().map(|(host, partitions)| json::nodes::node(host, partitions)),
        )),
        _ => Ok(hosts
            .iter()
            .map(|(host, partitions)| render_block(&node_fields(host, partitions), format))
            .collect()),
    }
}

/// Has Slurm's fields in Slurm's order, also those without a value here, because monitors match a
/// node with one pattern.
fn node_fields(host: &PartitionHost, partitions: &[&str]) -> Vec<Vec<(&'static str, String)>> {
    let time_format = TimeFormat::from_environment();
    let fixed = |name, value: &str| (name, value.to_owned());
    let cores = |name| (name, host.cores.to_string());

    let mut lines = vec![
        vec![
            ("NodeName", host.host.clone()),
            fixed("Arch", std::env::consts::ARCH),
            cores("CoresPerSocket"),
        ],
        vec![
            ("CPUAlloc", host.taken_cores().to_string()),
            cores("CPUEfctv"),
            cores("CPUTot"),
            ("CPULoad", host.load_text()),
        ],
        vec![("AvailableFeatures", host.features())],
        vec![("ActiveFeatures", host.features())],
        vec![("Gres", host.gres())],
        vec![("GresUsed", host.gres_used())],
        vec![
            ("NodeAddr", host.address.clone()),
            ("NodeHostName", host.host.clone()),
            fixed("Version", VERSION),
        ],
        vec![("OS", host.operating_system())],
        vec![
            ("RealMemory", host.memory_mib.to_string()),
            ("AllocMem", host.allocated().memory_mib.to_string()),
            ("FreeMem", host.unused_memory_text()),
            fixed("Sockets", "1"),
            fixed("Boards", "1"),
        ],
        vec![
            ("State", host.state_and_flags().join("+")),
            fixed("ThreadsPerCore", "1"),
            fixed("TmpDisk", "0"),
            fixed("Weight", "1"),
            fixed("Owner", "N/A"),
            fixed("MCS_label", "N/A"),
        ],
        vec![("Partitions", partitions.join(","))],
        vec![
            (
                "BootTime",
                host.booted.map_or_else(|| "None".to_owned(), |at| time_format.format(at)),
            ),
            fixed("SlurmdStartTime", "None"),
        ],
        vec![fixed("LastBusyTime", "Unknown"), fixed("ResumeAfterTime", "None")],
        vec![("CfgTRES", host.configured_tres())],
        vec![("AllocTRES", host.allocated_tres())],
        vec![fixed("CurrentWatts", "0"), fixed("AveWatts", "0")],
    ];

    if let Some(outage) = &host.outage {
        lines.push(vec![(
            "Reason",
            format!("{} [root@{}]", outage.reason, time_format.format(outage.since)),
        )]);
    }
    lines
}

pub async fn reboot(arguments: &[&str]) -> Result<String, EarlyExit> {
    let mut drains = false;
    let mut reason = None;
    let mut hosts = Vec::new();

    for word in arguments {
        match word.split_once('=') {
            None if word.eq_ignore_ascii_case("asap") => drains = true,
            None => hosts.extend(expand_hostlist(word)?),
            Some((name, text)) if name.eq_ignore_ascii_case("reason") => {
                reason = Some(text.to_owned())
            }
            Some(_) if word.eq_ignore_ascii_case("nextstate=resume") => {}
            Some(_) => {
                return Err(failure(format!(
                    "{word} is not supported; a node is always resumed after it has rebooted"
                )));
            }
        }
    }

    if !drains || hosts.is_empty() {
        return Err(failure(
            "specify ASAP and the nodes, as in `scontrol reboot ASAP NODES`; Lote always drains a \
             node before rebooting it",
        ));
    }

    let client = connect().await?;
    for host in hosts {
        lote_client::find_members::reboot(
            &client,
            &ClientOptions::from_environment(),
            &host,
            reason.clone(),
        )
        .await
        .map_err(|error| failure(invocation::format_error(&error)))?;
    }
    Ok(String::new())
}
