//! A real server of S3 that checks signatures, and a line to it that fails in the ways such lines do. As a bucket with Object
//! Lock does, it takes nothing without its MD5, and as AWS does, none that is not signed. Like some clones, it
//! lacks DeleteObjects.

#![allow(clippy::disallowed_methods, reason = "a bucket is in real files, behind a real socket")]

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dolmen_backup::{Base, Error, Finding, Repository, Retention};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use tempfile::TempDir;

use crate::common;

use common::{CLUSTER, Cluster, back_up};

/// What happens to the next so many requests.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// 503, as a busy server has it.
    SlowDown,
    /// The line breaks when half of an object has gone over it.
    Reset,
    /// The request is carried out, and the line breaks before the answer.
    Unheard,
    /// The request is never answered.
    Lost,
    /// An answer takes its time.
    Slow,
    /// "200 OK", with an error inside; nothing is stored.
    ErrorInside,
    /// The object is stored half.
    Half,
    /// Whoever deletes may not.
    Denied,
    /// Objects are under a bucket lock of Cloudflare R2.
    Locked,
    /// A conditional write collides with another request, and nothing is stored.
    Conflict,
    /// The bucket is missing until something is written to it, as on SeaweedFS.
    NoBucket,
    /// Listing by delimiter is not implemented.
    NoDelimiter,
    /// A write must ask for the KMS key `alias/etcd`, and is confirmed as encrypted.
    Kms,
}

/// A server, its files, and its line.
struct Bucket {
    folder: TempDir,
    port: u16,
    faults: Arc<Mutex<(Fault, u32)>>,
}

impl Bucket {
    fn serve() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::create_dir_all(folder.path().join("files/backups")).expect("a bucket");
        std::fs::write(folder.path().join("good"), "aws_access_key_id = us\naws_secret_access_key = secret\n")
            .expect("written");
        std::fs::write(folder.path().join("bad"), "aws_access_key_id = us\naws_secret_access_key = guess\n")
            .expect("written");
        let files = s3s_fs::FileSystem::new(folder.path().join("files")).expect("a folder");
        let mut service = S3ServiceBuilder::new(files);
        service.set_auth(SimpleAuth::from_single("us", "secret"));
        let service = service.build();
        let faults = Arc::new(Mutex::new((Fault::SlowDown, 0)));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("bound").port();
        listener.set_nonblocking(true).expect("a socket");
        let line = Line { service, faults: faults.clone(), objects: folder.path().join("files/backups").into() };
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(accept(listener, line));
        });
        Self { folder, port, faults }
    }

    fn url(&self, keys: &str) -> String {
        let keys = self.folder.path().join(keys);
        let place = format!("s3://backups/cluster-a?endpoint=http://127.0.0.1:{}&path-style=true", self.port);
        format!("{place}&region=eu-central-1&credentials-file={}", keys.display())
    }

    fn next(&self, fault: Fault, requests: u32) {
        *self.faults.lock().expect("no panic") = (fault, requests);
    }
}

