//! The metrics of the S3 server and of the local replicas.

use rung_admin::prometheus::{counter, gauge};
use rung_api::soft::BucketStatus;
use rung_s3::Server;

pub fn clients(server: &Server, out: &mut String) {
    let done = server.counters();
    gauge(out, "rung_s3_connections", "Open connections of S3 clients.")
        .count(&[], server.connections() as u64);
    counter(out, "rung_s3_connections_total", "Connections of S3 clients.")
        .count(&[("outcome", "accepted")], done.connections)
        .count(&[("outcome", "refused")], done.connections_refused);
    counter(out, "rung_s3_requests_total", "S3 requests.").count(&[], done.requests);
    counter(out, "rung_s3_errors_total", "S3 requests that failed.")
        .count(&[("kind", "denied")], done.denied)
        .count(&[("kind", "client")], done.client_errors.saturating_sub(done.denied))
        .count(&[("kind", "server")], done.server_errors);
    counter(out, "rung_s3_bytes_total", "Bytes of S3 request and response bodies.")
        .count(&[("direction", "received")], done.received_bytes)
        .count(&[("direction", "sent")], done.sent_bytes);
}

pub fn replicas(buckets: &[BucketStatus], out: &mut String) {
    type Value = fn(&BucketStatus) -> u64;
    let families: [(&str, &str, Value); 9] = [
        ("rung_files_objects", "Objects in the bucket.", |it| it.objects),
        ("rung_files_bytes", "Bytes that count against the quota.", |it| it.bytes),
        ("rung_files_blobs", "Blob files on this node.", |it| it.blobs),
        ("rung_files_blob_bytes", "Bytes of the blob files on this node.", |it| it.blob_bytes),
        ("rung_files_missing_blobs", "Blobs that this node lacks.", |it| it.missing),
        ("rung_files_unavailable_blobs", "Blobs that no reachable replica has.", |it| {
            it.unavailable
        }),
        ("rung_files_damaged_total", "Blobs that were found damaged.", |it| it.damaged),
        ("rung_files_repaired_total", "Blobs that were fetched from peers.", |it| it.repaired),
        ("rung_files_collected_total", "Blobs that were deleted as garbage.", |it| it.collected),
    ];
    for (name, help, value) in families.into_iter().filter(|_| !buckets.is_empty()) {
        let begin = if name.ends_with("_total") { counter } else { gauge };
        buckets.iter().fold(begin(out, name, help), |family, bucket| {
            family.count(&[("app", &bucket.app)], value(bucket))
        });
    }
}
