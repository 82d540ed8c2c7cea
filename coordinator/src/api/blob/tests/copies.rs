//! Copies from this cluster and from other servers.

use super::rig::{Answer, Rig};
use super::signatures::sas;
use std::io::{Read, Write};
use std::net::TcpListener;

const HOST: (&str, &str) = ("host", "lote.test:11001");

/// A URL of this storage.
fn url(path: &str) -> String {
    format!("http://lote.test:11001{path}")
}

async fn copy(rig: &Rig, target: &str, source: &str, headers: &[(&str, &str)]) -> Answer {
    let mut all = vec![HOST, ("x-ms-copy-source", source)];
    all.extend_from_slice(headers);
    rig.send("PUT", target, &all, b"").await
}

async fn with_source(rig: &Rig) -> Vec<u8> {
    rig.create("cont").await;
    let content: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    let headers = [("x-ms-blob-content-type", "text/csv"), ("x-ms-meta-k", "v")];
    assert_eq!(rig.put("/acct/cont/a%20b", &headers, &content).await.status, 201);
    content
}

#[actix_rt::test]
async fn a_copy_of_a_blob_here_has_its_content_and_says_where_from() {
    let rig = Rig::new();
    let content = with_source(&rig).await;
    for (target, synchronous) in [("/acct/cont/one", "false"), ("/acct/cont/two", "true")] {
        let headers = [("x-ms-requires-sync", synchronous)];
        let answer = copy(&rig, target, &url("/acct/cont/a%20b"), &headers).await;
        assert_eq!(
            (answer.status, answer.header("x-ms-copy-status")),
            (202, "success"),
            "{}",
            answer.text()
        );
        let found = rig.get(target).await;
        assert!(found.body == content);
        assert_eq!(found.header("content-type"), "text/csv");
        assert_eq!(found.header("x-ms-meta-k"), "v");
        assert_eq!(found.header("x-ms-copy-id"), answer.header("x-ms-copy-id"));
        assert_eq!(found.header("x-ms-copy-source"), url("/acct/cont/a%20b"));
        assert_eq!(found.header("x-ms-copy-progress"), "3000000/3000000");
        assert_eq!(found.header("etag"), answer.header("etag"));
    }
    let listed = rig.get("/acct/cont?restype=container&comp=list&include=copy").await;
    assert_eq!(listed.texts("CopyStatus"), ["success"; 2]);
    assert!(rig.get("/acct/cont?restype=container&comp=list").await.texts("CopyStatus").is_empty());
    // `az` uses this URL form for a blob of its own account.
    let cloud = "https://acct.blob.core.windows.net/cont/a%20b";
    assert_eq!(copy(&rig, "/acct/cont/az", cloud, &[]).await.status, 202);
    assert!(rig.get("/acct/cont/az").await.body == content);
    // The request's metadata replaces the source's. A blob that overwrites a copy does not count as
    // a copy.
    copy(&rig, "/acct/cont/one", &url("/acct/cont/a%20b"), &[("x-ms-meta-n", "1")]).await;
    let found = rig.get("/acct/cont/one").await;
    assert_eq!((found.header("x-ms-meta-n"), found.header("x-ms-meta-k")), ("1", ""));
    rig.put("/acct/cont/one", &[], b"x").await;
    assert_eq!(rig.get("/acct/cont/one").await.header("x-ms-copy-id"), "");
    let abort = rig.send("PUT", "/acct/cont/two?comp=copy&copyid=x", &[], b"").await;
    assert_eq!(abort.outcome(), (409, "NoPendingCopyOperation"));
}

