//! How the hosts of a job open a connection. They sign their requests with a secret that only tasks
//! of the job know; as with Slurm, nothing is encrypted.

use anyhow::{Context, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const LINE_MAX: u64 = 4_096;
/// Timeout of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The variable with the attempt's secret. All of the attempt's hosts know the secret; users who
/// can read the job do not.
const TOKEN_VARIABLE: &str = "AZ_BATCH_AUTHENTICATION_TOKEN";

/// The key with which this job's hosts sign their requests.
pub fn job_key() -> anyhow::Result<[u8; 32]> {
    let token = std::env::var(TOKEN_VARIABLE).with_context(|| {
        format!("the variable {TOKEN_VARIABLE} is not set in the job's environment")
    })?;
    Ok(blake3::derive_key("lote slurm: hosts of one job", token.as_bytes()))
}

fn sign(key: &[u8; 32], nonce: &str, body: &str) -> blake3::Hash {
    blake3::keyed_hash(key, format!("{nonce} {body}").as_bytes())
}

/// Reads one line byte by byte, because the rest of the stream is for another process.
fn read_line(stream: &TcpStream) -> anyhow::Result<String> {
    let mut line = String::new();
    BufReader::with_capacity(1, stream.take(LINE_MAX)).read_line(&mut line)?;
    ensure!(line.ends_with('\n'), "the other host closed the connection");
    line.pop();
    Ok(line)
}

/// Sends a signed request to a host.
pub fn send_request(
    stream: &TcpStream,
    key: &[u8; 32],
    request: &impl Serialize,
) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;

    let nonce = read_line(stream)?;
    let body = serde_json::to_string(request)?;
    let hash = sign(key, &nonce, &body).to_hex();
    (&mut &*stream).write_all(format!("{hash} {body}\n").as_bytes())?;

    stream.set_read_timeout(None)?;
    Ok(())
}

/// Reads another host's request, and fails if its signature is wrong.
pub fn receive_request<T: DeserializeOwned>(
    stream: &TcpStream,
    key: &[u8; 32],
) -> anyhow::Result<T> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;

    let nonce = blake3::Hash::from(random_bytes()?).to_hex();
    (&mut &*stream).write_all(format!("{nonce}\n").as_bytes())?;

    let signed = read_line(stream)?;
    let (hash, body) = signed.split_once(' ').context("the request is not signed")?;
    // This comparison runs in constant time.
    ensure!(
        blake3::Hash::from_hex(hash)? == sign(key, &nonce, body),
        "the request has an invalid signature"
    );

    stream.set_read_timeout(None)?;
    Ok(serde_json::from_str(body)?)
}

fn random_bytes() -> anyhow::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn hosts_hear_those_alone_that_know_the_key() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        for (key, expected) in [([1; 32], true), ([2; 32], false)] {
            let asks = std::thread::spawn(move || {
                let stream = TcpStream::connect(address).unwrap();
                send_request(&stream, &key, &vec!["hostname"]).unwrap();
                stream
            });
            let heard = receive_request::<Vec<String>>(&listener.accept().unwrap().0, &[1; 32]);
            asks.join().unwrap();
            assert_eq!(heard.ok(), expected.then(|| vec!["hostname".to_owned()]));
        }
    }
}
