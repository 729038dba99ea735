//! Listings of several pages, and of keys that are not ours, in the format of each store.

use dolmen_backup::{Error, Extent, Live, Repository, Site, Wanted};

use super::mock::Mode;
use super::{AZURE, GCS, KEYS, S3, SAS, isolated};
use crate::common::{CLUSTER, Cluster, back_up, begin};

const VARIABLES: [(&str, &str); 3] = [KEYS[0], KEYS[1], SAS];
const STORES: [&str; 3] = [S3, GCS, AZURE];

#[test]
fn a_listing_that_cannot_be_continued_is_an_error() {
    isolated(&VARIABLES, |mock| {
        for url in STORES {
            mock.set(Mode::Healthy);
            let (repository, mut cluster) =
                (Repository::open_or_create(url, CLUSTER).expect("created"), Cluster::new(1));
            for round in 0..3 {
                cluster.put("key", 100);
                back_up(&repository, &mut cluster, round).expect("written");
            }
            for mode in [Mode::NoContinuation, Mode::IgnoredTokens] {
                mock.change(mode);
                let outcome = repository.bases().map(|(bases, _)| bases.len());
                assert!(
                    matches!(&outcome, Err(Error::Store { why, .. }) if why.contains("may be incomplete")),
                    "{url}: {outcome:?}"
                );
            }
        }
    });
}

#[test]
fn a_listing_that_is_not_found_is_an_error_and_no_empty_folder() {
    isolated(&VARIABLES, |mock| {
        for url in STORES {
            mock.set(Mode::Healthy);
            let repository = Repository::open_or_create(url, CLUSTER).expect("created");
            back_up(&repository, &mut Cluster::new(1), 1).expect("written");
            mock.change(Mode::UnroutedListings);
            let bases = repository.bases().map(|(bases, _)| bases.len());
            assert!(matches!(bases, Err(Error::Store { .. })), "{url}: {bases:?}");
            let audit = repository.audit(&|_| ()).map(|audit| audit.good.len());
            assert!(matches!(audit, Err(Error::Store { .. })), "{url}: {audit:?}");
        }
    });
}

#[test]
fn keys_that_are_no_valid_paths_stop_nothing() {
    isolated(&VARIABLES, |mock| {
        for url in STORES {
            mock.set(Mode::Healthy);
            for key in ["a//snapshot.db", "a/../b", "a/base//c", "a/base/", "a/log/./d", "a/chunk/&#x1;", "a/busy//e"] {
                mock.insert(key);
            }
            let repository = Repository::open_or_create(url, CLUSTER).expect("created");
            back_up(&repository, &mut Cluster::new(1), 1).expect("written");
            assert_eq!(Site::open(url, None).expect("it has backups").timelines().len(), 1, "{url}");
            let audit = repository.audit(&|_| ()).expect("readable");
            assert_eq!((audit.good.len(), audit.findings), (1, Vec::new()), "{url}");
        }
    });
}

#[test]
fn the_probe_pages_through_a_listing_and_leaves_nothing() {
    isolated(&VARIABLES, |mock| {
        for url in STORES {
            mock.set(Mode::Healthy);
            let basics = Repository::probe(url).expect("a valid URL");
            let failed = |mode| {
                mock.set(mode);
                let abilities = Repository::probe_pages(url, &basics).expect("a valid URL");
                assert_eq!(mock.names(), [""; 0], "{url}");
                abilities.iter().filter(|one| !one.works).map(|one| (one.name, one.needed)).collect::<Vec<_>>()
            };
            assert_eq!(failed(Mode::Healthy), [], "{url}");
            for mode in [Mode::IgnoredOffsets, Mode::RejectedOffsets, Mode::OnlyExistingOffsets] {
                assert_eq!(failed(mode), [("list after a name", false)], "{url}");
            }
            assert_eq!(failed(Mode::NoContinuation), [("list in pages", true)], "{url}");
            assert_eq!(failed(Mode::OnePage), [("list in pages", true)], "{url}");
            assert_eq!(failed(Mode::IgnoredTokens), [("list in pages", true)], "{url}");
        }
    });
}

#[test]
fn the_newest_state_is_found_whatever_a_store_does_with_offsets() {
    isolated(&VARIABLES, |mock| {
        for url in STORES {
            mock.set(Mode::Healthy);
            let (repository, mut cluster) =
                (Repository::open_or_create(url, CLUSTER).expect("created"), Cluster::new(1));
            for round in 1..=3 {
                back_up(&repository, &mut cluster, round).expect("written");
                (0..100).for_each(|_| cluster.put("key", 1));
                let source = cluster.source();
                let mut archive = begin(&repository, &source).expect("there is a base");
                archive.write(&repository, &Live::of(&source), &|_| round, round).expect("written");
            }
            let requests = |mode| {
                mock.change(mode);
                let before = mock.requests();
                let site = Site::open_within(url, None, Extent::Recent { bases: 3, margin: 1 }).expect("listed");
                let latest = site.resolve(&Wanted::Latest).expect("complete");
                assert_eq!(latest.point.revision, cluster.store.revision(), "{url}");
                mock.requests() - before
            };
            requests(Mode::RejectedOffsets);
            requests(Mode::OnlyExistingOffsets);
            assert!(requests(Mode::IgnoredOffsets) < requests(Mode::Healthy), "{url}: no search without offsets");
        }
    });
}
