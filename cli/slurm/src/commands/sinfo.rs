//! `sinfo`: partitions and their nodes.

use crate::formats::format_columns::{self, FormatPiece};
use crate::formats::json;
use crate::formats::machine_as_node::{AllocationTally, SlurmNode};
use crate::formats::times::{self, TimeFormat};
use crate::invocation::{self, EarlyExit, SlurmCommand, SlurmInvocation};
use crate::selection::admits;
use crate::{hostlist, partitions};
use lote_api::capacity::partitions::{Partition, PartitionHost, Partitions};
use lote_jobs::submit::options::getopt::ValueKind::{Maybe, Nothing, Value};
use lote_jobs::submit::options::getopt::{OptionSpec, ignored, refused, works};
use lote_types::model::PoolState;
use std::collections::BTreeSet;
use std::process::ExitCode;

pub const COMMAND: SlurmCommand = SlurmCommand { name: "sinfo", options: OPTIONS, operands: "" };

const OPTIONS: &[OptionSpec] = &[
    ignored("all", 'a', Nothing, "no partition is hidden"),
    ignored("clusters", 'M', Value, "there is only one cluster"),
    works("dead", 'd', Nothing, "shows only nodes that are not responding"),
    works(
        "exact",
        'e',
        Nothing,
        "groups only nodes with identical values, which is also the default",
    ),
    ignored("federation", ' ', Nothing, "there is only one cluster"),
    works("format", 'o', Value, "the fields to print, given as `%` codes"),
    works("Format", 'O', Value, "the fields to print, given by name"),
    works("help", ' ', Nothing, "lists the supported options"),
    ignored("hide", ' ', Nothing, "no partition is hidden"),
    refused("iterate", 'i', Value, "use `watch sinfo`"),
    works("json", ' ', Maybe, "prints JSON, with an entry for each node of each partition"),
    works(
        "list-reasons",
        'R',
        Nothing,
        "lists nodes that are drained or down, with the reason and when it was set",
    ),
    ignored("local", ' ', Nothing, "there is only one cluster"),
    works("long", 'l', Nothing, "prints more columns"),
    ignored("noconvert", ' ', Nothing, "memory is always shown in megabytes"),
    works("Node", 'N', Nothing, "prints one line for each node"),
    works("nodes", 'n', Value, "shows only these nodes"),
    works("noheader", 'h', Nothing, "omits the header"),
    works("partition", 'p', Value, "shows only these partitions"),
    works("responding", 'r', Nothing, "shows only nodes that are responding"),
    works("sort", 'S', Value, "sorts by these fields, as in `P,-m`"),
    works("states", 't', Value, "shows only nodes in these states"),
    works("summarize", 's', Nothing, "prints one line for each partition, with its node counts"),
    refused("reservation", 'T', Nothing, "there are no named reservations"),
    works("usage", ' ', Nothing, "lists the supported options"),
    ignored(
        "verbose",
        'v',
        Nothing,
        "there is no verbose mode; error messages always include the cause",
    ),
    works("version", 'V', Nothing, "prints the Slurm version that Lote is compatible with"),
    works("yaml", ' ', Maybe, "the same as --json, because JSON is valid YAML"),
];

const DEFAULT_FORMAT: &str = "%9P %.5a %.10l %.6D %.6t %N";
const NODE_FORMAT: &str = "%N %.6D %.9P %6t";
const SUMMARY_FORMAT: &str = "%9P %.5a %.10l %.16F %N";
const REASONS_FORMAT: &str = "%20E %9u %19H %N";
const LONG_FORMAT: &str = "%9P %.5a %.10l %.6D %.11T %.4c %.8m %.8G %N";