async fn accept(listener: std::net::TcpListener, line: Line) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
    while let Ok((stream, _)) = listener.accept().await {
        let line = line.clone();
        let service = service_fn(move |request| line.clone().carry(request));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

#[derive(Clone)]
struct Line {
    service: S3Service,
    faults: Arc<Mutex<(Fault, u32)>>,
    objects: Arc<Path>,
}

impl Line {
    /// The fault that strikes a request.
    fn fault(&self, of: &Request<Incoming>) -> Option<Fault> {
        let (fault, left) = &mut *self.faults.lock().expect("no panic");
        let chunk = of.method() == Method::PUT && of.uri().path().contains("/chunk/");
        let struck = match fault {
            Fault::SlowDown | Fault::Slow | Fault::Unheard => true,
            Fault::NoBucket => of.method() != Method::PUT,
            Fault::Kms => of.method() == Method::PUT,
            Fault::Conflict => of.headers().contains_key("if-none-match"),
            Fault::NoDelimiter => of.uri().query().is_some_and(|query| query.contains("delimiter")),
            Fault::Denied | Fault::Locked => of.method() == Method::DELETE,
            Fault::Reset | Fault::Lost | Fault::ErrorInside | Fault::Half => chunk,
        };
        if *left == 0 || !struck {
            return None;
        }
        *left -= 1;
        Some(*fault)
    }

    async fn carry(self, request: Request<Incoming>) -> Result<Response<s3s::Body>, s3s::HttpError> {
        let answer = |status, text: &str| {
            let body = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?><Error><Code>{text}</Code></Error>");
            Response::builder().status(status).header("ETag", "\"0\"").body(s3s::Body::from(body)).expect("plain")
        };
        let broken = || s3s::HttpError::from_std_error(Box::new(std::io::Error::other("the line broke")));
        let path = request.uri().path().trim_start_matches("/backups/").to_owned();
        if request.method() == Method::PUT && !is_signed(&request, "content-md5") {
            return Ok(answer(StatusCode::BAD_REQUEST, "InvalidRequest"));
        }
        if request.method() == Method::POST {
            return Ok(answer(StatusCode::NOT_IMPLEMENTED, "NotImplemented"));
        }
        match self.fault(&request) {
            None => self.service.call(request.map(s3s::Body::from)).await,
            Some(Fault::SlowDown) => Ok(answer(StatusCode::SERVICE_UNAVAILABLE, "SlowDown")),
            Some(Fault::Denied) => Ok(answer(StatusCode::FORBIDDEN, "AccessDenied")),
            Some(Fault::Locked) => Ok(answer(StatusCode::CONFLICT, "ObjectLockedByBucketPolicy")),
            Some(Fault::Conflict) => Ok(answer(StatusCode::CONFLICT, "ConditionalRequestConflict")),
            Some(Fault::NoBucket) => Ok(answer(StatusCode::NOT_FOUND, "NoSuchBucket")),
            Some(Fault::NoDelimiter) => Ok(answer(StatusCode::NOT_IMPLEMENTED, "NotImplemented")),
            Some(Fault::Kms) => {
                let asks = |name, value: &str| is_signed(&request, name) && request.headers()[name] == value;
                if !asks(SSE, "aws:kms") || !asks("x-amz-server-side-encryption-aws-kms-key-id", "alias/etcd") {
                    return Ok(answer(StatusCode::NOT_FOUND, "kms:KeyNotFound"));
                }
                let mut response = self.service.call(request.map(s3s::Body::from)).await?;
                response.headers_mut().insert(SSE, "aws:kms".parse().expect("plain"));
                Ok(response)
            }
            Some(Fault::Reset) => {
                let _half = request.into_body().frame().await;
                Err(broken())
            }
            Some(Fault::Unheard) => {
                self.service.call(request.map(s3s::Body::from)).await?;
                Err(broken())
            }
            Some(Fault::Lost) => std::future::pending().await,
            Some(Fault::Slow) => {
                tokio::time::sleep(Duration::from_millis(300)).await;
                self.service.call(request.map(s3s::Body::from)).await
            }
            Some(Fault::ErrorInside) => {
                request.into_body().collect().await.map_err(|_| broken())?;
                Ok(answer(StatusCode::OK, "InternalError"))
            }
            Some(Fault::Half) => {
                let stored = self.service.call(request.map(s3s::Body::from)).await?;
                let file = std::fs::OpenOptions::new().write(true).open(self.objects.join(path)).expect("stored");
                file.set_len(file.metadata().expect("a file").len() / 2).expect("cut");
                Ok(stored)
            }
        }
    }
}

const SSE: &str = "x-amz-server-side-encryption";

/// Whether a request has a header, and its signature covers it.
fn is_signed(request: &Request<Incoming>, name: &str) -> bool {
    let headers = request.headers();
    let signature = headers.get("authorization").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let signed = signature.split(", ").find_map(|part| part.strip_prefix("SignedHeaders="));
    headers.contains_key(name) && signed.is_some_and(|signed| signed.split(';').any(|header| header == name))
}

fn open(bucket: &Bucket) -> Repository {
    Repository::open_or_create(&bucket.url("good"), CLUSTER).expect("a repository")
}

/// What is wrong with a repository, read anew.
fn wrongs(bucket: &Bucket) -> (Vec<Base>, Vec<Finding>) {
    let repository = Repository::open(&bucket.url("good")).expect("a repository");
    let (bases, mut findings) = repository.bases().expect("readable");
    for base in &bases {
        findings.extend(repository.verify(base, &|_| ()).expect("readable"));
    }
    (bases, findings)
}

#[test]
fn a_bucket_is_written_verified_and_pruned_despite_network_faults() {
    let bucket = Bucket::serve();
    let repository = open(&bucket);
    let mut cluster = Cluster::new(11);
    let faults = [
        (Fault::SlowDown, 0),
        (Fault::SlowDown, 6),
        (Fault::Reset, 3),
        (Fault::Unheard, 5),
        (Fault::Lost, 1),
        (Fault::Slow, 10),
        (Fault::ErrorInside, 2),
        (Fault::Half, 2),
    ];
    for (round, (fault, requests)) in faults.into_iter().enumerate() {
        for n in 0..600 {
            cluster.put(&format!("key{n}"), 2000);
        }
        bucket.next(fault, requests);
        let made = back_up(&repository, &mut cluster, round as u64);
        let (base, _) = made.unwrap_or_else(|error| panic!("{fault:?}: {error}"));
        assert_eq!(bucket.faults.lock().expect("no panic").1, 0, "{fault:?} struck every time");
        assert_eq!(base.hash_kv, cluster.hash_kv());
        assert_eq!(wrongs(&bucket).1, Vec::new(), "{fault:?}");
    }
    bucket.next(Fault::SlowDown, 5);
    let keep: Retention = "hourly=1".parse().expect("rules");
    let done = repository.prune(&keep, 10, None, &|_| ()).expect("nobody writes");
    assert_eq!((done.kept.len(), done.removed.len()), (1, faults.len() - 1));
    let (left, findings) = wrongs(&bucket);
    assert_eq!((left, findings), (done.kept, Vec::new()));
    assert!(done.chunks >= faults.len() - 1, "each had a list of its own");
    assert_eq!(repository.plan_pruning(&keep, 10).expect("readable").chunks, 0, "they are gone");
}

#[test]
fn without_delete_permission_backups_continue_and_old_ones_stay_intact() {
    let bucket = Bucket::serve();
    bucket.next(Fault::Denied, u32::MAX);
    let repository = open(&bucket);
    let abilities = Repository::probe(&bucket.url("good")).expect("a bucket");
    let missing: Vec<_> = abilities.iter().filter(|ability| !ability.works).map(|ability| ability.name).collect();
    assert_eq!(missing, ["delete"]);
    let mut cluster = Cluster::new(12);
    let keep: Retention = "hourly=1".parse().expect("rules");
    for round in 0..3 {
        cluster.put("key", 2000);
        back_up(&repository, &mut cluster, round).expect("no turn is under way");
        let done = repository.prune(&keep, 10, None, &|_| ()).expect("no turn is under way");
        assert_eq!((done.kept.len(), done.removed.len(), done.bytes), (round as usize + 1, 0, 0));
        assert!(round == 0 || done.denied > 0, "{done:?}");
    }
    // Others see that, too.
    let busy = std::fs::read_dir(bucket.folder.path().join("files/backups/cluster-a/busy")).expect("a folder");
    let busy: Vec<String> = busy.map(|file| file.expect("a file").file_name().into_string().expect("a name")).collect();
    let (done, turns): (Vec<_>, Vec<_>) =
        busy.iter().filter(|name| !name.starts_with("probe")).partition(|name| name.starts_with("done-"));
    assert_eq!((done.len(), turns.len()), (5, 5), "three backups, and two prunings");
    assert_eq!(wrongs(&bucket).1, Vec::new());
    bucket.next(Fault::Denied, 0);
    let done = repository.prune(&keep, 10, None, &|_| ()).expect("no turn is under way");
    assert_eq!((done.kept.len(), done.removed.len(), done.denied), (1, 2, 0));
    assert_eq!(wrongs(&bucket), (done.kept, Vec::new()));
}

#[test]
fn locked_objects_are_left_and_pruned_later() {
    let bucket = Bucket::serve();
    let repository = open(&bucket);
    let mut cluster = Cluster::new(14);
    for round in 0..2 {
        cluster.put("key", 2000);
        back_up(&repository, &mut cluster, round).expect("written");
    }
    let keep: Retention = "hourly=1".parse().expect("rules");
    bucket.next(Fault::Locked, u32::MAX);
    let done = repository.prune(&keep, 10, None, &|_| ()).expect("a lock is no failure");
    assert!(done.removed.is_empty() && done.denied > 0, "{done:?}");
    bucket.next(Fault::Locked, 0);
    assert_eq!(repository.prune(&keep, 10, None, &|_| ()).expect("pruned").removed.len(), 1);
    assert_eq!(wrongs(&bucket).1, Vec::new());
}

#[test]
fn the_probe_warns_of_a_bucket_without_versions_where_objects_can_be_overwritten() {
    let bucket = Bucket::serve();
    let url = bucket.url("good");
    let abilities = Repository::probe(&url).expect("a bucket");
    let versions = Repository::probe_versions(&url, &abilities).expect("a bucket").expect("it can overwrite");
    assert!(!versions.works && !versions.needed, "{versions:?}");
    assert_eq!(Repository::probe_versions(&url, &[]).expect("a bucket"), None);
}

#[test]
fn the_probe_pages_through_a_listing() {
    let bucket = Bucket::serve();
    let abilities = Repository::probe_pages(&bucket.url("good"), &[]).expect("a bucket");
    assert!(abilities.len() == 2 && abilities.iter().all(|ability| ability.works), "{abilities:?}");
}

#[test]
fn a_wrong_key_and_an_empty_bucket_are_reported() {
    let bucket = Bucket::serve();
    open(&bucket);
    let refused = Repository::open(&bucket.url("bad")).map(drop).expect_err("another secret");
    assert!(refused.to_string().contains("SignatureDoesNotMatch"), "{refused}");
    let empty = bucket.url("good").replacen("cluster-a", "cluster-b", 1);
    assert!(matches!(Repository::open(&empty), Err(Error::NoRepository { .. })));
}

#[test]
fn a_conflict_is_retried() {
    let bucket = Bucket::serve();
    bucket.next(Fault::Conflict, 2);
    assert_eq!(open(&bucket).cluster_id(), CLUSTER);
    assert_eq!(bucket.faults.lock().expect("no panic").1, 0);
}

#[test]
fn a_missing_bucket_is_named() {
    let bucket = Bucket::serve();
    let repository = open(&bucket);
    bucket.next(Fault::NoBucket, u32::MAX);
    for outcome in [Repository::open(&bucket.url("good")).map(drop), repository.bases().map(drop)] {
        assert!(matches!(&outcome, Err(Error::NoBucket { bucket }) if bucket == "backups"), "{outcome:?}");
    }
    let abilities = Repository::probe(&bucket.url("good")).expect("a valid URL");
    assert!(abilities[0].why.contains("\"backups\" does not exist"), "{abilities:?}");
}

#[test]
fn a_kms_key_is_used_or_the_write_fails() {
    let bucket = Bucket::serve();
    let url = bucket.url("good") + "&sse-kms-key-id=alias/etcd";
    let abilities = Repository::probe(&url).expect("a valid URL");
    assert!(abilities[0].why.contains("did not confirm server-side encryption"), "{abilities:?}");
    bucket.next(Fault::Kms, u32::MAX);
    let abilities = Repository::probe(&url.replace("alias/etcd", "other")).expect("a valid URL");
    assert!(abilities[0].why.contains("KeyNotFound"), "{abilities:?}");
    let abilities = Repository::probe(&url).expect("a valid URL");
    assert!(abilities.iter().all(|ability| ability.works), "{abilities:?}");
}

#[test]
fn the_probe_finds_a_store_that_a_restore_cannot_search() {
    let bucket = Bucket::serve();
    bucket.next(Fault::NoDelimiter, u32::MAX);
    let abilities = Repository::probe(&bucket.url("good")).expect("a valid URL");
    let missing: Vec<_> = abilities.iter().filter(|one| !one.works).map(|one| (one.name, one.needed)).collect();
    assert_eq!(missing, [("list directories", true)]);
}

#[test]
fn repositories_below_each_other_share_connections() {
    let bucket = Bucket::serve();
    let (root, mut cluster) = (open(&bucket), Cluster::new(13));
    back_up(&root, &mut cluster, 0).expect("written");
    let url = Repository::url_for(root.url(), "2").expect("readable");
    back_up(&Repository::open_or_create(&url, "2").expect("created"), &mut cluster, 1).expect("written");
    // Each repository in turn finds the connections that the other one has left in the pool.
    let site = dolmen_backup::Site::open(root.url(), None).expect("readable");
    let [root, below] = site.repositories() else { panic!("two clusters") };
    for repository in [&root, &below, &root, &below] {
        assert_eq!(repository.bases().expect("no request hangs").0.len(), 1);
    }
}
