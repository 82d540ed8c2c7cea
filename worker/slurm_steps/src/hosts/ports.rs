//! The ports at which the machines of a job reach each other: the range of the worker's
//! `--step-ports`.

use crate::inherited_environment::variable;
use anyhow::{Context, bail};
use lote_types::model::PortRange;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// A connection between two machines of a job that takes longer has failed.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The range of this task's worker.
pub fn range() -> anyhow::Result<PortRange> {
    let Some(text) = variable(PortRange::VARIABLE) else { return Ok(PortRange::default()) };
    text.parse().map_err(anyhow::Error::msg).context(PortRange::VARIABLE)
}

/// Listens at a free port of the range.
pub fn listen() -> anyhow::Result<TcpListener> {
    let range = range()?;
    // MPI libraries search from the other end.
    for port in range.unreserved().rev() {
        match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound.with_context(|| format!("could not listen on port {port}")),
        }
    }
    bail!(
        "no port in the range {range} is free on {}; give the worker a larger range with \
         --step-ports",
        super::local_host_name()
    )
}

/// Connects to a listener of the job. Those listen only over IPv4.
pub(super) fn connect(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<TcpStream> {
    let address = address.to_socket_addrs()?.find(SocketAddr::is_ipv4);
    TcpStream::connect_timeout(
        &address.ok_or_else(|| io::Error::other("the host has no IPv4 address"))?,
        timeout,
    )
}

/// What to do about a connection that fails.
pub(super) fn connection_hint() -> anyhow::Result<String> {
    Ok(format!(
        "open the TCP ports {} in the firewall between the workers or, if the address is wrong, \
         set it with the worker's --advertise option",
        range()?
    ))
}

/// The variables that keep Open MPI, MPICH and Intel MPI to the range. A group is left out if the
/// user has set one of its variables.
///
/// Open MPI's `mpirun` gets no range (`oob_tcp_dynamic_ipv4_ports`): it would listen at every port
/// of it, and leave none for other jobs.
pub fn mpi_variables() -> anyhow::Result<Vec<(&'static str, String)>> {
    let ports = range()?.unreserved();
    let with_colon = format!("{}:{}", ports.start(), ports.end());

    let groups = [
        vec![
            ("OMPI_MCA_btl_tcp_port_min_v4", ports.start().to_string()),
            ("OMPI_MCA_btl_tcp_port_range_v4", ports.len().to_string()),
        ],
        vec![
            ("MPIR_CVAR_CH3_PORT_RANGE", with_colon.clone()),
            ("MPICH_PORT_RANGE", with_colon.clone()),
            ("MPIR_CVAR_PORT_RANGE", with_colon.clone()),
            ("MPIEXEC_PORT_RANGE", with_colon.clone()),
            ("I_MPI_PORT_RANGE", with_colon),
        ],
    ];
    let unset = groups
        .into_iter()
        .filter(|group| group.iter().all(|(name, _)| std::env::var_os(name).is_none()));
    Ok(unset.flatten().collect())
}
