//! Checksums of uploads and downloads: MD5, and the CRC-64/NVME that Azure uses (eight bytes,
//! little-endian).

use super::call::Call;
use super::error::{Code, Error};
use super::respond;
use actix_web::http::header::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_shared::chunks::Tap;
use md5::{Digest, Md5};

/// Selects the checksums to compute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SumKinds {
    pub md5: bool,
    pub crc64: bool,
}

impl SumKinds {
    pub fn begin(self) -> Running {
        Running {
            md5: self.md5.then(Md5::new),
            crc64: self.crc64.then(crc64fast_nvme::Digest::new),
        }
    }
}

/// Running checksums of the bytes seen so far.
pub struct Running {
    md5: Option<Md5>,
    crc64: Option<crc64fast_nvme::Digest>,
}

impl Running {
    pub fn end(self) -> Sums {
        Sums {
            md5: self.md5.map(|md5| md5.finalize().into()),
            crc64: self.crc64.map(|crc64| crc64.sum64().to_le_bytes()),
        }
    }
}

impl Tap for Running {
    fn data(&mut self, bytes: &[u8]) {
        if let Some(md5) = &mut self.md5 {
            md5.update(bytes);
        }
        if let Some(crc64) = &mut self.crc64 {
            crc64.write(bytes);
        }
    }
}

/// The checksums of complete content, either computed on request or given by a client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sums {
    pub md5: Option<[u8; 16]>,
    pub crc64: Option<[u8; 8]>,
}

impl Sums {
    /// The checksums that a request gives for its body.
    pub fn of_body(call: &Call) -> Result<Sums, Error> {
        Sums::given(call, "content-md5", "x-ms-content-crc64")
    }

    /// The checksums that a request gives for the source of a copy.
    pub fn of_source(call: &Call) -> Result<Sums, Error> {
        Sums::given(call, "x-ms-source-content-md5", "x-ms-source-content-crc64")
    }

    fn given(call: &Call, md5: &str, crc64: &str) -> Result<Sums, Error> {
        let sums = Sums { md5: call.md5(md5)?, crc64: call.crc64(crc64)? };
        if sums.md5.is_some() && sums.crc64.is_some() {
            let why = format!("give one of {md5} and {crc64}");
            return Err(Error::new(Code::InvalidHeaderValue).because(why));
        }
        Ok(sums)
    }

    pub fn of(bytes: &[u8], wanted: SumKinds) -> Sums {
        let mut running = wanted.begin();
        running.data(bytes);
        running.end()
    }

    /// The checksums to compute for verification. The response to a request with an MD5 has both
    /// kinds.
    pub fn wanted(&self) -> SumKinds {
        SumKinds { md5: self.md5.is_some(), crc64: self.crc64.is_some() || self.md5.is_some() }
    }

    /// Checks that the computed checksums match the expected checksums.
    pub fn check(&self, found: &Sums) -> Result<(), Error> {
        if self.md5.is_some() && self.md5 != found.md5 {
            return Err(Code::Md5Mismatch.into());
        }
        if self.crc64.is_some() && self.crc64 != found.crc64 {
            return Err(Code::Crc64Mismatch.into());
        }
        Ok(())
    }

    /// Sets the response headers `Content-MD5` and `x-ms-content-crc64`.
    pub fn write(&self, headers: &mut HeaderMap) {
        if let Some(md5) = self.md5 {
            respond::set(headers, "content-md5", &STANDARD.encode(md5));
        }
        if let Some(crc64) = self.crc64 {
            respond::set(headers, "x-ms-content-crc64", &STANDARD.encode(crc64));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc64_is_the_one_of_the_service() {
        let wanted = SumKinds { crc64: true, ..SumKinds::default() };
        let sums = Sums::of(b"123456789", wanted);
        // The check value of CRC-64/NVME.
        assert_eq!(sums.crc64, Some(0xae8b_1486_0a79_9888_u64.to_le_bytes()));
        assert_eq!(sums.md5, None);
    }

    #[test]
    fn what_was_not_given_is_not_checked() {
        let found = Sums::of(b"x", SumKinds { md5: true, crc64: true });
        assert_eq!(Sums::default().check(&found), Ok(()));
        assert_eq!(found.check(&found), Ok(()));
        let other = Sums::of(b"y", SumKinds { md5: true, crc64: true });
        let md5 = Sums { crc64: None, ..other };
        assert_eq!(md5.check(&found).unwrap_err().code, Code::Md5Mismatch);
        let crc64 = Sums { md5: None, ..other };
        assert_eq!(crc64.check(&found).unwrap_err().code, Code::Crc64Mismatch);
    }
}
