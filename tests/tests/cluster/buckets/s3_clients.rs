//! Unmodified S3 clients against a bucket.

use std::fs;

use rung_test_support::skipped;
use rung_tests::app::Hello;
use rung_tests::clients::{missing, run_on_bucket};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually};

// test: slice
#[test]
fn boto3_django_storages_the_javascript_sdk_and_rclone_work() {
    if skipped(missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    for name in ["shop", "other"] {
        let folder = cluster.hello(&Hello { name, instances: 1, ..Hello::default() });
        let manifest = folder.path().join("rung.toml");
        let text = fs::read_to_string(&manifest).unwrap()
            + "[files]\npublic = ['public/']\nhonor_private_acl = true\n";
        fs::write(&manifest, text).unwrap();
        cluster.deploy(&folder).expect(0);
    }
    eventually("the bucket is served", SOON, || cluster.ctl(&["files", "ls", "shop"]).code == 0);
    let variables = cluster.ctl(&["files", "env", "shop"]).expect(0).stdout + "OTHER_BUCKET=other";
    for (script, client) in [
        ("boto3_client.py", "boto3 1."),
        ("django_storages_client.py", "django-storages 1."),
        ("aws_sdk_client.js", "@aws-sdk/client-s3 3."),
        ("rclone_client.py", "rclone v1."),
    ] {
        run_on_bucket(&variables, script).saying(client);
    }
}
