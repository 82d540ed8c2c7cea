//! Maps a request to its operation and to the permissions that a signature needs
//! (`blob-wire.md` §6, §7). Pure.

use super::error::{Code, Error};
use crate::auth::blob::{Level, Needs};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    ListContainers,
    AccountInfo,
    CreateContainer,
    DeleteContainer,
    ContainerProperties,
    SetContainerMetadata,
    ListBlobs,
    PutBlob,
    GetBlob,
    BlobProperties,
    DeleteBlob,
    SetBlobMetadata,
    SetBlobProperties,
    GetBlobTags,
    SetBlobTags,
    SetBlobTier,
    PutBlock,
    PutBlockList,
    GetBlockList,
    PutAppendBlob,
    AppendBlock,
    AppendBlockFromUrl,
    CopyBlob,
    CopyBlobFromUrl,
    AbortCopy,
    PutBlobFromUrl,
    PutBlockFromUrl,
    ServiceProperties,
    SetServiceProperties,
    FindBlobs,
    GetContainerAcl,
    SetContainerAcl,
    Batch,
    UserDelegationKey,
    LeaseContainer,
    LeaseBlob,
}

/// All permission letters; every valid signature has at least one of them.
const ANY: &str = "racwdxyltfmeopi";

/// The parts of a request that determine its operation.
#[derive(Debug, Clone, Copy)]
pub struct Shape<'a> {
    pub method: &'a str,
    pub level: Level,
    pub restype: Option<&'a str>,
    pub comp: Option<&'a str>,
    pub blob_type: Option<&'a str>,
    pub copy_source: bool,
    /// Whether `x-ms-requires-sync` is set. This header distinguishes the two operations that copy
    /// a whole blob.
    pub is_synchronous: bool,
    /// Whether the request names a snapshot or a version.
    pub past: bool,
    /// Whether the request has the parameter `action` or `resource`, which belong to the API for
    /// accounts with directories.
    pub has_directories: bool,
}

impl Operation {
    /// Whether the operation creates a whole blob, and so may set tags.
    pub fn makes_blob(self) -> bool {
        self.needs(Level::Blob).create_if_new
    }

    pub fn of(shape: Shape) -> Result<Operation, Error> {
        let restype = shape.restype.unwrap_or_default();
        let comp = shape.comp.unwrap_or_default();

        if !matches!(shape.method, "GET" | "HEAD" | "PUT" | "DELETE" | "POST" | "OPTIONS") {
            return Err(Code::UnsupportedHttpVerb.into());
        }
        if shape.has_directories {
            return Err(Code::HierarchicalNamespaceNotEnabled.into());
        }
        if shape.past {
            return Err(Error::not_implemented("a snapshot or version of a blob"));
        }

        match shape.level {
            Level::Service => match (shape.method, restype, comp) {
                ("GET", "", "list") => Ok(Operation::ListContainers),
                ("GET" | "HEAD", "account", "properties") => Ok(Operation::AccountInfo),
                ("GET", "service", "properties") => Ok(Operation::ServiceProperties),
                ("PUT", "service", "properties") => Ok(Operation::SetServiceProperties),
                ("GET", "", "blobs") => Ok(Operation::FindBlobs),
                ("POST", "service", "userdelegationkey") => Ok(Operation::UserDelegationKey),
                // Also accept `restype=container`: the JavaScript SDK mistakes the account in a
                // path for a container.
                ("POST", "" | "container", "batch") => Ok(Operation::Batch),
                (_, _, "") => Err(Code::InvalidQueryParameterValue.into()),
                _ => {
                    Err(Error::not_implemented(&format!("service operation `{restype}` `{comp}`")))
                }
            },
            Level::Container => match (shape.method, restype, comp) {
                ("PUT", "container", "") => Ok(Operation::CreateContainer),
                ("DELETE", "container", "") => Ok(Operation::DeleteContainer),
                ("GET" | "HEAD", "container", "" | "metadata") => {
                    Ok(Operation::ContainerProperties)
                }
                ("PUT", "container", "metadata") => Ok(Operation::SetContainerMetadata),
                ("GET", "container", "list") => Ok(Operation::ListBlobs),
                ("GET", "container", "blobs") => Ok(Operation::FindBlobs),
                ("GET" | "HEAD", "container", "acl") => Ok(Operation::GetContainerAcl),
                ("PUT", "container", "lease") => Ok(Operation::LeaseContainer),
                ("PUT", "container", "acl") => Ok(Operation::SetContainerAcl),
                ("POST", "container", "batch") => Ok(Operation::Batch),
                (_, "account", "properties") => Ok(Operation::AccountInfo),
                (_, "container", comp) => {
                    Err(Error::not_implemented(&format!("container operation `{comp}`")))
                }
                // Without `restype`, a path with a single segment names a blob of the root
                // container.
                _ => Err(Error::not_implemented("the root container")),
            },
            Level::Blob if restype == "account" && comp == "properties" => {
                Ok(Operation::AccountInfo)
            }
            Level::Blob => Operation::of_blob(shape, comp),
        }
    }

