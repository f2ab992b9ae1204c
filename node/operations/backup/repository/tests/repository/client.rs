//! The S3 client against moto, through a proxy that injects faults.

use std::io::Cursor;
use std::time::Duration;

use bytes::Bytes;
use rung_s3_client::{
    Attributes, Client, Config, ErrorKind, Limits, ListRequest, ReaderSource, S3Error,
};

use crate::moto::moto;
use crate::proxy::{Fault, Proxy};
use crate::{FailingReader, random_bytes};

const NONE: &Attributes = &Attributes::new();
const TWO_PARTS: usize = (8 << 20) + 1000;

fn connect(adjust: impl FnOnce(&mut Config)) -> Option<(Client, Proxy)> {
    let moto = moto()?;
    let proxy = Proxy::start(moto.address);
    let mut config = Config {
        bucket: "bucket".into(),
        endpoint: Some(proxy.url.clone()),
        region: None,
        access_key_id: moto.access_key_id.clone(),
        secret_access_key: moto.secret_access_key.clone(),
        session_token: None,
        limits: Limits { backoff: Duration::from_millis(1), ..Limits::default() },
    };
    adjust(&mut config);
    Some((Client::new(config).unwrap(), proxy))
}

async fn read(client: &Client, key: &str) -> Result<Vec<u8>, S3Error> {
    let (mut download, mut bytes) = (client.get(key).await?, Vec::new());
    while let Some(chunk) = download.chunk().await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

async fn upload(client: &Client, key: &str, bytes: &[u8]) -> Result<u64, S3Error> {
    client.upload(key, NONE, None, ReaderSource::new(Box::new(Cursor::new(bytes.to_vec())))).await
}

#[tokio::test]
async fn objects_keep_their_keys_and_attributes_over_one_connection() {
    let Some((client, proxy)) = connect(|_| {}) else { return };
    let attributes = [("content-type", "image/png"), ("x-amz-meta-owner", "a b")];
    let attributes = Attributes::from(attributes.map(|(name, value)| (name.into(), value.into())));
    let key = "odd a+b é.png";
    client.put(key, &attributes, Bytes::from_static(b"data")).await.unwrap();
    assert_eq!(read(&client, key).await.unwrap(), b"data");
    let info = client.head(key).await.unwrap();
    assert_eq!((info.size, info.attributes), (Some(4), attributes));
    let mut listing = client.list(ListRequest { prefix: "odd".into(), ..ListRequest::default() });
    assert_eq!(listing.page().await.unwrap().unwrap().objects[0].key, key);
    client.delete(key).await.unwrap();
    client.delete(key).await.unwrap();
    assert_eq!(client.head(key).await.unwrap_err().kind, ErrorKind::NoSuchKey);
    assert_eq!(client.delete("").await.unwrap_err().kind, ErrorKind::Config);
    assert_eq!((proxy.count("content-md5: "), proxy.count("aws-chunked")), (1, 0));
    assert_eq!(proxy.state.lock().unwrap().connections, 1);
}

#[tokio::test]
async fn errors_name_their_cause_and_only_transient_ones_are_retried() {
    let Some((client, proxy)) = connect(|_| {}) else { return };
    let moved = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-1</Region></Error>";
    for (fault, attempts, kind) in [
        (Fault::error(403, "RequestTimeTooSkewed"), 1, ErrorKind::ClockSkew),
        (Fault::error(403, "AccessDenied"), 1, ErrorKind::Denied),
        (Fault::error(403, "QuotaExceeded"), 1, ErrorKind::Full),
        (Fault::Respond(400, moved.into()), 1, ErrorKind::WrongRegion),
        (Fault::Respond(404, "<html>Not found</html>".into()), 1, ErrorKind::Protocol),
        (Fault::error(503, "SlowDown"), 6, ErrorKind::Throttled),
        (Fault::error(200, "InternalError"), 6, ErrorKind::Server),
        (Fault::Reset, 6, ErrorKind::Connection),
    ] {
        proxy.inject("PUT", vec![fault; attempts]);
        assert_eq!(client.put("refused", NONE, "x".into()).await.unwrap_err().kind, kind);
        proxy.expect_all_faults_hit();
    }
    let wrong: [(fn(&mut Config), _); 3] = [
        (|config| config.secret_access_key.push('x'), ErrorKind::WrongKeys),
        (|config| config.access_key_id.push('X'), ErrorKind::WrongKeys),
        (|config| config.bucket.push('x'), ErrorKind::NoSuchBucket),
    ];
    for (adjust, kind) in wrong {
        assert_eq!(read(&connect(adjust).unwrap().0, "key").await.unwrap_err().kind, kind);
    }
}

#[tokio::test]
async fn a_multipart_upload_survives_faults_and_is_aborted_on_failure() {
    let Some((client, proxy)) = connect(|_| {}) else { return };
    let bytes = random_bytes(TWO_PARTS);
    proxy.inject("?uploads", [Fault::error(503, "SlowDown")]);
    proxy.inject("partNumber=1", [Fault::Reset, Fault::error(500, "InternalError")]);
    // The second attempt completes the upload, but its response is lost.
    let gone = Fault::error(404, "NoSuchUpload");
    proxy.inject("?uploadId", [Fault::error(200, "InternalError"), Fault::Cut(0), gone]);
    assert_eq!(upload(&client, "multipart", &bytes).await.unwrap(), TWO_PARTS as u64);
    proxy.expect_all_faults_hit();

    proxy.inject("partNumber=2", [Fault::error(507, "InsufficientStorage")]);
    let error = upload(&client, "multipart", &vec![0; TWO_PARTS]).await.unwrap_err();
    assert_eq!((error.kind, proxy.count("DELETE")), (ErrorKind::Full, 1));
    let source = ReaderSource::new(FailingReader::after(TWO_PARTS));
    let error = client.upload("multipart", NONE, None, source).await.unwrap_err();
    assert_eq!((error.kind, proxy.count("DELETE")), (ErrorKind::Source, 2));

    proxy.inject("partNumber=1", [Fault::Stall(0)]);
    let before = proxy.count("partNumber=1");
    let seen = async |text, count| {
        while proxy.count(text) < count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        result = upload(&client, "multipart", &bytes[1..]) => panic!("{result:?}"),
        () = seen("partNumber=1", before + 1) => {}
    }
    tokio::time::timeout(Duration::from_secs(30), seen("DELETE", 3)).await.unwrap();
    assert!(read(&client, "multipart").await.unwrap() == bytes);
}

#[tokio::test]
async fn a_download_resumes_unless_the_object_changed() {
    let Some((client, proxy)) = connect(|_| {}) else { return };
    let bytes = random_bytes(1 << 20);
    upload(&client, "resumed", &bytes).await.unwrap();
    // More failures than attempts, because progress resets the count.
    proxy.inject("GET", vec![Fault::Cut(100_000); 8]);
    assert!(read(&client, "resumed").await.unwrap() == bytes);
    assert_eq!(proxy.count("if-match: "), 8);

    proxy.inject("GET", [Fault::Cut(100_000)]);
    let mut download = client.get("resumed").await.unwrap();
    upload(&client, "resumed", &bytes[1..]).await.unwrap();
    let error = loop {
        match download.chunk().await {
            Ok(chunk) => assert!(chunk.is_some(), "two versions were mixed"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind, ErrorKind::Changed);
}

#[tokio::test]
async fn a_stall_times_out_and_a_slow_transfer_does_not() {
    let Some((patient, _)) = connect(|_| {}) else { return };
    let bytes = random_bytes(200_000);
    upload(&patient, "slow", &bytes).await.unwrap();
    let idle = Duration::from_secs(1);
    let (client, proxy) = connect(|config| config.limits.idle_timeout = idle).unwrap();
    proxy.inject("GET", [Fault::Stall(100_000), Fault::Trickle(idle / 4)]);
    assert!(read(&client, "slow").await.unwrap() == bytes);
    proxy.expect_all_faults_hit();
    proxy.inject("PUT", vec![Fault::Stall(0); 3]);
    assert_eq!(upload(&client, "slow", b"x").await.unwrap_err().kind, ErrorKind::Timeout);
}

#[tokio::test]
async fn a_completed_upload_is_recognized_without_an_md5_etag() {
    let Some((client, proxy)) = connect(|_| {}) else { return };
    let (mut bytes, gone) = (random_bytes(TWO_PARTS), Fault::error(404, "NoSuchUpload"));
    proxy.inject("?uploadId", [Fault::Cut(0), gone.clone()]);
    proxy.inject("HEAD", [Fault::Respond(200, String::new())]);
    upload(&client, "kms", &bytes).await.unwrap();
    proxy.expect_all_faults_hit();

    bytes[TWO_PARTS - 1] ^= 1;
    proxy.inject("?uploadId", [gone]);
    assert_eq!(upload(&client, "kms", &bytes).await.unwrap_err().kind, ErrorKind::NoSuchUpload);
}