/// Each field's letter for `-o`, its names for `-O`, and its header.
const FIELDS: &[(char, &[&str], &str)] = &[
    ('P', &["partition"], "PARTITION"),
    ('R', &["partitionname"], "PARTITION"),
    ('a', &["available"], "AVAIL"),
    ('l', &["time"], "TIMELIMIT"),
    ('L', &["defaulttime"], "DEFAULTTIME"),
    ('D', &["nodes"], "NODES"),
    ('t', &["statecompact"], "STATE"),
    ('T', &["statelong"], "STATE"),
    ('N', &["nodelist"], "NODELIST"),
    ('n', &["nodehost"], "HOSTNAMES"),
    ('o', &["nodeaddr"], "NODE_ADDR"),
    ('G', &["gres"], "GRES"),
    ('c', &["cpus"], "CPUS"),
    ('m', &["memory"], "MEMORY"),
    ('e', &["freemem"], "FREE_MEM"),
    ('C', &["cpusstate"], "CPUS(A/I/O/T)"),
    ('F', &["nodeaiot"], "NODES(A/I/O/T)"),
    ('A', &["nodeai"], "NODES(A/I)"),
    ('z', &["socketcorethread"], "S:C:T"),
    ('f', &["features"], "AVAIL_FEATURES"),
    ('E', &["reason"], "REASON"),
    ('H', &["timestamp"], "TIMESTAMP"),
    ('u', &["user"], "USER"),
    ('d', &["disk"], "TMP_DISK"),
    ('O', &["cpusload"], "CPU_LOAD"),
    ('p', &["priorityjobfactor"], "PRIO_JOB_FACTOR"),
    ('s', &["size"], "JOB_SIZE"),
    ('w', &["weight"], "WEIGHT"),
    ('X', &["sockets"], "SOCKETS"),
    ('Y', &["cores"], "CORES"),
    ('Z', &["threads"], "THREADS"),
    ('v', &["version"], "VERSION"),
];

/// The fields of `-O` that have no letter for `-o`.
const NAME_ONLY_FIELDS: [Field; 2] = [("allocmem", "ALLOCMEM"), ("gresused", "GRES_USED")];

type Field = (&'static str, &'static str);

fn field_by_letter(letter: char) -> Option<Field> {
    FIELDS
        .iter()
        .find(|(candidate, ..)| *candidate == letter)
        .map(|(_, names, header)| (names[0], *header))
}

fn field_by_name(name: &str) -> Option<Field> {
    let name = name.to_lowercase();
    let lettered = FIELDS.iter().find(|(_, names, _)| names.contains(&name.as_str()));
    let lettered = lettered.map(|(_, names, header)| (names[0], *header));
    lettered.or(NAME_ONLY_FIELDS.into_iter().find(|(candidate, _)| *candidate == name))
}

/// Nodes of a partition that are shown together.
#[derive(Debug)]
struct NodeGroup<'a> {
    partition: &'a Partition,
    is_default: bool,
    hosts: Vec<&'a PartitionHost>,
}

pub fn main(arguments: &[String]) -> ExitCode {
    invocation::finish(
        COMMAND
            .parse(arguments, false)
            .and_then(|invocation| invocation::block_on(list(invocation))),
    )
}

async fn list(invocation: SlurmInvocation) -> Result<String, EarlyExit> {
    let failed = |reason: String| EarlyExit::Failed(format!("sinfo: error: {reason}"));
    let pieces = parse_format(&invocation)?;
    let is_json = json::is_requested(&invocation).map_err(|error| failed(error.to_string()))?;

    let client = invocation::client().map_err(|error| failed(invocation::format_error(&error)))?;
    let partitions = partitions::fetch(&client)
        .await
        .map_err(|error| failed(invocation::format_error(&error)))?;

    let text = if is_json {
        render_json(&partitions, &invocation)
    } else {
        render_table(&partitions, &invocation, &pieces)
    };
    text.map_err(failed)
}

fn parse_format(invocation: &SlurmInvocation) -> Result<Vec<FormatPiece<Field>>, EarlyExit> {
    let invalid = |field: String| {
        EarlyExit::Failed(format!("sinfo: error: Invalid node format specification: {field}"))
    };
    if let Some(format) = invocation.get("Format") {
        return format_columns::parse_name_format(format, field_by_name).map_err(invalid);
    }

    let default_format =
        match (invocation.has("long"), invocation.has("Node"), invocation.has("summarize")) {
            _ if invocation.has("list-reasons") => REASONS_FORMAT,
            (true, ..) => LONG_FORMAT,
            (_, true, _) => NODE_FORMAT,
            (.., true) => SUMMARY_FORMAT,
            _ => DEFAULT_FORMAT,
        };
    let variable = std::env::var("SINFO_FORMAT").ok();
    let format = invocation.get("format").or(variable.as_deref()).unwrap_or(default_format);
    format_columns::parse_letter_format(format, field_by_letter)
        .map_err(|letter| invalid(letter.to_string()))
}