    fn of_blob(shape: Shape, comp: &str) -> Result<Operation, Error> {
        match (shape.method, comp) {
            ("PUT", "") => match shape.blob_type {
                Some("BlockBlob") if shape.copy_source => Ok(Operation::PutBlobFromUrl),
                Some("BlockBlob") => Ok(Operation::PutBlob),
                Some("AppendBlob") if !shape.copy_source => Ok(Operation::PutAppendBlob),
                Some("PageBlob") => Err(Error::not_implemented("blob type PageBlob")),
                Some(_) => {
                    let why = "x-ms-blob-type must be BlockBlob or AppendBlob, and BlockBlob with \
                               a source.";
                    Err(Error::new(Code::InvalidHeaderValue).because(why))
                }
                None if shape.copy_source && shape.is_synchronous => Ok(Operation::CopyBlobFromUrl),
                None if shape.copy_source => Ok(Operation::CopyBlob),
                None => {
                    Err(Error::new(Code::MissingRequiredHeader)
                        .because("x-ms-blob-type is missing."))
                }
            },
            ("PUT", "block") if shape.copy_source => Ok(Operation::PutBlockFromUrl),
            ("PUT", "block") => Ok(Operation::PutBlock),
            ("PUT", "appendblock") if shape.copy_source => Ok(Operation::AppendBlockFromUrl),
            ("PUT", "appendblock") => Ok(Operation::AppendBlock),
            ("PUT", "lease") => Ok(Operation::LeaseBlob),
            ("PUT", "copy") => Ok(Operation::AbortCopy),
            ("PUT", "blocklist") => Ok(Operation::PutBlockList),
            ("PUT", "metadata") => Ok(Operation::SetBlobMetadata),
            ("PUT", "properties") => Ok(Operation::SetBlobProperties),
            ("PUT", "tags") => Ok(Operation::SetBlobTags),
            ("PUT", "tier") => Ok(Operation::SetBlobTier),
            ("GET", "tags") => Ok(Operation::GetBlobTags),
            ("GET", "") => Ok(Operation::GetBlob),
            ("GET", "blocklist") => Ok(Operation::GetBlockList),
            ("HEAD", "") | ("GET" | "HEAD", "metadata") => Ok(Operation::BlobProperties),
            ("DELETE", "") => Ok(Operation::DeleteBlob),
            (_, "") => Err(Code::UnsupportedHttpVerb.into()),
            (_, comp) => Err(Error::not_implemented(&format!("blob operation `{comp}`"))),
        }
    }

