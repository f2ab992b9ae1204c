use std::future::poll_fn;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rung_api::Purge;

use super::*;
use crate::cache::tests::{FOR_ALL, NOW, get, ok};
use crate::{Body, Cache, CacheConfig, Field, Look, Policy, Request, Response, Verdict};

/// Stored in memory and written through, and stored only on disk.
const SMALL: usize = 1_000;
const LARGE: usize = 5_000_000;

fn content(length: usize) -> Vec<u8> {
    let mut bytes = (0..251).collect::<Vec<u8>>().repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

fn open_without_serving(directory: &Path, max_bytes: u64) -> (Arc<Cache>, PurgePosition) {
    let cache = Cache::new(CacheConfig { memory: 64 << 20 });
    let config = DiskConfig { directory: directory.to_owned(), max_bytes: Some(max_bytes) };
    let position = cache.open_disk(config).unwrap();
    (cache, position)
}

fn open(directory: &Path) -> Arc<Cache> {
    let (cache, _) = open_without_serving(directory, 100 << 20);
    cache.serve_from_disk();
    cache
}

async fn store(cache: &Arc<Cache>, path: &str, fields: &[Field<'_>], length: usize) {
    let Look::Record(mut fill) = cache.look(&get(path, &[]), NOW) else { panic!("no miss") };
    let fields = [fields, &[FOR_ALL]].concat();
    // Half of the bodies are chunked.
    let response = Response { length: Some(length as u64).filter(|it| it % 2 == 0), ..ok(&fields) };
    assert!(matches!(fill.head(&[], &response, NOW), Verdict::Consume(_)));
    for piece in content(length).chunks(60_000) {
        poll_fn(|cx| fill.poll_ready(cx)).await;
        assert!(fill.data(piece));
    }
    fill.end(NOW);
    let key = crate::cache::key(&get(path, &[]));
    while cache.store.find_filling(&key, |_| true).is_some() {
        tokio::task::yield_now().await;
    }
    cache.flush_disk();
}

async fn look(cache: &Arc<Cache>, request: &Request<'_>, now_ms: u64) -> Look {
    for _ in 0..3 {
        match cache.look(request, now_ms) {
            Look::Wait(turn) => turn.over().await,
            look => return look,
        }
    }
    panic!("it keeps waiting")
}

/// Returns the bytes before the end or an error, and whether the body was complete.
async fn read(body: Body) -> (Vec<u8>, bool) {
    let bytes_of = |piece| match piece {
        Body::Memory(bytes) => bytes.to_vec(),
        Body::File(file, range) => {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(&mut bytes, range.start).unwrap();
            bytes
        }
        Body::Stream(_) => panic!("a piece is a stream"),
    };
    let Body::Stream(mut reader) = body else { return (bytes_of(body), true) };
    let mut bytes = Vec::new();
    loop {
        match poll_fn(|cx| reader.poll_next(cx)).await {
            Ok(Some(piece)) => bytes.extend(bytes_of(piece)),
            end => return (bytes, end.is_ok()),
        }
    }
}

async fn hit(cache: &Arc<Cache>, path: &str, fields: &[Field<'_>]) -> Option<(Vec<u8>, bool)> {
    let Look::Answer(answer) = look(cache, &get(path, fields), NOW).await else { return None };
    Some(read(answer.body).await)
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| !path.ends_with("purged")).collect()
}

#[tokio::test]
async fn responses_survive_a_restart_with_their_variants_and_age() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    let lengths = [0, SMALL, 100_001, 1 << 20, LARGE, LARGE + 1];
    for length in lengths {
        store(&cache, &format!("/{length}"), &[(b"vary", b"accept-encoding, x")], length).await;
    }
    let cache = open(directory.path());
    for length in lengths {
        let path = format!("/{length}");
        assert!(hit(&cache, &path, &[]).await == Some((content(length), true)), "{length}");
        assert!(hit(&cache, &path, &[(b"accept-encoding", b"gzip")]).await.is_none());
        assert!(matches!(look(&cache, &get(&path, &[]), NOW + 60_000).await, Look::Record(_)));
    }
    let part = hit(&cache, "/5000000", &[(b"range", b"bytes=4000000-4000009")]).await;
    assert_eq!(part.unwrap().0, content(LARGE)[4_000_000..4_000_010]);
}

#[tokio::test]
async fn a_revalidation_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    store(&cache, "/a", &[(b"etag", b"\"1\"")], LARGE).await;
    let later = NOW + 100_000;
    let Look::Record(mut fill) = look(&cache, &get("/a", &[]), later).await else { panic!() };
    let verdict = fill.head(&[], &Response { status: 304, ..ok(&[]) }, later);
    assert!(matches!(verdict, Verdict::Replace(_)));
    cache.flush_disk();
    for cache in [cache, open(directory.path())] {
        let Look::Answer(answer) = look(&cache, &get("/a", &[]), later).await else { panic!() };
        assert!(read(answer.body).await == (content(LARGE), true));
    }
}

