//! The IPv4 networks of this machine, as its routing table shows them. Nothing here sends a packet.

use procfs::net::RouteEntry;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;

/// An address that is reserved for documentation, and so takes the default route.
const BEYOND_ALL_NETWORKS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const DISCARD_PORT: u16 = 9;

/// A route to a network, and this machine's address on that route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalNetwork {
    pub route: Route,
    pub own_address: Ipv4Addr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub destination: Ipv4Addr,
    pub mask: Ipv4Addr,
    /// False for a virtual device, such as a container bridge or a tunnel.
    pub is_physical: bool,
}

impl Route {
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        address & self.mask == self.destination
    }
}

/// This machine's address on the route to the internet, or else in a local network. Falls back to
/// loopback.
pub fn outward_address() -> IpAddr {
    guess_address(default_route_address(), &local_networks()).into()
}

/// The rule of [`outward_address`].
pub(crate) fn guess_address(
    on_default_route: Option<Ipv4Addr>,
    networks: &[LocalNetwork],
) -> Ipv4Addr {
    let in_first_network = networks.first().map(|network| network.own_address);
    on_default_route.or(in_first_network).unwrap_or(Ipv4Addr::LOCALHOST)
}

pub(crate) fn default_route_address() -> Option<Ipv4Addr> {
    source_address(Ipv4Addr::UNSPECIFIED, BEYOND_ALL_NETWORKS)
}

/// This machine's address in each network to which it has a route.
pub fn local_addresses() -> Vec<IpAddr> {
    local_networks().iter().map(|network| network.own_address.into()).collect()
}

/// The networks to which this machine has a route. Those on physical devices come first.
pub(crate) fn local_networks() -> Vec<LocalNetwork> {
    let with_address = |route: Route| {
        let first_host = Ipv4Addr::from_bits(route.destination.to_bits() | 1);
        let own_address = source_address(Ipv4Addr::UNSPECIFIED, first_host)?;
        Some(LocalNetwork { route, own_address })
    };
    routes().into_iter().filter_map(with_address).collect()
}

/// The routes without the default route, physical devices first.
fn routes() -> Vec<Route> {
    let to_route = |RouteEntry { iface, destination, mask, .. }| Route {
        destination,
        mask,
        is_physical: Path::new("/sys/class/net").join(iface).join("device").exists(),
    };

    let mut routes: Vec<Route> = procfs::net::route().into_iter().flatten().map(to_route).collect();
    routes.retain(|route| !route.destination.is_unspecified());
    routes.sort_by_key(|route| !route.is_physical);
    routes
}

/// This machine's source address on the route to `destination`, if a route exists.
pub fn address_towards(destination: Ipv4Addr) -> Option<IpAddr> {
    source_address(Ipv4Addr::UNSPECIFIED, destination).map(IpAddr::from)
}

/// Whether this machine has the address. Binding alone would not tell, since `ip_nonlocal_bind`
/// permits any address.
pub(crate) fn has_address(address: Ipv4Addr) -> bool {
    source_address(address, address).is_some()
}

fn source_address(bound: Ipv4Addr, destination: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((bound, 0)).ok()?;
    socket.connect((destination, DISCARD_PORT)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}
