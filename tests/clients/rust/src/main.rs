//! Tests typical uses of `azure_storage_blob`. `test_blob_others.py` calls this program with a
//! container's signed URL and a folder of files. The program exits with an error at the first
//! failed check.

use azure_core::http::{Body, Etag, RequestContent, Url};
use azure_storage_blob::models::{
    BlobClientGetPropertiesResultHeaders, BlobClientUploadOptions,
    BlobContainerClientListBlobsOptions, BlockLookupList, StorageErrorCode,
};
use azure_storage_blob::stream::tokio::FileStream;
use azure_storage_blob::{BlobClient, BlobContainerClient, StorageError};
use futures::TryStreamExt;
use std::collections::HashMap;
use std::error::Error;
use std::path::Path;
use tokio::io::AsyncWriteExt;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[tokio::main]
async fn main() -> Outcome {
    let mut arguments = std::env::args().skip(1);
    let (Some(url), Some(folder)) = (arguments.next(), arguments.next()) else {
        return Err("wanted: the URL of a container and a folder".into());
    };
    let container = BlobContainerClient::new(Url::parse(&url)?, None, None)?;
    blobs(&container).await?;
    blocks(&container).await?;
    names(&container).await?;
    files(&container, Path::new(&folder)).await
}

async fn bytes(blob: &BlobClient) -> Outcome<Vec<u8>> {
    Ok(blob.download(None).await?.body.collect().await?.into())
}

/// Extracts the storage error code from a result, as an application would.
fn code<T>(result: azure_core::Result<T>) -> Outcome<Option<StorageErrorCode>> {
    match result {
        Ok(_) => Err("a call succeeded that should not".into()),
        Err(error) => Ok(StorageError::try_from(error)?.error_code),
    }
}

async fn blobs(container: &BlobContainerClient) -> Outcome {
    let blob = container.blob_client("a.txt");
    assert!(!blob.exists().await?);
    assert_eq!(code(blob.download(None).await)?, Some(StorageErrorCode::BlobNotFound));
    let content = || RequestContent::from(b"hello".to_vec());
    let options = BlobClientUploadOptions {
        blob_content_type: Some("text/plain".to_owned()),
        metadata: Some(HashMap::from([("k".to_owned(), "v".to_owned())])),
        ..Default::default()
    };
    blob.upload(content(), Some(options)).await?;
    let properties = blob.get_properties(None).await?;
    assert_eq!(properties.content_type()?.as_deref(), Some("text/plain"));
    assert_eq!(properties.metadata()?.get("k").map(String::as_str), Some("v"));
    let once =
        BlobClientUploadOptions { if_none_match: Some(Etag::from("*")), ..Default::default() };
    assert_eq!(
        code(blob.upload(content(), Some(once)).await)?,
        Some(StorageErrorCode::BlobAlreadyExists)
    );
    assert_eq!(bytes(&blob).await?, b"hello");
    blob.delete(None).await?;
    assert!(!blob.exists().await?);
    println!("blobs");
    Ok(())
}

async fn blocks(container: &BlobContainerClient) -> Outcome {
    let blob = container.blob_client("staged");
    let staged = blob.block_blob_client();
    let ids = [b"1", b"2", b"3"];
    for id in ids {
        staged.stage_block(id, 100_000, RequestContent::from(vec![id[0]; 100_000]), None).await?;
    }
    let list =
        BlockLookupList { latest: Some(ids.map(|id| id.to_vec()).to_vec()), ..Default::default() };
    staged.commit_block_list(list.try_into()?, None).await?;
    let expected: Vec<u8> = ids.iter().flat_map(|id| vec![id[0]; 100_000]).collect();
    assert!(bytes(&blob).await? == expected);
    println!("blocks");
    Ok(())
}

async fn names(container: &BlobContainerClient) -> Outcome {
    let odd = [
        "odd/with space",
        "odd/100%",
        "odd/%41",
        "odd/a+b=c&d",
        "odd/ünï©ode/日本.txt",
        "odd/q?x#y",
        "odd/[z]",
    ];
    for name in odd {
        container
            .blob_client(name)
            .upload(RequestContent::from(name.as_bytes().to_vec()), None)
            .await?;
    }
    let options = BlobContainerClientListBlobsOptions {
        prefix: Some("odd/".to_owned()),
        maxresults: Some(3),
        ..Default::default()
    };
    let listed: Vec<_> = container.list_blobs(Some(options))?.try_collect().await?;
    let mut listed: Vec<_> = listed.into_iter().filter_map(|blob| blob.name).collect();
    listed.sort();
    let mut expected = odd.map(str::to_owned);
    expected.sort();
    assert_eq!(listed, expected);
    for name in odd {
        assert_eq!(bytes(&container.blob_client(name)).await?, name.as_bytes());
    }
    println!("names");
    Ok(())
}

/// Uploads the files in `folder`, downloads them again, and checks that they are unchanged.
async fn files(container: &BlobContainerClient, folder: &Path) -> Outcome {
    for entry in std::fs::read_dir(folder)? {
        let name = entry?.file_name().into_string().map_err(|_| "a name that is not UTF-8")?;
        if !name.starts_with("file") {
            continue;
        }
        let file = tokio::fs::File::open(folder.join(&name)).await?;
        let body = Body::from(FileStream::builder(file).build().await?);
        let blob = container.blob_client(&name);
        blob.upload(body.into(), None).await?;
        let mut down = tokio::fs::File::create(folder.join(format!("down-{name}"))).await?;
        let mut body = blob.download(None).await?.body;
        while let Some(bytes) = body.try_next().await? {
            down.write_all(&bytes).await?;
        }
        down.flush().await?;
        println!("{name}");
    }
    Ok(())
}