#[tokio::test]
async fn damaged_and_torn_files_are_never_served() {
    for length in [SMALL, LARGE] {
        // From the start of the body, from its end, and in the metadata and footer.
        for (offset, truncates) in [0, length - 1, length + 30, length + 150]
            .into_iter()
            .flat_map(|offset| [(offset as u64, false), (offset as u64, true)])
        {
            let directory = tempfile::tempdir().unwrap();
            store(&open(directory.path()), "/a", &[], length).await;
            let file = File::options().write(true).open(&files(directory.path())[0]).unwrap();
            match truncates {
                true => file.set_len(offset).unwrap(),
                false => file.write_all_at(&[0xff], offset).unwrap(),
            }
            let cache = open(directory.path());
            if let Some((bytes, is_complete)) = hit(&cache, "/a", &[]).await {
                assert!(!is_complete && bytes.len() as u64 <= offset, "{length} {offset}");
                assert!(content(length).starts_with(&bytes));
            }
            assert!(hit(&cache, "/a", &[]).await.is_none());
            cache.flush_disk();
            assert_eq!(files(directory.path()), [""; 0].map(PathBuf::from));
        }
    }
}

#[tokio::test]
async fn the_metadata_parser_survives_any_changed_byte() {
    let directory = tempfile::tempdir().unwrap();
    store(&open(directory.path()), "/a", &[(b"vary", b"accept-encoding, x")], 10).await;
    let file = fs::read(&files(directory.path())[0]).unwrap();
    assert!(parse_any(&file));
    for offset in 0..file.len() {
        assert!(!parse_any(&file[..offset]));
        for byte in [0, b'\n', b':', 0xff] {
            let mut changed = file.clone();
            changed[offset] = byte;
            parse_any(&changed);
        }
    }
}

#[tokio::test]
async fn a_file_that_changes_while_it_is_open_is_verified_again() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    store(&cache, "/a", &[], LARGE).await;
    assert!(hit(&cache, "/a", &[]).await.is_some());
    let file = File::options().write(true).open(&files(directory.path())[0]).unwrap();
    file.write_all_at(&[0xff], 5).unwrap();
    file.set_modified(UNIX_EPOCH).unwrap();
    assert!(hit(&cache, "/a", &[]).await.is_none());
    assert_eq!(cache.counts().disk_errors, 1);
}

#[tokio::test]
async fn nothing_is_served_before_missed_purges_are_applied() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path());
    for path in ["/purged", "/missed", "/stays"] {
        store(&cache, path, &[(b"cache-tag", path.as_bytes())], SMALL).await;
    }
    let position = PurgePosition { generation: 1, index: 7 };
    assert_eq!(cache.purge(&Purge::Tag("/purged".into())), 1);
    cache.record_purges(position);
    cache.flush_disk();

    let (cache, recorded) = open_without_serving(directory.path(), 100 << 20);
    assert_eq!(recorded, position);
    let Look::Wait(turn) = cache.look(&get("/missed", &[]), NOW) else { panic!("it is served") };
    assert_eq!(cache.purge(&Purge::Tag("/missed".into())), 1);
    cache.serve_from_disk();
    turn.over().await;
    for (path, stays) in [("/purged", false), ("/missed", false), ("/stays", true)] {
        assert_eq!(hit(&cache, path, &[]).await.is_some(), stays, "{path}");
    }
    assert_eq!(cache.retain_apps(|_| None), 1);
    cache.flush_disk();
    assert!(files(directory.path()).is_empty());
}