    /// The permissions that the operation needs. `level` is the level that the request addresses.
    pub fn needs(self, level: Level) -> Needs {
        let needs =
            |level, letters| Needs { level, letters, create_if_new: false, account_only: false };
        let account = |needs| Needs { account_only: true, ..needs };

        match self {
            Operation::ListContainers => account(needs(Level::Service, "l")),
            // Any permission is enough.
            Operation::AccountInfo => {
                Needs { account_only: level == Level::Service, ..needs(level, ANY) }
            }
            Operation::ServiceProperties => account(needs(Level::Service, "r")),
            Operation::SetServiceProperties => account(needs(Level::Service, "w")),
            Operation::FindBlobs => {
                Needs { account_only: level == Level::Service, ..needs(level, "f") }
            }
            // A signature must not be able to create further signatures.
            Operation::UserDelegationKey => account(needs(Level::Service, "")),
            // Each part of the batch is authorized separately.
            Operation::Batch => needs(level, ANY),
            Operation::CreateContainer => account(needs(Level::Container, "cw")),
            Operation::DeleteContainer => account(needs(Level::Container, "d")),
            Operation::ContainerProperties => account(needs(Level::Container, "r")),
            Operation::SetContainerMetadata => account(needs(Level::Container, "w")),
            // The delete permission also counts, because a client breaks a lease before a deletion.
            Operation::LeaseContainer => account(needs(Level::Container, "wd")),
            Operation::LeaseBlob => needs(Level::Blob, "wd"),
            // Only the account's key allows these operations.
            Operation::GetContainerAcl | Operation::SetContainerAcl => {
                account(needs(Level::Container, ""))
            }
            Operation::ListBlobs => needs(Level::Container, "l"),
            Operation::PutBlob
            | Operation::PutBlockList
            | Operation::PutAppendBlob
            | Operation::CopyBlob
            | Operation::CopyBlobFromUrl
            | Operation::PutBlobFromUrl => Needs { create_if_new: true, ..needs(Level::Blob, "w") },
            Operation::PutBlock | Operation::PutBlockFromUrl => needs(Level::Blob, "cw"),
            Operation::AppendBlock | Operation::AppendBlockFromUrl => needs(Level::Blob, "aw"),
            Operation::GetBlob | Operation::BlobProperties | Operation::GetBlockList => {
                needs(Level::Blob, "r")
            }
            Operation::DeleteBlob => needs(Level::Blob, "d"),
            Operation::SetBlobMetadata
            | Operation::SetBlobProperties
            | Operation::SetBlobTier
            | Operation::AbortCopy => needs(Level::Blob, "w"),
            Operation::GetBlobTags | Operation::SetBlobTags => needs(Level::Blob, "t"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table() {
        let of = |method, level, restype, comp| {
            let shape = Shape {
                method,
                level,
                restype,
                comp,
                blob_type: Some("BlockBlob"),
                copy_source: false,
                is_synchronous: false,
                past: false,
                has_directories: false,
            };
            Operation::of(shape).map_err(|error| error.code)
        };
        let container = Some("container");
        let cases = [
            ("GET", Level::Service, None, Some("list"), Ok(Operation::ListContainers)),
            ("POST", Level::Service, None, Some("batch"), Ok(Operation::Batch)),
            ("POST", Level::Service, container, Some("batch"), Ok(Operation::Batch)),
            (
                "PUT",
                Level::Service,
                Some("service"),
                Some("properties"),
                Ok(Operation::SetServiceProperties),
            ),
            ("GET", Level::Service, None, Some("blobs"), Ok(Operation::FindBlobs)),
            ("PUT", Level::Container, container, None, Ok(Operation::CreateContainer)),
            ("HEAD", Level::Container, container, None, Ok(Operation::ContainerProperties)),
            ("GET", Level::Container, container, Some("acl"), Ok(Operation::GetContainerAcl)),
            ("PUT", Level::Container, container, Some("lease"), Ok(Operation::LeaseContainer)),
            ("PUT", Level::Blob, None, None, Ok(Operation::PutBlob)),
            ("PUT", Level::Blob, None, Some("appendblock"), Ok(Operation::AppendBlock)),
            ("PUT", Level::Blob, None, Some("snapshot"), Err(Code::NotImplemented)),
            ("PUT", Level::Blob, None, Some("tags"), Ok(Operation::SetBlobTags)),
            ("POST", Level::Blob, None, None, Err(Code::UnsupportedHttpVerb)),
            ("PATCH", Level::Blob, None, None, Err(Code::UnsupportedHttpVerb)),
            ("HEAD", Level::Blob, None, None, Ok(Operation::BlobProperties)),
            ("GET", Level::Blob, Some("account"), Some("properties"), Ok(Operation::AccountInfo)),
        ];
        for (method, level, restype, comp, expected) in cases {
            assert_eq!(
                of(method, level, restype, comp),
                expected,
                "{method} {level:?} {restype:?} {comp:?}"
            );
        }
    }
}
