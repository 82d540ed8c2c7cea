//! Decides who may use the proxy. Every user of a machine can reach a port on loopback.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::HeaderMap;
use hyper::header::PROXY_AUTHORIZATION;
use lote_shared::socket_owner::is_own_user;
use std::io;
use std::net::SocketAddr;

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
            return is_own_user(client, proxy);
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

#[cfg(test)]
mod tests {
    use super::*;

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
