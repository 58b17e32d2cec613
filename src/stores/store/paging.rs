//! Construction of [`Page`]s.

#[cfg(feature = "node")]
use crate::core::policy::Rights;
use crate::core::types::entry::{Entry, ListQuery, Page, Read, Version};
#[cfg(feature = "node")]
use crate::core::types::error::Result;
use crate::core::types::footprint::PageRoom;

/// Creates one page of a key listing. The last key becomes the cursor for fetching the next page.
pub(super) fn page_from(
    query: &ListQuery,
    mut entries: impl ExactSizeIterator<Item = Entry>,
    has_more: bool,
    position: Option<Version>,
) -> Read<Page> {
    let mut page =
        Page { items: Vec::with_capacity(entries.len()), cursor: String::new(), has_more };
    let mut room = PageRoom::of(query);
    while !room.is_used_up()
        && let Some(entry) = entries.next()
    {
        room.take(&entry);
        page.push(entry);
    }
    page.has_more |= entries.len() > 0;
    Read::new(page, position)
}

/// Lists one page from a remote node, omitting the entries that the caller may not read.
///
/// Omitted entries leave the page short, so filling it may take several fetches. The store can
/// change between these fetches, so the page has the position of the first.
#[cfg(feature = "node")]
pub(super) async fn list_remotely<P: Future<Output = Result<Read<Page>>>>(
    query: &ListQuery,
    rights: &Rights,
    fetch_page: impl Fn(ListQuery) -> P,
) -> Result<Read<Page>> {
    // The remote node doesn't know the caller's rights, so we have to filter its entries here. If
    // the caller may read everything, we can return the remote page as it is.
    let mut query = query.clone();
    if !rights.are_restricted() {
        return fetch_page(query).await;
    }

    // Filtering can leave a page short, so we keep fetching. We stop once we have more readable
    // entries than the limit, since an extra entry proves that the caller has another page to get.
    let (mut limit, mut room) = (query.items_max(), PageRoom::of(&query));
    let mut readable = Vec::new();
    let mut first_position = None;
    while readable.len() <= limit {
        let Read { found: page, position } = fetch_page(query.clone()).await?;
        first_position.get_or_insert(position);
        let is_last_page = !page.has_more || page.items.is_empty();
        for entry in page.items.into_iter().filter(|entry| rights.may_read(entry.key.as_str())) {
            room.take(&entry);
            readable.push(entry);
            if room.is_used_up() {
                limit = limit.min(readable.len());
            }
        }
        if is_last_page {
            break;
        }

        // The cursor is the last key of the page. The next fetch continues after that key.
        query = query.after(page.cursor);
    }

    let has_more_readable = readable.len() > limit;
    readable.truncate(limit);
    Ok(page_from(&query, readable.into_iter(), has_more_readable, first_position.flatten()))
}