#[tokio::test]
async fn a_post_invalidates_a_file_before_the_disk_is_open() {
    let directory = tempfile::tempdir().unwrap();
    store(&open(directory.path()), "/a", &[], SMALL).await;
    let cache = Cache::new(CacheConfig { memory: 64 << 20 });
    cache.expect_disk();
    let post = Request { method: b"POST", ..get("/a", &[]) };
    let Look::Record(mut fill) = cache.look(&post, NOW) else { panic!() };
    fill.head(&[], &ok(&[]), NOW);
    cache.open_disk(DiskConfig { directory: directory.path().into(), max_bytes: None }).unwrap();
    cache.serve_from_disk();
    assert!(hit(&cache, "/a", &[]).await.is_none());
}

#[tokio::test]
async fn the_size_is_bounded_and_popular_responses_stay() {
    let directory = tempfile::tempdir().unwrap();
    let max_bytes = 16 << 20;
    let (cache, _) = open_without_serving(directory.path(), max_bytes);
    cache.serve_from_disk();
    store(&cache, "/popular", &[], LARGE).await;
    for round in 0..8 {
        assert!(hit(&cache, "/popular", &[(b"range", b"bytes=0-0")]).await.is_some(), "{round}");
        store(&cache, &format!("/{round}"), &[], LARGE + round).await;
        let sizes = files(directory.path()).into_iter().map(|it| it.metadata().unwrap().len());
        assert!((2 * LARGE as u64..=max_bytes).contains(&sizes.sum()));
    }
    let (cache, _) = open_without_serving(directory.path(), 6 << 20);
    assert_eq!(cache.counts().disk_stored, 1);
}

#[test]
fn the_cache_shrinks_to_leave_free_space() {
    const GIB: u64 = 1 << 30;
    assert_eq!(limit(10 * GIB, 0, 500 * GIB, 400 * GIB), 10 * GIB);
    assert_eq!(limit(10 * GIB, 8 * GIB, 500 * GIB, 7 * GIB), 5 * GIB);
    assert_eq!(limit(10 * GIB, GIB, 40 * GIB, 2 * GIB), 0);
    assert_eq!(limit(10 * GIB, 0, 4 * GIB, 3 * GIB), 2 * GIB);
}

#[tokio::test]
async fn files_of_the_full_policy_are_not_served_without_it() {
    let directory = tempfile::tempdir().unwrap();
    store(&open(directory.path()), "/a", &[], SMALL).await;
    let cache = open(directory.path());
    let request = Request { policy: Policy::Assets, ..get("/a", &[]) };
    assert!(matches!(look(&cache, &request, NOW).await, Look::Record(_)));
    assert_eq!(cache.retain_apps(|_| Some(Policy::Full)), 0);
    assert_eq!(cache.retain_apps(|_| Some(Policy::Assets)), 1);
}

#[tokio::test]
async fn files_that_were_stored_under_earlier_rules_are_dropped() {
    let directory = tempfile::tempdir().unwrap();
    store(&open(directory.path()), "/a", &[], SMALL).await;
    assert_eq!(open(directory.path()).counts().disk_stored, 1);
    for entry in std::fs::read_dir(directory.path()).unwrap() {
        let path = entry.unwrap().path();
        if let Some(rest) = std::fs::read(&path).unwrap().strip_suffix(b"rungcdn2") {
            std::fs::write(&path, [rest, b"rungcdn1"].concat()).unwrap();
        }
    }
    assert_eq!(open(directory.path()).counts().disk_stored, 0);
}
