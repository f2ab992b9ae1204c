//! ListObjectsV2.

use http::Method;

use crate::request::Request;
use crate::{Client, ErrorKind, Page, S3Error};

/// Services may return empty pages while they skip deleted objects, but not forever.
const MAX_EMPTY_PAGES: usize = 1000;

#[derive(Clone, Debug, Default)]
pub struct ListRequest {
    pub prefix: String,
    /// Groups the keys that have a `/` after the prefix into [`Page::folders`].
    pub by_folder: bool,
    /// Lists only greater keys.
    pub after: String,
}

/// A listing in progress.
pub struct Listing {
    client: Client,
    request: ListRequest,
    token: Option<String>,
    done: bool,
}

impl Client {
    pub fn list(&self, request: ListRequest) -> Listing {
        Listing { client: self.clone(), request, token: None, done: false }
    }
}

impl Listing {
    /// The next page, which is never empty, or `None` at the end.
    pub async fn page(&mut self) -> Result<Option<Page>, S3Error> {
        for _ in 0..MAX_EMPTY_PAGES {
            if self.done {
                return Ok(None);
            }
            let (_, body) = self.client.call(&self.next_request()).await?;
            let page = Page::parse(&body)?;
            if page.next.is_some() && page.next == self.token {
                break;
            }
            let mut keys = page.objects.iter().map(|object| &object.key).chain(&page.folders);
            // Callers delete what a listing returns.
            if !keys.all(|key| key.starts_with(&self.request.prefix)) {
                return Err(S3Error::new(ErrorKind::Protocol, "it listed keys outside the prefix"));
            }
            (self.done, self.token) = (page.next.is_none(), page.next.clone());
            if !page.objects.is_empty() || !page.folders.is_empty() {
                return Ok(Some(page));
            }
        }
        Err(S3Error::new(ErrorKind::Protocol, "the listing does not advance"))
    }

    /// Whether the last page has been returned.
    pub fn is_done(&self) -> bool {
        self.done
    }

    fn next_request(&self) -> Request {
        let ListRequest { prefix, by_folder, after } = &self.request;
        let mut query = vec![("list-type", "2"), ("encoding-type", "url"), ("prefix", prefix)];
        query.extend(by_folder.then_some(("delimiter", "/")));
        match &self.token {
            Some(token) => query.push(("continuation-token", token)),
            None if !after.is_empty() => query.push(("start-after", after)),
            None => {}
        }
        Request::bucket(Method::GET).query(&query)
    }
}