/// The partitions that the options select, each with its selected nodes.
fn select_groups<'a>(
    partitions: &'a Partitions,
    invocation: &SlurmInvocation,
) -> Result<Vec<NodeGroup<'a>>, String> {
    let partition_names = invocation.get_all("partition");
    let list = invocation.get("nodes").unwrap_or_default();
    let states = invocation.get_all("states");
    let names =
        hostlist::expand(list).ok_or_else(|| format!("Invalid node name specified: {list}"))?;
    let is_selected = |host: &&PartitionHost| {
        (names.is_empty() || names.contains(&host.host))
            && !invocation.has(if host.state() == "down" { "responding" } else { "dead" })
            && (!invocation.has("list-reasons") || host.outage.is_some())
            && (states.is_empty()
                || states.iter().any(|state| {
                    let state = state.to_lowercase();
                    state == "all" || host.state() == state || host.state_compact() == state
                }))
    };

    let mut groups = Vec::new();
    for partition in
        partitions.partitions.iter().filter(|partition| admits(&partition_names, &partition.pool))
    {
        let mut hosts: Vec<&PartitionHost> = partition.hosts.iter().filter(is_selected).collect();
        hosts.sort_by_key(|host| hostlist::sort_key(&host.host));
        groups.push(NodeGroup { partition, is_default: partition.is_default, hosts });
    }
    Ok(groups)
}

fn render_json(partitions: &Partitions, invocation: &SlurmInvocation) -> Result<String, String> {
    let mut entries = Vec::new();
    for group in select_groups(partitions, invocation)? {
        let partition = json::nodes::partition(group.partition);
        entries.extend(group.hosts.iter().map(|host| json::nodes::summary(host, &partition)));
    }
    Ok(json::document("sinfo", entries))
}

fn render_table(
    partitions: &Partitions,
    invocation: &SlurmInvocation,
    pieces: &[FormatPiece<Field>],
) -> Result<String, String> {
    let shows = |name: &str| {
        pieces.iter().any(|piece| {
            matches!(
                piece,
                FormatPiece::Field { field: (candidate, _), .. } if *candidate == name
            )
        })
    };

    // Rows are split only by the columns that are shown.
    let is_by_state = ["statecompact", "statelong"].iter().any(|name| shows(name));
    let is_by_cores = shows("cpus") || shows("cores") || shows("socketcorethread");
    let is_by_host = invocation.has("Node") || shows("nodehost") || shows("nodeaddr");

    let mut groups: Vec<NodeGroup<'_>> = Vec::new();
    for NodeGroup { partition, is_default, hosts } in select_groups(partitions, invocation)? {
        let first_group = groups.len();
        for host in hosts {
            let fits = |group: &&mut NodeGroup<'_>| {
                let other = group.hosts[0];
                !is_by_host
                    && (!is_by_state || other.state() == host.state())
                    && (!(shows("reason") || shows("timestamp")) || other.outage == host.outage)
                    && (!shows("gres") || other.gres() == host.gres())
                    && (!shows("gresused")
                        || (other.gres(), other.free_gpus) == (host.gres(), host.free_gpus))
                    && (!shows("allocmem")
                        || other.allocated().memory_mib == host.allocated().memory_mib)
                    && (!shows("freemem") || other.unused_memory_mib() == host.unused_memory_mib())
                    && (!shows("cpusload") || other.load_hundredths() == host.load_hundredths())
                    && (!shows("features") || other.labels == host.labels)
                    && (!is_by_cores || other.cores == host.cores)
                    && (!shows("memory") || other.memory_mib == host.memory_mib)
            };
            match groups[first_group..].iter_mut().find(fits) {
                Some(group) => group.hosts.push(host),
                None => groups.push(NodeGroup { partition, is_default, hosts: vec![host] }),
            }
        }

        if groups.len() == first_group
            && invocation.get_all("nodes").is_empty()
            && invocation.get_all("states").is_empty()
            && !invocation.has("list-reasons")
        {
            groups.push(NodeGroup { partition, is_default, hosts: vec![] });
        }
    }

    let sort_keys = invocation.get("sort").unwrap_or(if invocation.has("Node") { "N" } else { "" });
    let field = |key: &str| key.parse().map_or_else(|_| field_by_name(key), field_by_letter);
    format_columns::sort(&mut groups, sort_keys, field, |group, (name, _)| {
        field_value(group, name)
    })
    .map_err(|key| format!("Invalid sort specification: {key}"))?;

    let mut text = String::new();
    if !invocation.has("noheader") {
        text += &format_columns::render_line(pieces, |(_, header)| (*header).to_owned());
        text.push('\n');
    }

    // Without a partition column, a node in several partitions would give duplicate lines.
    let mut seen = BTreeSet::new();
    for group in &groups {
        let line = format_columns::render_line(pieces, |(name, _)| field_value(group, name));
        if shows("partition") || shows("partitionname") || seen.insert(line.clone()) {
            text += &line;
            text.push('\n');
        }
    }
    Ok(text)
}

