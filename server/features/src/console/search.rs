//! The search for a text in keys and values.

use std::borrow::Cow;

use bytes::Bytes;
use engine::{Contents, Error, KeyRange};
use memchr::memmem::Finder;
use net::front::Pacer;
use net::front::grpc::Status;
use server_base::admin_api::gravenpb::search_request::Scope;
use server_base::admin_api::gravenpb::{SearchMatch, SearchRequest, SearchResponse};

use crate::console::bounds::{
    MAX_MATCHES_BYTES, MAX_TEXT_BYTES, check_rows, check_time, narrow, require, row_limit, time_limit,
};
use crate::console::budget::Budget;
use crate::console::is_secret;

/// An excerpt has this much on each side of the match.
const CONTEXT_BYTES: usize = 48;

/// Rejects a request that is beyond the limits.
pub fn check_search(request: &SearchRequest) -> Result<(), Status> {
    let has_text = (1..=MAX_TEXT_BYTES).contains(&request.text.len());
    require(has_text, format_args!("text must have 1 to {MAX_TEXT_BYTES} bytes"))?;
    require(Scope::try_from(request.scope).is_ok(), format_args!("scope is unknown"))?;
    check_rows(request.limit)?;
    check_time(request.budget_ms)
}

/// Searches until the limit or the budget is reached. `readable` has disjoint ranges, in order. The response has no
/// header.
pub async fn search(
    contents: Contents<'_>,
    readable: &[KeyRange],
    request: &SearchRequest,
    pacer: Pacer,
) -> Result<SearchResponse, Error> {
    let mut budget = Budget::start(time_limit(request.budget_ms), pacer).await;
    let mut text = Text::new(&request.text);
    let mut response = SearchResponse::default();
    let (mut matches_bytes, mut buffer) = (0, Vec::new());
    'ranges: for range in narrow(readable, &request.prefix, &request.start) {
        let keys = contents.range(&range, 0);
        let mut keys = if request.scope() == Scope::Keys { keys.heads_only() } else { keys };
        while let Some(item) = keys.try_next()? {
            let is_full = response.matches.len() >= row_limit(request.limit);
            if is_full || matches_bytes >= MAX_MATCHES_BYTES || budget.is_spent() {
                response.next = Bytes::copy_from_slice(item.key);
                break 'ranges;
            }
            let value = match request.scope() {
                Scope::Keys => Cow::default(),
                Scope::KeysAndValues if !request.include_secrets && is_secret(item.key) => {
                    response.skipped_secrets += 1;
                    Cow::default()
                }
                Scope::KeysAndValues => item.read_key_value(&mut buffer)?.value,
            };
            let excerpt = text.excerpt_of(&value);
            if excerpt.is_some() || text.excerpt_of(item.key).is_some() {
                let [key, excerpt] = [item.key, excerpt.unwrap_or_default()].map(Bytes::copy_from_slice);
                matches_bytes += key.len() + excerpt.len();
                response.matches.push(SearchMatch { key, mod_revision: item.head.modified, excerpt });
            }
            response.searched_keys += 1;
            budget.spend(item.key.len() + value.len()).await;
        }
    }
    if !response.next.is_empty() {
        let remaining = narrow(readable, &request.prefix, &response.next);
        let counts = remaining.iter().map(|range| contents.count(range, 0));
        response.remaining_keys = counts.sum::<Result<u64, Error>>()?;
    }
    Ok(response)
}

/// The text to find, whatever the case of its ASCII letters.
struct Text {
    finder: Finder<'static>,
    lowercase: Vec<u8>,
}

impl Text {
    fn new(text: &[u8]) -> Text {
        Text { finder: Finder::new(&text.to_ascii_lowercase()).into_owned(), lowercase: Vec::new() }
    }

