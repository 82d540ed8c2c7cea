//! Finds out who is at the other end of a connection on loopback, which every user of a machine can
//! reach.

use procfs::ProcError;
use procfs::net::{TcpNetEntry, tcp, tcp6};
use std::io;
use std::net::SocketAddr;

/// A table can skip a row while other sockets close, so a missing socket is looked up again.
const TABLE_READS_MAX: usize = 3;
/// Marks a socket that no process has open any more. The tables may list such a socket as root's.
const NO_INODE: u64 = 0;

/// Whether the client's end of a connection belongs to the Unix user of this process.
pub fn is_own_user(client: SocketAddr, server: SocketAddr) -> io::Result<bool> {
    Ok(socket_owner(client, server)? == Some(rustix::process::geteuid().as_raw()))
}

/// The user id of the client's end of a connection; `None` if that end is closed.
fn socket_owner(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let canonical =
        |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let is_clients_end = |socket: &TcpNetEntry| {
        socket.inode != NO_INODE
            && canonical(socket.local_address) == client
            && canonical(socket.remote_address) == server
    };

    for _ in 0..TABLE_READS_MAX {
        let mut found = tcp().map_err(io::Error::other)?.into_iter().find(is_clients_end);
        if found.is_none() {
            // Java connects to an IPv4 address through an IPv6 socket.
            found = match tcp6() {
                Err(ProcError::NotFound(_)) => None,
                table => table.map_err(io::Error::other)?.into_iter().find(is_clients_end),
            };
        }
        if let Some(socket) = found {
            return Ok(Some(socket.uid));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Shutdown, TcpListener, TcpStream};

    #[test]
    fn the_own_user_is_known_only_while_the_socket_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();

        assert!(is_own_user(client, server).unwrap());
        stream.shutdown(Shutdown::Write).unwrap();
        assert!(is_own_user(client, server).unwrap());
        drop(stream);
        assert!(!is_own_user(client, server).unwrap());
    }
}
