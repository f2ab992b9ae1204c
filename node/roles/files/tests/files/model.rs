//! Random operations must have the same results as on `MemoryBucket`, which is a `BTreeMap`.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_bucket::memory::MemoryBucket;
use rung_bucket::{
    Attributes, Bucket, BucketError, Condition, ListQuery, NewObject, Object, Staged, Upload,
};

use crate::cluster::{Cluster, MIB, body, collect, data, until};

const STEPS: u64 = 1000;

fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

fn key(rng: &mut StdRng) -> String {
    (0..rng.random_range(1..4)).map(|_| pick(rng, &["a", "a/", "b/", "é", "\0", "/"])).collect()
}

/// What does not depend on clocks and counters.
fn comparable(object: Object) -> Object {
    Object { version: 0, modified_ms: 0, ..object }
}

async fn condition(bucket: &dyn Bucket, rng: &mut StdRng, key: &str) -> Condition {
    let etag = bucket.head(key).await.unwrap().map_or("none".to_owned(), |object| object.etag);
    let (right, wrong) = (Condition::Etag(etag), Condition::Etag("wrong".into()));
    let any = Condition::Any;
    pick(rng, &[any.clone(), any.clone(), any, Condition::Absent, Condition::Present, right, wrong])
}

async fn stage(bucket: &dyn Bucket, rng: &mut StdRng, sizes: &[usize]) -> Staged {
    let data = data(rng.random(), pick(rng, sizes));
    bucket.stage(data.len() as u64, body(&data)).await.unwrap()
}

async fn read(bucket: &dyn Bucket, rng: &mut StdRng, key: &str) -> Result<String, BucketError> {
    let (object, content) = bucket.open(key).await?.ok_or(BucketError::NoSuchKey)?;
    let start = rng.random_range(0..=object.size);
    let end = pick(rng, &[object.size, start, start.midpoint(object.size)]);
    let bytes = collect(content.read(start..end)).await?;
    Ok(format!("{:?} {}", comparable(object), blake3::hash(&bytes)))
}

async fn list(bucket: &dyn Bucket, rng: &mut StdRng) -> Result<String, BucketError> {
    let [prefix, after] = [(); 2].map(|()| if rng.random() { key(rng) } else { String::new() });
    let delimiter = pick(rng, &["", "/", "/", "a/", "é"]).to_owned();
    let page =
        bucket.list(ListQuery { prefix, delimiter, after, max: rng.random_range(1..8) }).await?;
    let objects: Vec<Object> = page.objects.into_iter().map(comparable).collect();
    Ok(format!("{objects:?} {:?} {:?}", page.prefixes, page.next))
}

async fn multipart(bucket: &dyn Bucket, rng: &mut StdRng) -> Result<String, BucketError> {
    let uploads = bucket.list_uploads("", ("", ""), 100).await?;
    if uploads.len() < 3 {
        return Ok(bucket.create_upload(&key(rng), Attributes::new()).await?.key);
    }
    let Upload { key, id, .. } = pick(rng, &uploads);
    let upload = (key.as_str(), id.as_str());
    let parts = bucket.list_parts(upload, rng.random_range(0..2), 10).await?;
    let parts: Vec<_> = parts.into_iter().map(|part| (part.number, part.etag)).collect();
    match rng.random_range(0..10) {
        0 => bucket.abort_upload(upload).await.map(|()| format!("{parts:?}")),
        1 => Ok(bucket.list_uploads("", upload, 10).await?.into_iter().map(|it| it.key).collect()),
        2 => Ok(bucket
            .list_uploads(&key, ("", ""), 10)
            .await?
            .into_iter()
            .map(|it| it.key)
            .collect()),
        3..=5 => {
            let condition = condition(bucket, rng, &key).await;
            bucket.complete_upload(upload, parts, condition).await?;
            read(bucket, rng, &key).await
        }
        _ => {
            let staged = stage(bucket, rng, &[10, 5000, 5 * MIB]).await;
            Ok(bucket.put_part(upload, rng.random_range(1..4), staged).await?.etag)
        }
    }
}

async fn step(bucket: &dyn Bucket, seed: u64) -> Result<String, BucketError> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let (from, to) = (key(rng), key(rng));
    let condition = condition(bucket, rng, &to).await;
    let attributes = Attributes::from([("seed".to_owned(), seed.to_string())]);
    let new = NewObject { attributes, condition: condition.clone(), ..NewObject::new(&to) };
    let (shown, done) = (|object| format!("{:?}", comparable(object)), |()| String::new());
    match rng.random_range(0..16) {
        0..=3 => bucket.put(new, stage(bucket, rng, &[0, 10, 4096, 4097]).await).await.map(shown),
        4 => {
            let version = bucket.head(&from).await?.map_or(0, |object| object.version);
            bucket.copy(&from, version + pick(rng, &[0, 0, 1]), new).await.map(shown)
        }
        5 => bucket
            .delete(vec![from, to], pick(rng, &[Condition::Any, Condition::Present]))
            .await
            .map(done),
        6 => bucket.rename(&from, &to, condition).await.map(done),
        7 => bucket.rename_prefix(&from, &to).await.map(done),
        8 => bucket.remove_prefix(&from).await.map(done),
        9 | 10 => multipart(bucket, rng).await,
        11 | 12 => read(bucket, rng, &from).await,
        _ => list(bucket, rng).await,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_behaves_like_a_sorted_map() {
    let (cluster, model) = (Cluster::start(1, 1, |_, _| {}).await, MemoryBucket::new());
    let node = &cluster.nodes[0];
    let without_message = |error| match error {
        BucketError::InvalidArgument(_) => BucketError::InvalidArgument(String::new()),
        other => other,
    };
    for seed in 0..STEPS {
        let expected = step(&model, seed).await.map_err(without_message);
        assert_eq!(
            step(&*node.bucket, seed).await.map_err(without_message),
            expected,
            "seed {seed}"
        );
    }
    for upload in node.bucket.list_uploads("", ("", ""), 100).await.unwrap() {
        node.bucket.abort_upload((&upload.key, &upload.id)).await.unwrap();
    }
    let objects =
        model.list(ListQuery { max: 1000, ..ListQuery::default() }).await.unwrap().objects;
    let usage = (objects.len() as u64, objects.iter().map(|object| object.size).sum());
    until("the counters match", || (node.status().objects, node.status().bytes) == usage).await;
    cluster.stop().await;
}
