//! Maps a request to its operation and to the permissions that a signature needs
//! (`blob-wire.md` §6, §7). Pure.

use super::error::{Code, Error};
use crate::auth::blob::{Level, RequiredPermissions};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobOperation {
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
const ANY_PERMISSION: &str = "racwdxyltfmeopi";

/// The parts of a request that determine its operation.
#[derive(Debug, Clone, Copy)]
pub struct RequestShape<'a> {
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

impl BlobOperation {
    /// Whether the operation creates a whole blob, and so may set tags.
    pub fn creates_blob(self) -> bool {
        self.required_permissions(Level::Blob).create_if_new
    }

    pub fn from_shape(shape: RequestShape) -> Result<BlobOperation, Error> {
        let restype = shape.restype.unwrap_or_default();
        let comp = shape.comp.unwrap_or_default();

        if !matches!(shape.method, "GET" | "HEAD" | "PUT" | "DELETE" | "POST" | "OPTIONS") {
            return Err(Code::UnsupportedHttpVerb.into());
        }
        if shape.has_directories {
            return Err(Code::HierarchicalNamespaceNotEnabled.into());
        }
        if shape.past {
            return Err(Error::not_implemented("access to a snapshot or version of a blob"));
        }

        match shape.level {
            Level::Service => match (shape.method, restype, comp) {
                ("GET", "", "list") => Ok(BlobOperation::ListContainers),
                ("GET" | "HEAD", "account", "properties") => Ok(BlobOperation::AccountInfo),
                ("GET", "service", "properties") => Ok(BlobOperation::ServiceProperties),
                ("PUT", "service", "properties") => Ok(BlobOperation::SetServiceProperties),
                ("GET", "", "blobs") => Ok(BlobOperation::FindBlobs),
                ("POST", "service", "userdelegationkey") => Ok(BlobOperation::UserDelegationKey),
                // Also accept `restype=container`: the JavaScript SDK mistakes the account in a
                // path for a container.
                ("POST", "" | "container", "batch") => Ok(BlobOperation::Batch),
                (_, _, "") => Err(Code::InvalidQueryParameterValue.into()),
                _ => Err(Error::not_implemented(&format!(
                    "the service operation `restype={restype}&comp={comp}`"
                ))),
            },
            Level::Container => match (shape.method, restype, comp) {
                ("PUT", "container", "") => Ok(BlobOperation::CreateContainer),
                ("DELETE", "container", "") => Ok(BlobOperation::DeleteContainer),
                ("GET" | "HEAD", "container", "" | "metadata") => {
                    Ok(BlobOperation::ContainerProperties)
                }
                ("PUT", "container", "metadata") => Ok(BlobOperation::SetContainerMetadata),
                ("GET", "container", "list") => Ok(BlobOperation::ListBlobs),
                ("GET", "container", "blobs") => Ok(BlobOperation::FindBlobs),
                ("GET" | "HEAD", "container", "acl") => Ok(BlobOperation::GetContainerAcl),
                ("PUT", "container", "lease") => Ok(BlobOperation::LeaseContainer),
                ("PUT", "container", "acl") => Ok(BlobOperation::SetContainerAcl),
                ("POST", "container", "batch") => Ok(BlobOperation::Batch),
                (_, "account", "properties") => Ok(BlobOperation::AccountInfo),
                (_, "container", comp) => {
                    Err(Error::not_implemented(&format!("the container operation `{comp}`")))
                }
                // Without `restype`, a path with a single segment names a blob of the root
                // container.
                _ => Err(Error::not_implemented("the root container")),
            },
            Level::Blob if restype == "account" && comp == "properties" => {
                Ok(BlobOperation::AccountInfo)
            }
            Level::Blob => BlobOperation::for_blob(shape, comp),
        }
    }

    fn for_blob(shape: RequestShape, comp: &str) -> Result<BlobOperation, Error> {
        match (shape.method, comp) {
            ("PUT", "") => match shape.blob_type {
                Some("BlockBlob") if shape.copy_source => Ok(BlobOperation::PutBlobFromUrl),
                Some("BlockBlob") => Ok(BlobOperation::PutBlob),
                Some("AppendBlob") if !shape.copy_source => Ok(BlobOperation::PutAppendBlob),
                Some("PageBlob") => Err(Error::not_implemented("the blob type PageBlob")),
                Some(_) => {
                    let reason = "The header x-ms-blob-type must be BlockBlob or AppendBlob. If \
                                  the request has a copy source, only BlockBlob is allowed.";
                    Err(Error::new(Code::InvalidHeaderValue).because(reason))
                }
                None if shape.copy_source && shape.is_synchronous => {
                    Ok(BlobOperation::CopyBlobFromUrl)
                }
                None if shape.copy_source => Ok(BlobOperation::CopyBlob),
                None => Err(Error::new(Code::MissingRequiredHeader)
                    .because("The header x-ms-blob-type is missing.")),
            },
            ("PUT", "block") if shape.copy_source => Ok(BlobOperation::PutBlockFromUrl),
            ("PUT", "block") => Ok(BlobOperation::PutBlock),
            ("PUT", "appendblock") if shape.copy_source => Ok(BlobOperation::AppendBlockFromUrl),
            ("PUT", "appendblock") => Ok(BlobOperation::AppendBlock),
            ("PUT", "lease") => Ok(BlobOperation::LeaseBlob),
            ("PUT", "copy") => Ok(BlobOperation::AbortCopy),
            ("PUT", "blocklist") => Ok(BlobOperation::PutBlockList),
            ("PUT", "metadata") => Ok(BlobOperation::SetBlobMetadata),
            ("PUT", "properties") => Ok(BlobOperation::SetBlobProperties),
            ("PUT", "tags") => Ok(BlobOperation::SetBlobTags),
            ("PUT", "tier") => Ok(BlobOperation::SetBlobTier),
            ("GET", "tags") => Ok(BlobOperation::GetBlobTags),
            ("GET", "") => Ok(BlobOperation::GetBlob),
            ("GET", "blocklist") => Ok(BlobOperation::GetBlockList),
            ("HEAD", "") | ("GET" | "HEAD", "metadata") => Ok(BlobOperation::BlobProperties),
            ("DELETE", "") => Ok(BlobOperation::DeleteBlob),
            (_, "") => Err(Code::UnsupportedHttpVerb.into()),
            (_, comp) => Err(Error::not_implemented(&format!("the blob operation `{comp}`"))),
        }
    }

    /// The permissions that the operation needs. `level` is the level that the request addresses.
    pub fn required_permissions(self, level: Level) -> RequiredPermissions {
        let needs = |level, letters| RequiredPermissions {
            level,
            letters,
            create_if_new: false,
            account_only: false,
        };
        let account_only = |needs| RequiredPermissions { account_only: true, ..needs };

        match self {
            BlobOperation::ListContainers => account_only(needs(Level::Service, "l")),
            // Any permission is enough.
            BlobOperation::AccountInfo => RequiredPermissions {
                account_only: level == Level::Service,
                ..needs(level, ANY_PERMISSION)
            },
            BlobOperation::ServiceProperties => account_only(needs(Level::Service, "r")),
            BlobOperation::SetServiceProperties => account_only(needs(Level::Service, "w")),
            BlobOperation::FindBlobs => {
                RequiredPermissions { account_only: level == Level::Service, ..needs(level, "f") }
            }
            // A signature must not be able to create further signatures.
            BlobOperation::UserDelegationKey => account_only(needs(Level::Service, "")),
            // Each part of the batch is authorized separately.
            BlobOperation::Batch => needs(level, ANY_PERMISSION),
            BlobOperation::CreateContainer => account_only(needs(Level::Container, "cw")),
            BlobOperation::DeleteContainer => account_only(needs(Level::Container, "d")),
            BlobOperation::ContainerProperties => account_only(needs(Level::Container, "r")),
            BlobOperation::SetContainerMetadata => account_only(needs(Level::Container, "w")),
            // The delete permission also counts, because a client breaks a lease before a deletion.
            BlobOperation::LeaseContainer => account_only(needs(Level::Container, "wd")),
            BlobOperation::LeaseBlob => needs(Level::Blob, "wd"),
            // Only the account's key allows these operations.
            BlobOperation::GetContainerAcl | BlobOperation::SetContainerAcl => {
                account_only(needs(Level::Container, ""))
            }
            BlobOperation::ListBlobs => needs(Level::Container, "l"),
            BlobOperation::PutBlob
            | BlobOperation::PutBlockList
            | BlobOperation::PutAppendBlob
            | BlobOperation::CopyBlob
            | BlobOperation::CopyBlobFromUrl
            | BlobOperation::PutBlobFromUrl => {
                RequiredPermissions { create_if_new: true, ..needs(Level::Blob, "w") }
            }
            BlobOperation::PutBlock | BlobOperation::PutBlockFromUrl => needs(Level::Blob, "cw"),
            BlobOperation::AppendBlock | BlobOperation::AppendBlockFromUrl => {
                needs(Level::Blob, "aw")
            }
            BlobOperation::GetBlob
            | BlobOperation::BlobProperties
            | BlobOperation::GetBlockList => needs(Level::Blob, "r"),
            BlobOperation::DeleteBlob => needs(Level::Blob, "d"),
            BlobOperation::SetBlobMetadata
            | BlobOperation::SetBlobProperties
            | BlobOperation::SetBlobTier
            | BlobOperation::AbortCopy => needs(Level::Blob, "w"),
            BlobOperation::GetBlobTags | BlobOperation::SetBlobTags => needs(Level::Blob, "t"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table() {
        let of = |method, level, restype, comp| {
            let shape = RequestShape {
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
            BlobOperation::from_shape(shape).map_err(|error| error.code)
        };
        let container = Some("container");
        let cases = [
            ("GET", Level::Service, None, Some("list"), Ok(BlobOperation::ListContainers)),
            ("POST", Level::Service, None, Some("batch"), Ok(BlobOperation::Batch)),
            ("POST", Level::Service, container, Some("batch"), Ok(BlobOperation::Batch)),
            (
                "PUT",
                Level::Service,
                Some("service"),
                Some("properties"),
                Ok(BlobOperation::SetServiceProperties),
            ),
            ("GET", Level::Service, None, Some("blobs"), Ok(BlobOperation::FindBlobs)),
            ("PUT", Level::Container, container, None, Ok(BlobOperation::CreateContainer)),
            ("HEAD", Level::Container, container, None, Ok(BlobOperation::ContainerProperties)),
            ("GET", Level::Container, container, Some("acl"), Ok(BlobOperation::GetContainerAcl)),
            ("PUT", Level::Container, container, Some("lease"), Ok(BlobOperation::LeaseContainer)),
            ("PUT", Level::Blob, None, None, Ok(BlobOperation::PutBlob)),
            ("PUT", Level::Blob, None, Some("appendblock"), Ok(BlobOperation::AppendBlock)),
            ("PUT", Level::Blob, None, Some("snapshot"), Err(Code::NotImplemented)),
            ("PUT", Level::Blob, None, Some("tags"), Ok(BlobOperation::SetBlobTags)),
            ("POST", Level::Blob, None, None, Err(Code::UnsupportedHttpVerb)),
            ("PATCH", Level::Blob, None, None, Err(Code::UnsupportedHttpVerb)),
            ("HEAD", Level::Blob, None, None, Ok(BlobOperation::BlobProperties)),
            (
                "GET",
                Level::Blob,
                Some("account"),
                Some("properties"),
                Ok(BlobOperation::AccountInfo),
            ),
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
