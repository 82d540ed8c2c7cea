//! Shared access signatures on the wire, and credentials that are refused.

use super::rig::{KEY, Rig, hmac};
use crate::auth::blob::sas::{ContainerSas, sign_container};
use lote_types::model::Timestamp;

pub fn sas(rig: &Rig, permissions: &str) -> String {
    let expiry = Timestamp(rig.now().0 + 60_000);
    let container = ContainerSas {
        account: "acct",
        key: KEY,
        container: "cont",
        permissions,
        expiry,
        protocol: None,
    };
    sign_container(&container)
}

fn encode(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

const BLOCK_BLOB: [(&str, &str); 1] = [("x-ms-blob-type", "BlockBlob")];

#[actix_rt::test]
async fn a_container_signature_allows_what_it_says() {
    let rig = Rig::new();
    rig.create("cont").await;
    rig.create("other").await;
    rig.put("/acct/cont/b", &[], b"data").await;
    rig.put("/acct/cont/c", &[], b"data").await;
    let denied = (403, "AuthorizationPermissionMismatch");
    let table = [
        // Columns: permission letters, and the statuses of read, overwrite, create, stage, commit
        // over a blob, delete, list, metadata.
        ("r", [200, 403, 403, 403, 403, 403, 403, 403]),
        ("l", [403, 403, 403, 403, 403, 403, 200, 403]),
        ("c", [403, 403, 201, 201, 403, 403, 403, 403]),
        ("w", [403, 201, 201, 201, 201, 403, 403, 200]),
        ("d", [403, 403, 403, 403, 403, 202, 403, 403]),
        ("racwdl", [200, 201, 201, 201, 201, 202, 200, 200]),
    ];
    for (letters, expected) in table {
        let query = sas(&rig, letters);
        let list = b"<BlockList></BlockList>";
        let found = [
            rig.send_raw("GET", &format!("/acct/cont/b?{query}"), &[], b"").await,
            rig.send_raw("PUT", &format!("/acct/cont/b?{query}"), &BLOCK_BLOB, b"x").await,
            rig.send_raw("PUT", &format!("/acct/cont/new?{query}"), &BLOCK_BLOB, b"x").await,
            rig.send_raw(
                "PUT",
                &format!("/acct/cont/s?comp=block&blockid=QQ%3D%3D&{query}"),
                &[],
                b"x",
            )
            .await,
            rig.send_raw("PUT", &format!("/acct/cont/b?comp=blocklist&{query}"), &[], list).await,
            rig.send_raw("DELETE", &format!("/acct/cont/b?{query}"), &[], b"").await,
            rig.send_raw(
                "GET",
                &format!("/acct/cont?restype=container&comp=list&{query}"),
                &[],
                b"",
            )
            .await,
            rig.send_raw("PUT", &format!("/acct/cont/c?comp=metadata&{query}"), &[], b"").await,
        ];
        for (index, answer) in found.iter().enumerate() {
            assert_eq!(
                answer.status,
                expected[index],
                "{letters} {index} {}",
                answer.header("x-ms-error-code")
            );
            if answer.status == 403 {
                assert_eq!(answer.outcome(), denied, "{letters} {index}");
            }
        }
        rig.put("/acct/cont/b", &[], b"data").await;
        rig.send("DELETE", "/acct/cont/new", &[], b"").await;
    }
    let query = sas(&rig, "racwdl");
    let other = rig
        .send_raw("GET", &format!("/acct/other?restype=container&comp=list&{query}"), &[], b"")
        .await;
    assert_eq!(other.outcome(), (403, "AuthenticationFailed"));
    for (method, target) in [
        ("PUT", "cont?restype=container"),
        ("DELETE", "cont?restype=container"),
        ("GET", "cont?restype=container"),
    ] {
        let answer = rig.send_raw(method, &format!("/acct/{target}&{query}"), &[], b"").await;
        assert_eq!(answer.outcome(), (403, "AuthorizationFailure"), "{method} {target}");
    }
    // If the client names no API version, the signature's version applies.
    let get = rig.send_raw("GET", &format!("/acct/cont/b?{query}"), &[], b"").await;
    assert_eq!(get.header("x-ms-version"), "2021-12-02");
    rig.advance_ms(61_000);
    let late = rig.send_raw("GET", &format!("/acct/cont/b?{query}"), &[], b"").await;
    assert_eq!(late.outcome(), (403, "AuthenticationFailed"));
}

#[actix_rt::test]
async fn a_signature_shows_tags_only_with_the_permission() {
    let rig = Rig::new();
    rig.create("cont").await;
    rig.put("/acct/cont/b", &[("x-ms-tags", "patient=anna")], b"data").await;
    for (letters, shown, read, copied) in [("rl", &[][..], 403, 403), ("rlt", &["anna"], 200, 202)]
    {
        let query = sas(&rig, letters);
        let list = format!("/acct/cont?restype=container&comp=list&include=tags&{query}");
        let listed = rig.send_raw("GET", &list, &[], b"").await;
        assert_eq!((listed.status, listed.texts("Value")), (200, shown.to_vec()), "{letters}");
        let guess = [("x-ms-if-tags", "patient = 'anna'")];
        let guessed = rig.send_raw("GET", &format!("/acct/cont/b?{query}"), &guess, b"").await;
        assert_eq!(guessed.status, read, "{letters}");
        let source = format!("http://here/acct/cont/b?{query}");
        let copy = [
            ("host", "here"),
            ("x-ms-copy-source", &source),
            ("x-ms-copy-source-tag-option", "COPY"),
        ];
        assert_eq!(
            rig.send("PUT", "/acct/cont/copy", &copy, b"").await.status,
            copied,
            "{letters}"
        );
        rig.send("DELETE", "/acct/cont/copy", &[], b"").await;
    }
}

#[actix_rt::test]
async fn a_blob_signature_with_an_odd_name_and_overrides() {
    let rig = Rig::new();
    rig.create("cont").await;
    rig.put("/acct/cont/dir%2Fa%20+%25.txt", &[("content-type", "text/plain")], b"data").await;
    let lines = [
        "r",
        "",
        "2030-01-01",
        "/blob/acct/cont/dir/a +%.txt",
        "",
        "",
        "",
        "2021-12-02",
        "b",
        "",
        "",
        "",
        "inline",
        "",
        "",
        "text/html",
    ];
    let signature = encode(&hmac(KEY, &lines.join("\n")));
    let query = format!(
        "sv=2021-12-02&sr=b&sp=r&se=2030-01-01&rscd=inline&rsct=text%2Fhtml&sig={signature}"
    );
    for path in ["dir%2Fa%20+%25.txt", "dir/a%20%2B%25.txt"] {
        let get = rig.send_raw("GET", &format!("/acct/cont/{path}?{query}"), &[], b"").await;
        assert_eq!((get.status, get.body.as_slice()), (200, b"data".as_slice()), "{}", get.text());
        assert_eq!(get.header("content-type"), "text/html");
        assert_eq!(get.header("content-disposition"), "inline");
    }
    let list = rig
        .send_raw("GET", &format!("/acct/cont?restype=container&comp=list&{query}"), &[], b"")
        .await;
    assert_eq!(list.outcome(), (403, "AuthorizationResourceTypeMismatch"));
}

#[actix_rt::test]
async fn an_account_signature() {
    let rig = Rig::new();
    rig.create("cont").await;
    let text = "acct\nrwlc\nb\nsc\n\n2030-01-01\n\n\n2021-12-02\n\n";
    let signature = encode(&hmac(KEY, text));
    let query = format!("sv=2021-12-02&ss=b&srt=sc&sp=rwlc&se=2030-01-01&sig={signature}");
    let list = rig.send_raw("GET", &format!("/acct/?comp=list&{query}"), &[], b"").await;
    assert_eq!(list.texts("Name"), ["cont"]);
    let create =
        rig.send_raw("PUT", &format!("/acct/made?restype=container&{query}"), &[], b"").await;
    assert_eq!(create.status, 201);
    let get = rig.send_raw("GET", &format!("/acct/cont/b?{query}"), &[], b"").await;
    assert_eq!(get.outcome(), (403, "AuthorizationResourceTypeMismatch"));
    let delete =
        rig.send_raw("DELETE", &format!("/acct/made?restype=container&{query}"), &[], b"").await;
    assert_eq!(delete.outcome(), (403, "AuthorizationPermissionMismatch"));
}

#[actix_rt::test]
async fn bad_credentials() {
    let rig = Rig::new();
    let none = rig.send_raw("GET", "/acct?comp=list", &[], b"").await;
    assert_eq!(none.outcome(), (401, "NoAuthenticationInformation"));
    assert_eq!(none.header("www-authenticate"), "SharedKey");
    let date = rig.now().to_http_date();
    for authorization in
        ["SharedKey acct:AAAA", "SharedKeyLite acct:x", "Bearer x", "SharedKey nobody:AAAA", "x"]
    {
        let headers = [("authorization", authorization), ("x-ms-date", date.as_str())];
        let answer = rig.send_raw("GET", "/acct?comp=list", &headers, b"").await;
        assert_eq!(answer.outcome(), (403, "AuthenticationFailed"), "{authorization}");
    }
    // In a host-style URL, the path starts with the container.
    rig.create("cont").await;
    let query = sas(&rig, "l");
    let host = [("host", "acct.blob.example.org")];
    let list = rig
        .send_raw("GET", &format!("/cont?restype=container&comp=list&{query}"), &host, b"")
        .await;
    assert_eq!(list.status, 200, "{}", list.text());
    assert!(list.text().contains("ServiceEndpoint=\"http://acct.blob.example.org/\""));
    let default =
        rig.send_raw("GET", &format!("/cont?restype=container&comp=list&{query}"), &[], b"").await;
    assert_eq!(default.status, 200);
}

/// Status and code of a request with a bearer token.
async fn with_token(
    rig: &Rig,
    token: &str,
    method: &str,
    target: &str,
    body: &[u8],
) -> (u16, String) {
    let authorization = format!("Bearer {token}");
    let headers = [("authorization", authorization.as_str()), ("x-ms-blob-type", "BlockBlob")];
    let answer = rig.send_raw(method, target, &headers, body).await;
    let (status, code) = answer.outcome();
    (status, code.to_owned())
}

#[actix_rt::test]
async fn tokens_are_good_for_what_they_say() {
    let rig = Rig::new();
    for container in ["input", "output", "other"] {
        rig.create(container).await;
        rig.put(&format!("/acct/{container}/b"), &[], b"data").await;
    }
    let table = [
        // Columns: token, container, and the statuses of read, write, list, get container
        // properties, create container.
        ("all", "other", [200, 201, 200, 200, 201]),
        ("read", "other", [200, 403, 200, 200, 403]),
        ("task", "input", [200, 403, 200, 200, 403]),
        ("task", "output", [200, 201, 200, 200, 403]),
        ("task", "other", [403, 403, 403, 403, 403]),
        ("none", "other", [403, 403, 403, 403, 403]),
    ];
    for (token, container, expected) in table {
        let blob = format!("/{container}/b");
        let of_container = format!("/{container}?restype=container");
        let found = [
            with_token(&rig, token, "GET", &blob, b"").await,
            with_token(&rig, token, "PUT", &blob, b"data").await,
            with_token(&rig, token, "GET", &format!("{of_container}&comp=list"), b"").await,
            with_token(&rig, token, "GET", &of_container, b"").await,
            with_token(&rig, token, "PUT", "/new?restype=container", b"").await,
        ];
        assert_eq!(
            found.clone().map(|(status, _)| status),
            expected,
            "{token} {container}: {found:?}"
        );
    }
}

#[actix_rt::test]
async fn a_token_finds_blobs_by_tags_only_where_it_may_read() {
    let rig = Rig::new();
    for container in ["input", "other"] {
        rig.create(container).await;
        rig.put(&format!("/acct/{container}/b"), &[("x-ms-tags", "kind=frame")], b"data").await;
    }
    let table: [(_, _, _, &[&str]); 5] = [
        ("read", "/?", 200, &["input", "other"]),
        ("read", "/other?restype=container&", 200, &["other"]),
        ("task", "/input?restype=container&", 200, &["input"]),
        ("task", "/other?restype=container&", 403, &[]),
        ("task", "/?", 403, &[]),
    ];
    for (token, place, status, found) in table {
        let target = format!("{place}comp=blobs&where=kind%3D'frame'");
        let authorization = format!("Bearer {token}");
        let answer = rig.send_raw("GET", &target, &[("authorization", &authorization)], b"").await;
        assert_eq!(
            (answer.status, &answer.texts("ContainerName")[..]),
            (status, found),
            "{token} {place}"
        );
    }
}

#[actix_rt::test]
async fn who_has_a_token_can_sign_urls() {
    let rig = Rig::new();
    rig.create("cont").await;
    rig.put("/acct/cont/b", &[], b"data").await;
    let target = "/?restype=service&comp=userdelegationkey";
    let expiry = Timestamp(rig.now().0 / 1000 * 1000 + 60_000);
    let body = format!("<KeyInfo><Start></Start><Expiry>{expiry}</Expiry></KeyInfo>");
    assert_eq!(with_token(&rig, "read", "POST", target, body.as_bytes()).await.0, 403);
    let answer =
        rig.send_raw("POST", target, &[("authorization", "Bearer all")], body.as_bytes()).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let part = |name: &str| answer.texts(name)[0].to_owned();
    let of_key =
        ["SignedOid", "SignedTid", "SignedStart", "SignedExpiry", "SignedService", "SignedVersion"];
    let of_key = of_key.map(part);
    let secret = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, part("Value")).unwrap();
    let sign = |of_key: &[String; 6]| {
        let signed = format!(
            "r\n\n{expiry}\n/blob/acct/cont/b\n{}\n\n\n\n\n\n2022-11-02\nb\n\n\n\n\n\n\n",
            of_key.join("\n")
        );
        let names = ["skoid", "sktid", "skt", "ske", "sks", "skv"];
        let parts: String = names
            .iter()
            .zip(of_key)
            .map(|(name, part)| format!("&{name}={}", encode(part)))
            .collect();
        let time = encode(&expiry.to_string());
        let signature = encode(&hmac(&secret, &signed));
        format!("/acct/cont/b?sp=r&se={time}&sv=2022-11-02&sr=b{parts}&sig={signature}")
    };
    let url = sign(&of_key);
    let read = rig.send_raw("GET", &url, &[], b"").await;
    assert_eq!((read.status, read.text()), (200, "data"));
    // A signature is invalid if it claims another expiry or another holder for the key.
    let mut later = of_key.clone();
    later[3] = Timestamp(expiry.0 + 1_000).to_string();
    assert_eq!(rig.send_raw("GET", &sign(&later), &[], b"").await.status, 403);
    let mut other = of_key.clone();
    other[0] = other[0].replace('7', "8");
    assert_eq!(rig.send_raw("GET", &sign(&other), &[], b"").await.status, 403);
    rig.advance_ms(61_000);
    assert_eq!(rig.send_raw("GET", &url, &[], b"").await.status, 403);
}
