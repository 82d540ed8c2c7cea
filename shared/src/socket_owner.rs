//! Finds out who is at the other end of a connection on loopback, which every user of a machine can
//! reach.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Java connects to an IPv4 address through an IPv6 socket, which the second table lists.
const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// A table can skip a row while other sockets close, so a missing socket is looked up again.
const TABLE_READS_MAX: usize = 3;
/// Marks a socket that no process has open any more. The tables may list such a socket as root's.
const NO_INODE: &str = "0";

/// Whether the client's end of a connection belongs to the Unix user of this process.
pub fn is_own_user(client: SocketAddr, server: SocketAddr) -> io::Result<bool> {
    Ok(socket_owner(client, server)? == Some(rustix::process::geteuid().as_raw()))
}

/// The user id of the client's end of a connection; `None` if that end is closed.
fn socket_owner(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    for path in SOCKET_TABLES.repeat(TABLE_READS_MAX) {
        let table = match File::open(path) {
            // A kernel without IPv6 has only the first table.
            Err(error) if error.kind() == io::ErrorKind::NotFound && path != SOCKET_TABLES[0] => {
                continue;
            }
            table => table?,
        };

        for row in BufReader::new(table).lines() {
            let row = row?;
            let columns: Vec<&str> = row.split_ascii_whitespace().collect();
            if let [_, local, remote, _, _, _, _, user, _, inode, ..] = columns[..]
                && inode != NO_INODE
                && parse_address(local) == Some(client)
                && parse_address(remote) == Some(server)
            {
                return user.parse().map(Some).map_err(io::Error::other);
            }
        }
    }
    Ok(None)
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in the machine's
/// byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }

    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(bytes) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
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

    #[test]
    #[cfg(target_endian = "little")]
    fn both_tables_give_the_same_address() {
        for text in ["0100007F:1F90", "0000000000000000FFFF00000100007F:1F90"] {
            assert_eq!(parse_address(text), "127.0.0.1:8080".parse().ok());
        }
    }
}
