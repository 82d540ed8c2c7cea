//! Decides who may use the proxy. Every user of a machine can reach a port on loopback.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::HeaderMap;
use hyper::header::PROXY_AUTHORIZATION;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Java connects to an IPv4 address through an IPv6 socket, which the second table lists.
const SOCKET_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// A table can skip a row while other sockets close, so a missing socket is looked up again.
const TABLE_READS_MAX: usize = 3;
/// The state of an established connection. The tables list closed connections as root's.
const ESTABLISHED: &str = "01";

pub enum Admission {
    /// Admits the processes of the Unix user who runs the proxy.
    OwnUser,
    /// Admits clients that send this password, which must need no escaping in a URL.
    Password(String),
}

impl Admission {
    pub(crate) fn user_and_password(&self) -> Option<String> {
        match self {
            Admission::OwnUser => None,
            Admission::Password(password) => Some(format!("lote:{password}")),
        }
    }

    pub(crate) fn admits(
        &self,
        headers: &HeaderMap,
        client: SocketAddr,
        proxy: SocketAddr,
    ) -> io::Result<bool> {
        let Some(expected) = self.user_and_password() else {
            return Ok(socket_owner(client, proxy)? == Some(rustix::process::geteuid().as_raw()));
        };

        // Hashes are compared in constant time.
        let sent = basic_credentials(headers).map(|sent| blake3::hash(&sent));
        Ok(sent == Some(blake3::hash(expected.as_bytes())))
    }
}

fn basic_credentials(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (_scheme, encoded) = headers.get(PROXY_AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    STANDARD.decode(encoded).ok()
}

/// The user id of the client's end of a connection; `None` if that end is closed.
fn socket_owner(client: SocketAddr, proxy: SocketAddr) -> io::Result<Option<u32>> {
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
            if let [_, local, remote, ESTABLISHED, _, _, _, user, ..] = columns[..]
                && parse_address(local) == Some(client)
                && parse_address(remote) == Some(proxy)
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
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_own_user_is_admitted_only_while_the_socket_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = listener.local_addr().unwrap();
        let stream = TcpStream::connect(proxy).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        let is_admitted = || Admission::OwnUser.admits(&HeaderMap::new(), client, proxy).unwrap();

        assert!(is_admitted());
        drop(stream);
        assert!(!is_admitted());
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn both_tables_give_the_same_address() {
        for text in ["0100007F:1F90", "0000000000000000FFFF00000100007F:1F90"] {
            assert_eq!(parse_address(text), "127.0.0.1:8080".parse().ok());
        }
    }

    #[test]
    fn a_password_must_match() {
        let admission = Admission::Password("right".to_owned());
        let address = "127.0.0.1:1".parse().unwrap();
        assert!(!admission.admits(&HeaderMap::new(), address, address).unwrap());

        for (login, is_admitted) in [("lote:right", true), ("lote:wrong", false), ("", false)] {
            let value = format!("Basic {}", STANDARD.encode(login)).parse().unwrap();
            let headers = HeaderMap::from_iter([(PROXY_AUTHORIZATION, value)]);
            assert_eq!(admission.admits(&headers, address, address).unwrap(), is_admitted);
        }
    }
}