    /// The first match with its context.
    fn excerpt_of<'b>(&mut self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        self.lowercase.clear();
        self.lowercase.extend(bytes.iter().map(u8::to_ascii_lowercase));
        let start = self.finder.find(&self.lowercase)?;
        let end = start + self.finder.needle().len();
        Some(&bytes[start.saturating_sub(CONTEXT_BYTES)..bytes.len().min(end + CONTEXT_BYTES)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::console::test_store::{TestStore, pacer, some_ranges};

    fn request(text: &'static str) -> SearchRequest {
        SearchRequest { text: text.into(), ..SearchRequest::default() }
    }

    #[tokio::test]
    async fn resumed_searches_find_what_a_full_scan_finds() {
        let (store, ranges) = (TestStore::random(1), some_ranges());
        let readable = store.current().into_iter().filter(|(key, _)| ranges.iter().any(|r| r.contains(key)));
        let readable: Vec<_> = readable.collect();
        for (text, scope, limit) in
            [("VALUE-1", Scope::KeysAndValues, 3), ("1", Scope::Keys, 1), ("7", Scope::KeysAndValues, 0)]
        {
            let has =
                |bytes: &[u8]| String::from_utf8_lossy(bytes).to_lowercase().contains(&text.to_lowercase());
            let expected =
                readable.iter().filter(|(key, value)| has(key) || scope != Scope::Keys && has(value));
            let expected: Vec<_> = expected.map(|(key, _)| key.clone()).collect();
            assert!(expected.len() > 3, "{text}");
            let mut request = SearchRequest { scope: scope.into(), limit, ..request(text) };
            let (mut found, mut searched) = (Vec::new(), 0);
            loop {
                let response = search(store.contents(), &ranges, &request, pacer()).await.unwrap();
                assert!(response.matches.len() <= row_limit(limit));
                found.extend(response.matches.into_iter().map(|found| found.key));
                searched += response.searched_keys;
                assert_eq!(searched + response.remaining_keys, readable.len() as u64);
                request.start = response.next;
                if request.start.is_empty() {
                    break;
                }
            }
            assert_eq!(found, expected, "{text}");
        }
    }

    #[tokio::test]
    async fn a_search_stops_at_its_budget_and_at_the_size_of_its_response() {
        let mut store = TestStore::empty();
        let key = |number: usize| format!("{number:03}{}", "k".repeat(20_000));
        (0..200).for_each(|number| store.write(&[(&key(number), Some(&"v".repeat(100_000)))]));
        let all = [KeyRange::all()];
        let in_a_hurry = SearchRequest { budget_ms: 1, ..request("absent") };
        let response = search(store.contents(), &all, &in_a_hurry, pacer()).await.unwrap();
        assert!(response.searched_keys > 0 && response.remaining_keys > 0);
        let of_keys = SearchRequest { budget_ms: 2000, scope: Scope::Keys.into(), ..request("k") };
        let response = search(store.contents(), &all, &of_keys, pacer()).await.unwrap();
        assert!((1..=MAX_MATCHES_BYTES / 20_000 + 1).contains(&response.matches.len()));
    }

    #[tokio::test]
    async fn the_values_of_secrets_are_searched_only_on_request() {
        let mut store = TestStore::empty();
        let long = format!("{0}Hunter2{0}", "-".repeat(100));
        store.write(&[("/k8s/secrets/a/db", Some(&long)), ("/k8s/secrets/a/hunter2", Some("hunter2"))]);
        let all = [KeyRange::all()];
        let excerpts =
            |response: SearchResponse| Vec::from_iter(response.matches.into_iter().map(|m| m.excerpt));
        let hidden = search(store.contents(), &all, &request("hunter2"), pacer()).await.unwrap();
        assert_eq!((hidden.skipped_secrets, excerpts(hidden)), (2, vec![Bytes::new()]));
        let asked = SearchRequest { include_secrets: true, ..request("hunter2") };
        let shown = excerpts(search(store.contents(), &all, &asked, pacer()).await.unwrap());
        assert_eq!(shown, [&long[100 - CONTEXT_BYTES..107 + CONTEXT_BYTES], "hunter2"]);
    }
}
