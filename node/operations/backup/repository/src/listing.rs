//! Listings in the order of names, which differs from the target's order because of the suffix.

use futures_util::future::BoxFuture;

use crate::{Entry, Repository, RepositoryError, Result, SUFFIX, is_plain_path};

const PAGE_ENTRIES: usize = 1000;

impl Repository {
    /// All objects whose names start with `prefix`, also in subfolders, sorted by name.
    pub fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Entry>>> {
        Box::pin(async move {
            let (stored, _) =
                self.shared.backend.list(&self.full_prefix(prefix)?, "", None).await?;
            Ok(self.entries(stored, prefix, ""))
        })
    }

    /// The first entries of [`Repository::list`] whose names are greater than `after`: at most
    /// 1000, and none only at the end.
    pub fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Entry>>> {
        Box::pin(async move {
            let (backend, full_prefix) = (&self.shared.backend, self.full_prefix(prefix)?);
            let mut cursor =
                if after.is_empty() { String::new() } else { self.folder.clone() + after };
            loop {
                let (mut stored, more) =
                    backend.list(&full_prefix, &cursor, Some(PAGE_ENTRIES)).await?;
                let last = stored.last().map(|entry| entry.name.clone()).filter(|_| more);
                // `a` precedes `a-1`, but `a.age` follows `a-1.age` and may be on a later page.
                if let Some(last) = &last {
                    for (end, _) in last.char_indices().filter(|(end, _)| *end >= full_prefix.len())
                    {
                        let (name, key) = (&last[..end], format!("{}{SUFFIX}", &last[..end]));
                        if key > *last && name.get(self.folder.len()..).is_some_and(|it| it > after)
                        {
                            let (found, _) = backend.list(&key, "", Some(1)).await?;
                            stored.extend(found.into_iter().filter(|entry| entry.name == key));
                        }
                    }
                }
                let mut entries = self.entries(stored, prefix, after);
                entries.truncate(PAGE_ENTRIES);
                match last {
                    Some(last) if entries.is_empty() && last > cursor => cursor = last,
                    Some(_) if entries.is_empty() => {
                        return Err(RepositoryError::Inconsistent { url: self.shared.url.clone() });
                    }
                    _ => return Ok(entries),
                }
            }
        })
    }

    /// The sorted names, without slashes, of the folders directly in the folder `prefix`.
    pub fn folders<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let folder = self.folder(prefix).full_prefix("")?;
            let mut names = self.shared.backend.folders(&folder).await?;
            names.retain(|name| is_plain_path(name));
            names.sort_unstable();
            names.dedup();
            Ok(names)
        })
    }

    fn full_prefix(&self, prefix: &str) -> Result<String> {
        let name = format!("{}{prefix}", self.folder);
        let valid = is_plain_path(&format!("{name}x"));
        if valid { Ok(name) } else { Err(RepositoryError::InvalidName { name }) }
    }

    /// Strips folder and suffix, and drops files that are not objects of the repository.
    fn entries(&self, stored: Vec<Entry>, prefix: &str, after: &str) -> Vec<Entry> {
        let entry = |Entry { name, size }: Entry| {
            let name = name.strip_prefix(&self.folder)?.strip_suffix(SUFFIX)?;
            let wanted = name.starts_with(prefix) && name > after && is_plain_path(name);
            wanted.then(|| Entry { name: name.to_owned(), size })
        };
        let mut entries: Vec<_> = stored.into_iter().filter_map(entry).collect();
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        entries
    }
}
