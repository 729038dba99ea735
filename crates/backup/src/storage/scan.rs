//! Lists a folder in the order of the names, beginning after a name, without holding the whole listing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::ready;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, Result};

/// The number of names that must arrive in order before a store counts as one that sorts: one page of S3 and of Google.
const SAMPLE: usize = 1000;

pub(super) type Listing = BoxStream<'static, Result<ObjectMeta>>;

/// The objects directly in `folder` whose names come after `after`, in order.
///
/// A store that ignores or rejects the offset is listed from the first name, which `ignored_offset` then tells. One that
/// does not sort is listed in full, and sorted here.
pub(super) fn in_order(
    store: Arc<dyn ObjectStore>,
    folder: Path,
    after: Path,
    ignored_offset: Arc<AtomicBool>,
) -> Listing {
    let begin = async move {
        let mut begun = None;
        if after > folder {
            // Stores reject the parameter with various errors. If one has another cause, the next listing reports it.
            begun = with_sample(directly_in(&folder, store.list_with_offset(Some(&folder), &after))).await.ok();
        }
        let (sample, listed) = match begun {
            Some(begun) => begun,
            None => with_sample(directly_in(&folder, store.list(Some(&folder)))).await?,
        };
        ignored_offset.store(sample.iter().any(|object| object.location < after), Ordering::Relaxed);
        let is_wanted = move |object: &ObjectMeta| ready(object.location > after);
        if sample.is_sorted_by_key(|object| &object.location) {
            return Ok(ascending(stream::iter(sample).map(Ok).chain(listed).boxed()).try_filter(is_wanted).boxed());
        }
        // Such a store may apply the offset to an order of its own.
        let all = directly_in(&folder, store.list(Some(&folder))).try_filter(is_wanted);
        let mut all: Vec<ObjectMeta> = all.try_collect().await?;
        all.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        Ok::<_, Error>(stream::iter(all).map(Ok).boxed())
    };
    stream::once(begin).try_flatten().boxed()
}

/// The first objects of a listing, and the rest of it.
async fn with_sample(listed: Listing) -> Result<(Vec<ObjectMeta>, Listing)> {
    let mut listed = listed.fuse();
    let sample = listed.by_ref().take(SAMPLE).try_collect().await?;
    Ok((sample, listed.boxed()))
}

/// Leaves out the objects of deeper folders, which stores sort in different ways.
fn directly_in(folder: &Path, listed: Listing) -> Listing {
    let depth = folder.parts().count() + 1;
    listed.try_filter(move |object| ready(object.location.parts().count() == depth)).boxed()
}

/// Fails at a name that is out of order, and leaves out one that is repeated at the border of two pages.
fn ascending(listed: Listing) -> Listing {
    let mut last = Path::default();
    let check = move |object: ObjectMeta| {
        if object.location < last {
            let why = format!("the listing may be incomplete: {} is out of order", object.location);
            return ready(Err(Error::Generic { store: "listing", source: why.into() }));
        }
        let is_new = std::mem::replace(&mut last, object.location.clone()) != object.location;
        ready(Ok(is_new.then_some(object)))
    };
    listed.try_filter_map(check).boxed()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use object_store::ObjectStoreExt;
    use object_store::local::LocalFileSystem;
    use object_store::memory::InMemory;

    use super::*;

    fn names(listing: Listing) -> Vec<Result<String, String>> {
        let names = listing.map(|item| item.map(|object| object.location.into()).map_err(|error| error.to_string()));
        names.collect().now_or_never().expect("nothing waits")
    }

    #[test]
    fn stores_that_sort_and_stores_that_do_not_give_the_same_names() {
        let root = tempfile::tempdir().expect("a directory");
        let unsorted = LocalFileSystem::new_with_prefix(root.path()).expect("it exists");
        let all: Vec<String> = (0..SAMPLE + 20).map(|number| format!("log/{number:04}")).collect();
        for store in [Arc::new(InMemory::new()) as Arc<dyn ObjectStore>, Arc::new(unsorted)] {
            for name in all.iter().map(String::as_str).chain(["log/0020-folder/a", "logs/a"]) {
                store.put(&name.into(), "".into()).now_or_never().expect("nothing waits").expect("written");
            }
            for (after, first) in [("", 0), ("log/0003", 4), ("log/001", 10), ("log/9", all.len())] {
                let expected: Vec<_> = all[first..].iter().cloned().map(Ok).collect();
                let listing = in_order(store.clone(), "log".into(), after.into(), Arc::default());
                assert_eq!(names(listing), expected, "{store} {after}");
            }
        }
    }

    /// A listing with these names, in which `404` stands for that response.
    fn listing(items: &'static [&'static str]) -> Listing {
        let item = |name: &&str| match *name {
            "404" => Err(Error::NotFound { path: "log".into(), source: "404".into() }),
            name => Ok(ObjectMeta {
                location: name.into(),
                last_modified: std::time::UNIX_EPOCH.into(),
                size: 0,
                e_tag: None,
                version: None,
            }),
        };
        stream::iter(items.iter().map(item).collect::<Vec<_>>()).boxed()
    }

    #[test]
    fn a_listing_that_breaks_off_or_goes_back_fails() {
        let in_root = |items| names(directly_in(&Path::default(), listing(items)));
        assert!(matches!(&in_root(&["404"])[..], [Err(_)]));
        assert!(matches!(&in_root(&["a", "404"])[..], [Ok(_), Err(_)]));
        assert!(matches!(&names(ascending(listing(&["a", "c", "c", "b"])))[..], [Ok(_), Ok(_), Err(_)]));
    }
}