fn field_value(group: &NodeGroup<'_>, name: &str) -> String {
    let hosts = || group.hosts.iter();
    let first = group.hosts.first();
    let outage = first.and_then(|host| host.outage.as_ref());
    let nodes = AllocationTally::count_nodes(hosts().copied());

    match name {
        "partition" => {
            format!("{}{}", group.partition.pool, if group.is_default { "*" } else { "" })
        }
        "partitionname" => group.partition.pool.clone(),
        "available" => {
            if group.partition.state == PoolState::Active { "up" } else { "down" }.to_owned()
        }
        "time" => group.partition.max_time_s.map_or_else(|| "infinite".to_owned(), times::short),
        "defaulttime" => {
            group.partition.default_time_s.map_or_else(|| "n/a".to_owned(), times::short)
        }
        "nodes" => hosts().count().to_string(),
        "statecompact" => first.map_or("n/a", |host| host.state_compact()).to_owned(),
        "statelong" => first.map_or("n/a", |host| host.state()).to_owned(),
        "nodelist" => hostlist::join(hosts().map(|host| host.host.clone()).collect()),
        "nodehost" => first.map_or_else(String::new, |host| host.host.clone()),
        "nodeaddr" => first.map_or_else(String::new, |host| host.address.clone()),
        "gres" => first.map_or_else(|| "(null)".to_owned(), |host| host.gres()),
        "gresused" => first.map_or_else(|| "(null)".to_owned(), |host| host.gres_used()),
        "allocmem" => first.map_or(0, |host| host.allocated().memory_mib).to_string(),
        "cpus" => first.map_or(0, |host| host.cores).to_string(),
        "memory" => first.map_or(0, |host| host.memory_mib).to_string(),
        "freemem" if let Some(host) = first => host.unused_memory_text(),
        "cpusload" if let Some(host) = first => host.load_text(),
        "cpusstate" => AllocationTally::count_cores(hosts().copied()).to_string(),
        "nodeaiot" => nodes.to_string(),
        "nodeai" => format!("{}/{}", nodes.allocated, nodes.idle),
        "socketcorethread" => format!("1:{}:1", first.map_or(0, |host| host.cores)),
        "cores" => first.map_or(0, |host| host.cores).to_string(),
        "priorityjobfactor" | "weight" | "sockets" | "threads" => "1".to_owned(),
        "size" => if group.partition.takes_wide { "1-infinite" } else { "1" }.to_owned(),
        "features" => first.map_or_else(|| "(null)".to_owned(), |host| host.features()),
        "reason" => outage.map_or("none", |outage| &outage.reason).to_owned(),
        "timestamp" => outage.map_or_else(
            || "Unknown".to_owned(),
            |outage| TimeFormat::from_environment().format(outage.since),
        ),
        "user" => outage.map_or("Unknown", |_| "root").to_owned(),
        "disk" => "0".to_owned(),
        "version" => crate::VERSION.to_owned(),
        _ => "N/A".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partitions::tests::partitions;

    fn printed(line: &str) -> String {
        let arguments: Vec<String> =
            line.split_whitespace().map(|word| word.replace('~', " ")).collect();
        let invocation = COMMAND.parse(&arguments, false).unwrap();
        render_table(&partitions(), &invocation, &parse_format(&invocation).unwrap()).unwrap()
    }

    #[test]
    fn partitions_are_shown_as_programs_read_them() {
        assert_eq!(printed("-o %P"), "PARTITION\ngpu*\nmachine\n");
        assert_eq!(printed("-aho %F/%C"), "1/0/0/1/1/7/0/8\n0/2/0/2/0/16/0/16\n");
        assert_eq!(
            printed("-a -o %P~%G~%l~%p~%c~%m").lines().last(),
            Some("machine gpu:2 infinite 1 8 32000")
        );
        assert_eq!(
            printed("").lines().nth(1).map(str::trim_end),
            Some("gpu*         up   infinite      1    mix n2")
        );
        assert_eq!(
            printed("-hN -o %N|%t|%c|%P"),
            "n1|idle|8|machine\nn2|mix|8|gpu*\nn2|idle|8|machine\n"
        );
        assert_eq!(printed("-h -n n1 -o %P"), "machine\n");
    }
}
