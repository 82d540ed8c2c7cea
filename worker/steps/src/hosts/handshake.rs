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
const WITHIN: Duration = Duration::from_secs(30);
/// The variable with the attempt's secret. All of the attempt's hosts know the secret; users who
/// can read the job do not.
const TOKEN: &str = "AZ_BATCH_AUTHENTICATION_TOKEN";

/// The key with which this job's hosts sign their requests.
pub fn key() -> anyhow::Result<[u8; 32]> {
    let token = std::env::var(TOKEN).with_context(|| format!("the job has no {TOKEN}"))?;
    Ok(blake3::derive_key("lote slurm: hosts of one job", token.as_bytes()))
}

fn sign(key: &[u8; 32], nonce: &str, body: &str) -> blake3::Hash {
    blake3::keyed_hash(key, format!("{nonce} {body}").as_bytes())
}

/// Reads one line byte by byte, because the rest of the stream is for another process.
fn line(from: &TcpStream) -> anyhow::Result<String> {
    let mut line = String::new();
    BufReader::with_capacity(1, from.take(LINE_MAX)).read_line(&mut line)?;
    ensure!(line.ends_with('\n'), "the other host ended the conversation");
    line.pop();
    Ok(line)
}

/// Sends a signed request to a host.
pub fn ask(stream: &TcpStream, key: &[u8; 32], wish: &impl Serialize) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(WITHIN))?;

    let nonce = line(stream)?;
    let body = serde_json::to_string(wish)?;
    let hash = sign(key, &nonce, &body).to_hex();
    (&mut &*stream).write_all(format!("{hash} {body}\n").as_bytes())?;

    stream.set_read_timeout(None)?;
    Ok(())
}

/// Reads another host's request, and fails if its signature is wrong.
pub fn hear<T: DeserializeOwned>(stream: &TcpStream, key: &[u8; 32]) -> anyhow::Result<T> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(WITHIN))?;

    let nonce = blake3::Hash::from(random()?).to_hex();
    (&mut &*stream).write_all(format!("{nonce}\n").as_bytes())?;

    let said = line(stream)?;
    let (hash, body) = said.split_once(' ').context("no signature")?;
    // This comparison runs in constant time.
    ensure!(blake3::Hash::from_hex(hash)? == sign(key, &nonce, body), "the signature is wrong");

    stream.set_read_timeout(None)?;
    Ok(serde_json::from_str(body)?)
}

fn random() -> anyhow::Result<[u8; 32]> {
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
                ask(&stream, &key, &vec!["hostname"]).unwrap();
                stream
            });
            let heard = hear::<Vec<String>>(&listener.accept().unwrap().0, &[1; 32]);
            asks.join().unwrap();
            assert_eq!(heard.ok(), expected.then(|| vec!["hostname".to_owned()]));
        }
    }
}