#[actix_rt::test]
async fn blocks_and_whole_blobs_from_ranges_and_sources() {
    let rig = Rig::new();
    let content = with_source(&rig).await;
    let source = url("/acct/cont/a%20b");
    for (id, range) in
        [("QQ==", "bytes=0-1999999"), ("Qg==", "bytes=2000000-"), ("Qw==", "bytes=5-9")]
    {
        let target = format!("/acct/cont/made?comp=block&blockid={id}");
        let answer = copy(&rig, &target, &source, &[("x-ms-source-range", range)]).await;
        assert_eq!(answer.status, 201, "{}", answer.text());
    }
    let list =
        b"<BlockList><Latest>Qg==</Latest><Latest>Qw==</Latest><Latest>QQ==</Latest></BlockList>";
    assert_eq!(rig.send("PUT", "/acct/cont/made?comp=blocklist", &[], list).await.status, 201);
    let expected = [&content[2_000_000..], &content[5..10], &content[..2_000_000]].concat();
    assert!(rig.get("/acct/cont/made").await.body == expected);
    let beyond = [("x-ms-source-range", "bytes=3000000-")];
    let answer = copy(&rig, "/acct/cont/made?comp=block&blockid=QQ==", &source, &beyond).await;
    assert_eq!(answer.outcome(), (416, "InvalidRange"));
    let block_blob = ("x-ms-blob-type", "BlockBlob");
    let put =
        copy(&rig, "/acct/cont/put", &source, &[block_blob, ("x-ms-blob-content-type", "t/x")])
            .await;
    assert_eq!(put.status, 201);
    let found = rig.get("/acct/cont/put").await;
    assert!(found.body == content);
    assert_eq!((found.header("content-type"), found.header("x-ms-copy-id")), ("t/x", ""));
    let bare = [block_blob, ("x-ms-copy-source-blob-properties", "false")];
    copy(&rig, "/acct/cont/put", &source, &bare).await;
    assert_eq!(rig.get("/acct/cont/put").await.header("content-type"), "application/octet-stream");
    // Append a block from a URL.
    rig.send("PUT", "/acct/cont/log", &[("x-ms-blob-type", "AppendBlob")], b"").await;
    let part = [("x-ms-source-range", "bytes=0-9")];
    assert_eq!(copy(&rig, "/acct/cont/log?comp=appendblock", &source, &part).await.status, 201);
    assert_eq!(rig.get("/acct/cont/log").await.body, content[..10]);
    // A copy of an append blob is also an append blob.
    copy(&rig, "/acct/cont/log2", &url("/acct/cont/log"), &[]).await;
    assert_eq!(rig.send("PUT", "/acct/cont/log2?comp=appendblock", &[], b"x").await.status, 201);
}

#[actix_rt::test]
async fn a_blob_of_any_size_gets_another_name() {
    let rig = Rig::new();
    rig.create("cont").await;
    // Repeat one block until the blob exceeds the size limit for external sources.
    let block = vec![7; 8 * 1024 * 1024];
    let count = 626;
    let size = block.len() * count;
    assert_eq!(
        rig.send("PUT", "/acct/cont/large?comp=block&blockid=QQ==", &[], &block).await.status,
        201
    );
    let list = format!("<BlockList>{}</BlockList>", "<Latest>QQ==</Latest>".repeat(count));
    let committed = rig.send("PUT", "/acct/cont/large?comp=blocklist", &[], list.as_bytes()).await;
    assert_eq!(committed.status, 201, "{}", committed.text());
    let source = url("/acct/cont/large");
    let block_blob = [("x-ms-blob-type", "BlockBlob")];
    for (target, headers, expected) in [("copy", &[][..], 202), ("put", &block_blob, 201)] {
        let target = format!("/acct/cont/{target}");
        let answer = copy(&rig, &target, &source, headers).await;
        assert_eq!(answer.status, expected, "{}", answer.text());
    }
    let listed = rig.get("/acct/cont?restype=container&comp=list").await;
    assert_eq!(listed.texts("Content-Length"), vec![size.to_string(); 3]);
    // The size limit applies to a range, because its bytes may have to be rewritten.
    let part = [("x-ms-source-range", "bytes=1-4194304001")];
    let answer = copy(&rig, "/acct/cont/x?comp=block&blockid=QQ==", &source, &part).await;
    assert_eq!(answer.outcome(), (413, "RequestBodyTooLarge"));
}

#[actix_rt::test]
async fn who_may_copy_what() {
    let rig = Rig::new();
    with_source(&rig).await;
    let source = url("/acct/cont/a%20b");
    let unverified = (404, "CannotVerifyCopySource");
    assert_eq!(
        copy(&rig, "/acct/cont/x", &url("/acct/cont/none"), &[]).await.outcome(),
        unverified
    );
    assert_eq!(
        copy(&rig, "/acct/none/x", &source, &[]).await.outcome(),
        (404, "ContainerNotFound")
    );
    assert_eq!(
        copy(&rig, "/acct/cont/x", "file:///etc/passwd", &[]).await.outcome(),
        (400, "InvalidHeaderValue")
    );
    // Copy with a write-only signature, and with a signature that may also read.
    for (of_target, of_source, expected) in
        [("w", "", 401), ("w", "w", 403), ("w", "r", 202), ("r", "r", 403)]
    {
        let target = format!("/acct/cont/x?{}", sas(&rig, of_target));
        let source = match of_source {
            "" => source.clone(),
            letters => format!("{source}?{}", sas(&rig, letters)),
        };
        let headers = [HOST, ("x-ms-copy-source", source.as_str())];
        let answer = rig.send_raw("PUT", &target, &headers, b"").await;
        assert_eq!(answer.status, expected, "{of_target} {of_source} {}", answer.text());
    }
    assert!(!rig.get("/acct/cont/x").await.header("x-ms-copy-source").contains("sig"), "a secret");
    // Conditions on the source and on the target.
    let conditions = [
        ("x-ms-source-if-match", "\"0x1\"", "SourceConditionNotMet"),
        ("if-match", "\"0x1\"", "TargetConditionNotMet"),
    ];
    for (name, value, code) in conditions {
        assert_eq!(
            copy(&rig, "/acct/cont/x", &source, &[(name, value)]).await.outcome(),
            (412, code)
        );
    }
    let put_from_url = [("x-ms-blob-type", "BlockBlob"), ("x-ms-source-if-match", "\"0x1\"")];
    assert_eq!(
        copy(&rig, "/acct/cont/x", &source, &put_from_url).await.outcome(),
        (412, "CannotVerifyCopySource")
    );
    let new = [("if-none-match", "*")];
    assert_eq!(
        copy(&rig, "/acct/cont/x", &source, &new).await.outcome(),
        (409, "BlobAlreadyExists")
    );
    let wrong =
        [("x-ms-blob-type", "BlockBlob"), ("x-ms-source-content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")];
    assert_eq!(copy(&rig, "/acct/cont/x", &source, &wrong).await.outcome(), (400, "Md5Mismatch"));
}

