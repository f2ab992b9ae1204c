//! Compares the objects of a backup with those of a bucket, a page at a time.

use rung_bucket::Object;

/// The changes that make a range of the bucket's keys equal to the backup.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Changes<T> {
    pub write: Vec<T>,
    pub delete: Vec<String>,
    /// The last key of the range. `None` if the range reaches the end.
    pub next: Option<String>,
}

/// Objects in the order of their keys.
pub(super) struct Page<T> {
    pub objects: Vec<T>,
    pub has_more: bool,
}

/// Both pages begin after the same key. The result ends where the shorter one does.
pub(super) fn compare<T>(
    backup: Page<T>,
    current: &Page<Object>,
    object: fn(&T) -> &Object,
) -> Changes<T> {
    let ends = [
        backup.objects.last().map(object).filter(|_| backup.has_more),
        current.objects.last().filter(|_| current.has_more),
    ];
    let next = ends.into_iter().flatten().map(|last| &last.key).min().cloned();
    let is_in_range = |key: &String| next.as_ref().is_none_or(|last| key <= last);
    let is_extra = |key: &&String| {
        is_in_range(key) && backup.objects.binary_search_by(|it| object(it).key.cmp(key)).is_err()
    };
    let delete = current.objects.iter().map(|it| &it.key).filter(is_extra).cloned().collect();
    let mut write = backup.objects;
    write.retain(|wanted| {
        let wanted = object(wanted);
        let found = current.objects.binary_search_by(|it| it.key.cmp(&wanted.key));
        is_in_range(&wanted.key) && !found.is_ok_and(|at| is_same(&current.objects[at], wanted))
    });
    Changes { write, delete, next }
}

fn is_same(a: &Object, b: &Object) -> bool {
    (a.size, &a.etag, a.modified_ms, &a.attributes)
        == (b.size, &b.etag, b.modified_ms, &b.attributes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    type Objects = BTreeMap<String, Object>;

    fn random_objects(random: &mut StdRng) -> Objects {
        let count = random.random_range(0..30);
        let object = |_| {
            let (key, etag) = (random.random_range(0..40), random.random_range(0..2));
            let (key, etag, attributes) = (format!("{key}"), format!("{etag}"), BTreeMap::new());
            (key.clone(), Object { key, size: 1, etag, modified_ms: 1, version: 1, attributes })
        };
        (0..count).map(object).collect()
    }

    fn page(objects: &Objects, after: &str, max: usize) -> Page<Object> {
        let mut rest = objects.values().filter(|object| object.key.as_str() > after).cloned();
        Page { objects: rest.by_ref().take(max).collect(), has_more: rest.next().is_some() }
    }

    #[test]
    fn the_changes_make_the_bucket_equal_to_the_backup_and_skip_identical_objects() {
        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let (backup, mut bucket) = (random_objects(&mut random), random_objects(&mut random));
            let (mut next, max) = (Some(String::new()), random.random_range(1..8));
            while let Some(after) = next {
                let (wanted, current) = (page(&backup, &after, max), page(&bucket, &after, max));
                let changes = compare(wanted, &current, |object| object);
                for key in changes.delete {
                    assert!(bucket.remove(&key).is_some() && !backup.contains_key(&key));
                }
                for object in changes.write {
                    assert_ne!(bucket.insert(object.key.clone(), object.clone()), Some(object));
                }
                next = changes.next;
            }
            assert_eq!(bucket, backup, "seed {seed}");
        }
    }
}
