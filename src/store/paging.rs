//! Construction of [`Page`]s.

#[cfg(feature = "node")]
use crate::entry::ListQuery;
use crate::entry::{Entry, Page};
#[cfg(feature = "node")]
use crate::error::Result;
#[cfg(feature = "node")]
use crate::policy::Rights;

/// Creates a page of a listing. Its cursor, after which the next page starts, is the last entry's key.
pub(super) fn page_from(items: Vec<Entry>, has_more: bool) -> Page {
    let cursor = items.last().map_or_else(String::new, |last| last.key.to_string());
    Page { items, cursor, has_more }
}

/// Lists one page from a remote node, omitting the entries that the caller may not read.
///
/// The remote node does not know the caller's rights, so this function filters the entries and may
/// need several fetches. The store can change between them.
#[cfg(feature = "node")]
pub(super) async fn list_remotely<P: Future<Output = Result<Page>>>(
    query: &ListQuery,
    rights: &Rights,
    fetch_page: impl Fn(ListQuery) -> P,
) -> Result<Page> {
    let mut query = query.clone();
    if !rights.are_restricted() {
        return fetch_page(query).await;
    }

    let limit = query.items_max();
    let mut items = Vec::new();
    loop {
        let page = fetch_page(query.clone()).await?;
        let is_last_page = !page.has_more || page.items.is_empty();
        query.after = page.cursor.into_bytes();
        let readable = page.items.into_iter().filter(|entry| rights.may_read(entry.key.as_str()));
        items.extend(readable);

        // Keep fetching until the readable entries exceed the limit, which proves that more follow.
        let has_more = items.len() > limit;
        if has_more || is_last_page {
            items.truncate(limit);
            return Ok(page_from(items, has_more));
        }
    }
}