/// Starts a server that gives each connection the next of `answers`. Returns its URL, and a thread
/// that returns the requests.
fn server(answers: Vec<String>) -> (String, std::thread::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/file?secret=1", listener.local_addr().unwrap());
    let thread = std::thread::spawn(move || {
        let mut asked = Vec::new();
        for answer in answers {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).unwrap();
            asked.push(String::from_utf8_lossy(&request[..length]).into_owned());
            stream.write_all(answer.as_bytes()).unwrap();
        }
        asked
    });
    (url, thread)
}

fn answer(status: &str, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n{headers}\r\n{body}",
        body.len()
    )
}

#[actix_rt::test]
async fn a_source_elsewhere_is_fetched() {
    let rig = Rig::new();
    rig.create("cont").await;
    let described = "content-type: text/css\r\nx-ms-meta-k: v\r\n";
    let cut = answer("200 OK", "", "0123456789").replace("0123456789", "01234");
    let (url, server) = server(vec![
        answer("200 OK", described, "0123456789"),
        answer("206 Partial Content", "", "234"),
        answer("200 OK", "", "0123456789"),
        answer("403 Forbidden", "", ""),
        answer("302 Found", "location: http://127.0.0.1:1/\r\n", ""),
        cut,
        answer("412 Precondition Failed", "", ""),
    ]);
    assert_eq!(copy(&rig, "/acct/cont/x", &url, &[]).await.status, 202);
    let found = rig.get("/acct/cont/x").await;
    assert_eq!((found.text(), found.header("content-type")), ("0123456789", "text/css"));
    assert_eq!(found.header("x-ms-meta-k"), "v");
    assert_eq!(found.header("content-md5"), "eB5eJF1ptWaXm4bijSPyxw==");
    assert_eq!(found.header("x-ms-copy-source"), url.split('?').next().unwrap());
    let range = [("x-ms-source-range", "bytes=2-4")];
    let block = "/acct/cont/y?comp=block&blockid=QQ==";
    assert_eq!(copy(&rig, block, &url, &range).await.status, 201);
    let unverified = (404, "CannotVerifyCopySource");
    // In turn, the source ignores the range, refuses, redirects, and truncates its body.
    assert_eq!(copy(&rig, block, &url, &range).await.outcome(), unverified);
    for status in [403, 404, 404] {
        let answer = copy(&rig, "/acct/cont/z", &url, &[]).await;
        assert_eq!(answer.outcome(), (status, "CannotVerifyCopySource"));
        assert!(!answer.text().contains("secret"), "{}", answer.text());
    }
    let condition = [("x-ms-source-if-match", "\"0x7\"")];
    assert_eq!(
        copy(&rig, "/acct/cont/z", &url, &condition).await.outcome(),
        (412, "SourceConditionNotMet")
    );
    let asked = server.join().unwrap();
    assert!(asked[0].starts_with("GET /file?secret=1 "), "{}", asked[0]);
    assert!(asked[1].contains("bytes=2-4") && asked[6].contains("if-match: \"0x7\""));
    assert_eq!(rig.get("/acct/cont/z").await.status, 404);
    let gone = copy(&rig, "/acct/cont/z", "http://127.0.0.1:1/x?secret=1", &[]).await;
    assert_eq!(gone.outcome(), unverified);
    assert!(!gone.text().contains("secret"));
}

#[actix_rt::test]
async fn a_task_copies_only_the_blobs_that_its_token_may_read() {
    let rig = Rig::new();
    rig.create("output").await;

    for (container, status) in [("input", 202), ("other", 403)] {
        let path = format!("/acct/{container}/b");
        rig.create(container).await;
        rig.put(&path, &[], b"data").await;

        let source = url(&path);
        let headers =
            [HOST, ("authorization", "Bearer task"), ("x-ms-copy-source", source.as_str())];
        let answer = rig.send_raw("PUT", "/acct/output/copy", &headers, b"").await;
        assert_eq!(answer.status, status, "{container}: {}", answer.text());
    }
}
