//! Backups in a bucket with Object Lock, emulated by moto: every object is locked for a day, and accepted only with its
//! checksum.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::member::{self, Cluster};
use crate::namespaces;
use crate::run::{self, Result, Scratch};

/// A PyPI package that emulates S3.
const MOTO: &str = "moto[s3,server]==5.2.7";

/// Time limit for moto to start.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates the bucket `locked` on the given server.
const MAKE_BUCKET: &str = r#"
import boto3, sys
s3 = boto3.client("s3", endpoint_url=sys.argv[1], region_name="us-east-1", aws_access_key_id="us", aws_secret_access_key="secret")
s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
s3.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
"#;

/// The server; dropping it ends the process.
struct Moto(Child);

impl Drop for Moto {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _gone = self.0.wait();
    }
}

/// Path of a Python that has moto.
fn python() -> Result<PathBuf> {
    let dir = run::target().join("judges/moto");
    let python = dir.join("bin/python");
    if !dir.join("bin/moto_server").is_file() {
        run::text(Command::new("python3").args(["-m", "venv"]).arg(&dir))?;
        run::text(namespaces::downloader(&python).args([
            "-m",
            "pip",
            "install",
            "-q",
            "--disable-pip-version-check",
            MOTO,
        ]))?;
    }
    Ok(python)
}

/// Backs up a member to the bucket, then reads and prunes the backups.
///
/// # Errors
/// moto cannot be installed; a command fails.
pub fn run(server: &Path) -> Result {
    let python = python()?;
    let scratch = Scratch::new("buckets")?;
    let [port] = member::free_ports(1)?[..] else { return Err("no port".into()) };
    let (address, endpoint) = (format!("127.0.0.1:{port}"), format!("http://127.0.0.1:{port}"));
    let mut moto = Command::new(&python);
    moto.args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.to_string()]);
    let _moto = Moto(run::spawn(moto.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))?);
    let begin = Instant::now();
    while member::get(&address, "/moto-api/").is_none() {
        if begin.elapsed() > TIMEOUT {
            return Err("moto does not answer".into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    run::text(Command::new(&python).args(["-c", MAKE_BUCKET, &endpoint]))?;
    let keys = scratch.dir.join("keys");
    run::write(&keys, "aws_access_key_id = us\naws_secret_access_key = secret\n")?;
    let url = format!("s3://locked/c?endpoint={endpoint}&path-style=true&credentials-file={}", keys.display());

    let (etcd, dolmen) = (scratch.dir.join("etcd"), scratch.dir.join("dolmen"));
    run::place(server, &etcd)?;
    run::place(server, &dolmen)?;
    let cluster = Cluster::start(&etcd, 1, &scratch.dir.join("data"), &["--backup-repo", &url])?;
    let endpoints = cluster.endpoints();
    let there = ["utl", "backup", "--repo", &url];
    let here = ["ctl", "--endpoints", &endpoints];
    let steps: [(&[&str], &[&str]); 7] = [
        (&there, &["check-repo"]),
        (&here, &["put", "a", "1"]),
        (&here, &["backup", "now"]),
        (&here, &["put", "a", "2"]),
        (&here, &["backup", "now"]),
        (&there, &["verify", "--all"]),
        (&there, &["prune", "--keep", "hourly=1", "--apply"]),
    ];
    for (begin, words) in steps {
        run::text(Command::new(&dolmen).args(begin).args(words))?;
    }
    Ok(())
}
