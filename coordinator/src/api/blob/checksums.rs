//! Checksums of uploads and downloads: MD5, and the CRC-64/NVME that Azure uses (eight bytes,
//! little-endian).

use super::error::{Code, Error};
use super::request_context::BlobCall;
use super::respond;
use actix_web::http::header::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lote_shared::chunks::ByteObserver;
use lote_types::content::Md5Hasher;

/// Selects the checksums to compute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChecksumKinds {
    pub md5: bool,
    pub crc64: bool,
}

impl ChecksumKinds {
    pub fn begin(self) -> RunningChecksums {
        RunningChecksums {
            md5: self.md5.then(Md5Hasher::default),
            crc64: self.crc64.then(crc64fast_nvme::Digest::new),
        }
    }
}

/// Running checksums of the bytes seen so far.
pub struct RunningChecksums {
    md5: Option<Md5Hasher>,
    crc64: Option<crc64fast_nvme::Digest>,
}

impl RunningChecksums {
    pub fn finish(self) -> BlobChecksums {
        BlobChecksums {
            md5: self.md5.map(Md5Hasher::finish),
            crc64: self.crc64.map(|crc64| crc64.sum64().to_le_bytes()),
        }
    }
}

impl ByteObserver for RunningChecksums {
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
pub struct BlobChecksums {
    pub md5: Option<[u8; 16]>,
    pub crc64: Option<[u8; 8]>,
}

impl BlobChecksums {
    /// The checksums that a request gives for its body.
    pub fn expected_for_body(call: &BlobCall) -> Result<BlobChecksums, Error> {
        BlobChecksums::from_headers(call, "content-md5", "x-ms-content-crc64")
    }

    /// The checksums that a request gives for the source of a copy.
    pub fn expected_for_source(call: &BlobCall) -> Result<BlobChecksums, Error> {
        BlobChecksums::from_headers(call, "x-ms-source-content-md5", "x-ms-source-content-crc64")
    }

    fn from_headers(
        call: &BlobCall,
        md5_header: &str,
        crc64_header: &str,
    ) -> Result<BlobChecksums, Error> {
        let checksums =
            BlobChecksums { md5: call.md5(md5_header)?, crc64: call.crc64(crc64_header)? };
        if checksums.md5.is_some() && checksums.crc64.is_some() {
            let reason = format!("Send only one of the headers {md5_header} and {crc64_header}.");
            return Err(Error::new(Code::InvalidHeaderValue).because(reason));
        }
        Ok(checksums)
    }

    pub fn compute(bytes: &[u8], kinds: ChecksumKinds) -> BlobChecksums {
        let mut running = kinds.begin();
        running.data(bytes);
        running.finish()
    }

    /// The checksums to compute for verification. The response to a request with an MD5 has both
    /// kinds.
    pub fn kinds_to_compute(&self) -> ChecksumKinds {
        ChecksumKinds { md5: self.md5.is_some(), crc64: self.crc64.is_some() || self.md5.is_some() }
    }

    /// Checks that the computed checksums match the expected checksums.
    pub fn check(&self, computed: &BlobChecksums) -> Result<(), Error> {
        if self.md5.is_some() && self.md5 != computed.md5 {
            return Err(Code::Md5Mismatch.into());
        }
        if self.crc64.is_some() && self.crc64 != computed.crc64 {
            return Err(Code::Crc64Mismatch.into());
        }
        Ok(())
    }

    /// Sets the response headers `Content-MD5` and `x-ms-content-crc64`.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        if let Some(md5) = self.md5 {
            respond::set_header(headers, "content-md5", &STANDARD.encode(md5));
        }
        if let Some(crc64) = self.crc64 {
            respond::set_header(headers, "x-ms-content-crc64", &STANDARD.encode(crc64));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc64_is_the_one_of_the_service() {
        let wanted = ChecksumKinds { crc64: true, ..ChecksumKinds::default() };
        let checksums = BlobChecksums::compute(b"123456789", wanted);
        // The check value of CRC-64/NVME.
        assert_eq!(checksums.crc64, Some(0xae8b_1486_0a79_9888_u64.to_le_bytes()));
        assert_eq!(checksums.md5, None);
    }

    #[test]
    fn what_was_not_given_is_not_checked() {
        let found = BlobChecksums::compute(b"x", ChecksumKinds { md5: true, crc64: true });
        assert_eq!(BlobChecksums::default().check(&found), Ok(()));
        assert_eq!(found.check(&found), Ok(()));
        let other = BlobChecksums::compute(b"y", ChecksumKinds { md5: true, crc64: true });
        let md5 = BlobChecksums { crc64: None, ..other };
        assert_eq!(md5.check(&found).unwrap_err().code, Code::Md5Mismatch);
        let crc64 = BlobChecksums { md5: None, ..other };
        assert_eq!(crc64.check(&found).unwrap_err().code, Code::Crc64Mismatch);
    }
}
