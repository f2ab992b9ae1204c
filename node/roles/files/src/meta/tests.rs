use std::collections::BTreeSet;

use rung_bucket::{Condition, FileId, FileWrite, ListQuery, LockChange, NewObject};
use rung_proto::{GroupId, NodeId};

use super::*;
use crate::blob::format::BlobId;
use crate::protocol::DiskSpace::{Enough, Low, Refused};
use crate::protocol::{NewContent, RequestId};

const DAY_MS: u64 = 24 * 3600 * 1000;

struct Primary {
    db: Connection,
    now_ms: u64,
    generation: u64,
    voters: BTreeSet<NodeId>,
    settings: BucketSettings,
    disk_is_full: bool,
    number: u64,
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn put(key: &str, body: &'static str) -> Mutation {
    Mutation::Put(NewObject::new(key), NewContent { blobs: Vec::new(), inline: body.into() })
}

fn put_blob(key: &str, blob: Blob, holders: &[u64]) -> Mutation {
    let content = NewContent { blobs: vec![(blob, nodes(holders))], inline: Bytes::new() };
    Mutation::Put(NewObject::new(key), content)
}

fn delete(key: &str) -> Mutation {
    Mutation::Delete(vec![key.to_owned()], Condition::Any)
}

impl Primary {
    fn new() -> Self {
        Self {
            db: Connection::open_in_memory().unwrap(),
            now_ms: 100 * DAY_MS,
            generation: 1,
            voters: nodes(&[1, 2, 3]),
            settings: BucketSettings {
                identity: 1,
                group: GroupId(1),
                quota: None,
                hold: false,
                offsite: false,
            },
            disk_is_full: false,
            number: 0,
        }
    }

    fn request(&self, id: RequestId, mutation: &Mutation) -> Reply {
        let members = Members { voters: self.voters.clone(), ..Members::default() };
        let (now_ms, generation, limits) = (self.now_ms, self.generation, &Limits::default());
        let (settings, disk_is_full) = (&self.settings, self.disk_is_full);
        let cx = Context { now_ms, generation, members, disk_is_full, settings, limits };
        let transaction = self.db.unchecked_transaction().unwrap();
        let reply = apply_once(&self.db, &cx, id, mutation)?;
        transaction.commit().unwrap();
        reply
    }

    fn run(&mut self, mutation: Mutation) -> Reply {
        self.number += 1;
        let id = RequestId { session: 1, number: self.number, floor: self.number, is_retry: false };
        self.request(id, &mutation)
    }

    fn reserve(&mut self) -> Blob {
        let blob = Blob { id: BlobId::random(), size: 5000 };
        self.run(Mutation::Reserve(blob)).unwrap();
        blob
    }

    fn size(&self, key: &str) -> Option<u64> {
        objects::get(&self.db, key).unwrap().map(|object| object.size)
    }

    /// Advances the clock, collects, and returns the states of the rows.
    fn expire<const N: usize>(
        &mut self,
        ms: u64,
        space: DiskSpace,
        of: [Blob; N],
    ) -> [RowState; N] {
        self.now_ms += ms;
        self.run(Mutation::Expire(space)).unwrap();
        of.map(|blob| blobs::state(&self.db, blob.id).unwrap())
    }
}

#[test]
fn a_repeated_request_never_undoes_a_later_write() {
    let rename = Mutation::Rename { from: "a".into(), to: "b".into(), condition: Condition::Any };
    for mutation in [delete("a"), put("a", "old"), rename] {
        let mut primary = Primary::new();
        primary.run(put("a", "first")).unwrap();
        let id = RequestId { session: 2, number: 1, floor: 1, is_retry: false };
        let first = primary.request(id, &mutation).unwrap();
        primary.run(put("a", "a later write")).unwrap();
        let again = primary.request(RequestId { is_retry: true, ..id }, &mutation).unwrap();
        assert_eq!(format!("{first:?}"), format!("{again:?}"));
        // The session moves on and its reply is forgotten. Then a delayed attempt arrives.
        primary.request(RequestId { number: 2, floor: 2, ..id }, &delete("other")).unwrap();
        assert!(matches!(primary.request(id, &mutation), Err(Refusal::Uncertain)));
        assert_eq!(primary.size("a"), Some(13));
    }
}

#[test]
fn a_delayed_attempt_is_not_applied_after_its_retry_has_failed() {
    let mut primary = Primary::new();
    primary.run(put("a", "1")).unwrap();
    let both = Mutation::Delete(vec!["a".into(), "b".into()], Condition::Present);
    let id = RequestId { session: 2, number: 1, floor: 1, is_retry: true };
    primary.request(id, &both).unwrap_err();
    primary.run(put("b", "1")).unwrap();
    primary.request(RequestId { is_retry: false, ..id }, &both).unwrap_err();
    assert_eq!((primary.size("a"), primary.size("b")), (Some(1), Some(1)));
}

#[test]
fn a_commit_needs_the_row_and_a_majority_of_the_current_voters() {
    let mut primary = Primary::new();
    let blob = primary.reserve();
    primary.voters = nodes(&[2, 3, 4]);
    assert!(matches!(primary.run(put_blob("a", blob, &[1, 2])), Err(Refusal::TooFewHolders(_))));
    assert_eq!(primary.expire(DAY_MS, Enough, [blob]), [RowState::Absent]);
    primary.run(put_blob("a", blob, &[2, 3])).unwrap_err();
    assert_eq!(counters(&primary.db).unwrap().bytes, 0);
}

#[test]
fn rows_expire_unless_referenced_held_or_awaiting_a_backup() {
    use RowState::{Absent, Staged, Stored};
    let mut primary = Primary::new();
    primary.settings.offsite = true;
    let all = ["used", "saved", "unsaved"].map(|key| {
        let blob = primary.reserve();
        primary.run(put_blob(key, blob, &[1, 2])).unwrap();
        blob
    });
    let saved = blobs::stored(&primary.db, 0, 2).unwrap()[1].sequence;
    primary.run(Mutation::SetOffsiteThrough(saved)).unwrap();
    primary.run(delete("saved")).unwrap();
    primary.run(delete("unsaved")).unwrap();
    assert_eq!(primary.expire(DAY_MS - 1, Enough, all), [Stored; 3]);
    primary.settings.hold = true;
    assert_eq!(primary.expire(1, Low, all), [Stored; 3]);
    primary.settings.hold = false;
    assert_eq!(primary.expire(0, Enough, all), [Stored, Absent, Stored]);
    assert_eq!(primary.expire(0, Refused, all), [Stored, Absent, Stored]);
    let uploading = primary.reserve();
    assert_eq!(
        primary.expire(DAY_MS / 2, Low, [all[0], all[2], uploading]),
        [Stored, Absent, Staged]
    );
}

fn create_upload() -> Mutation {
    Mutation::CreateUpload("upload".into(), rung_bucket::Attributes::new())
}

#[test]
fn a_full_disk_allows_only_mutations_that_add_nothing() {
    let mut primary = Primary::new();
    primary.run(put("a", "12")).unwrap();
    primary.disk_is_full = true;
    for mutation in [put("a", "123"), put("b", ""), create_upload()] {
        assert!(matches!(primary.run(mutation), Err(Refusal::Bucket(BucketError::DiskFull))));
    }
    primary.run(put("a", "1")).unwrap();
    primary.run(delete("a")).unwrap();
}

#[test]
fn a_quota_limits_the_number_of_objects_uploads_and_parts() {
    let mut primary = Primary::new();
    primary.settings.quota = Some(10_000);
    let Ok(Response::Upload(upload)) = primary.run(create_upload()) else { panic!() };
    let name = || (&*upload.key, &*upload.id).into();
    let part = |number| Mutation::PutPart {
        upload: name(),
        number,
        etag: String::new(),
        content: NewContent::default(),
    };
    primary.run(part(1)).unwrap();
    for key in 2..MIN_QUOTA_ROWS {
        primary.run(put(&key.to_string(), "")).unwrap();
    }
    for mutation in [put("new", ""), create_upload(), part(2)] {
        let reply = primary.run(mutation);
        assert!(matches!(reply, Err(Refusal::Bucket(BucketError::QuotaExceeded(_)))));
    }
    primary.run(part(1)).unwrap();
    primary.run(Mutation::AbortUpload(name())).unwrap();
    primary.run(put("new", "")).unwrap();
    let counters = counters(&primary.db).unwrap();
    assert_eq!((counters.unfinished, counters.bytes), (0, 0));
}

#[test]
fn a_new_generation_does_not_reuse_sequence_numbers() {
    let mut primary = Primary::new();
    primary.generation = 2;
    let blob = primary.reserve();
    primary.run(put_blob("a", blob, &[1, 2])).unwrap();
    assert!(blobs::stored(&primary.db, 0, 1).unwrap()[0].sequence > 1 << GENERATION_SHIFT);
}

/// SQLite's instructions for a page of 100 entries among `keys` keys in 200 directories.
fn listing_cost(keys: u32, delimiter: &str) -> i32 {
    let mut primary = Primary::new();
    primary.run(put("first", "")).unwrap();
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
        INSERT INTO objects SELECT CAST(format('%03d/%d', i % 200, i) AS BLOB), 0, '', 0, i, x'80'
        FROM n";
    primary.db.execute(fill, [keys]).unwrap();
    let query = ListQuery {
        delimiter: delimiter.into(),
        after: "050".into(),
        max: 100,
        ..ListQuery::default()
    };
    let page = list::page(&primary.db, &query).unwrap();
    assert_eq!(page.objects.len() + page.prefixes.len(), 100);
    let statement = primary.db.prepare_cached(objects::SELECT_RANGE).unwrap();
    statement.get_status(rusqlite::StatementStatus::VmStep)
}

#[test]
fn the_cost_of_a_page_does_not_depend_on_the_size_of_the_bucket() {
    for delimiter in ["", "/"] {
        let small = listing_cost(1000, delimiter);
        assert!(small > 100);
        assert_eq!(listing_cost(100_000, delimiter), small);
    }
}

#[test]
fn an_expired_lease_is_fenced_when_its_lock_is_taken() {
    let mut primary = Primary::new();
    primary.run(put("f", "")).unwrap();
    let version = objects::get(&primary.db, "f").unwrap().unwrap().version;
    let [old, new] = [(); 2].map(|()| match primary.run(Mutation::CreateLease) {
        Ok(Response::Lease(lease)) => lease,
        other => panic!("{other:?}"),
    });
    let lock = |lease| {
        Mutation::ChangeLocks(lease, LockChange::Acquire { token: 1, version, is_exclusive: true })
    };
    let retain =
        |lease, held, through| Mutation::ChangeLocks(lease, LockChange::Retain { held, through });
    let append = |lease| {
        let write = FileWrite::append(FileId { version, key: "f".to_owned() }, [].into());
        let content = NewContent { blobs: Vec::new(), inline: "x".into() };
        Mutation::WriteFile {
            write: FileWrite { lease: Some(lease), ..write },
            md5: [0; 16],
            content,
        }
    };
    for (pause_ms, mutation, expected) in [
        (0, lock(new), None),
        (0, retain(new, vec![], 0), None),
        (0, lock(old), Some(BucketError::Locked)),
        (0, retain(new, vec![], 1), None),
        (0, lock(old), None),
        (60_000, append(old), None),
        (9000, retain(old, vec![1], 1), None),
        (9000, lock(new), Some(BucketError::Locked)),
        (1000, lock(new), None),
        (0, append(old), Some(BucketError::LeaseRevoked)),
        (0, append(new), None),
        (8 * DAY_MS, Mutation::Expire(Enough), None),
        (0, append(new), Some(BucketError::LeaseRevoked)),
    ] {
        primary.now_ms += pause_ms;
        let error = primary.run(mutation.clone()).err().map(BucketError::from);
        assert_eq!(error, expected, "{mutation:?}");
    }
    assert_eq!(primary.size("f"), Some(2));
}
