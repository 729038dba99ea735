//! The cluster on which the chart is installed, and the images that it has.

use std::process::Command;
use std::rc::Rc;

use super::kubeadm::{self, GUIDE};
use super::lab::{Lab, Product};
use crate::pages::Section;
use crate::run::Result;

/// The name of `SeaweedFS` in a lab, and the command that imports it.
pub const SEAWEED: &str = "localhost/seaweedfs:lab";
pub const IMPORT_SEAWEED: &str = "ctr -n k8s.io images import /opt/tools/seaweedfs.tar";

/// How a cluster is reached.
#[derive(Clone)]
pub enum Access {
    Kubeconfig,
    Lab(Rc<Lab>),
}

impl Access {
    /// A call of `kubectl` or `helm`.
    pub fn command(&self, program: &str) -> Command {
        if let Self::Lab(lab) = self {
            return lab.command(&format!("client {program}"));
        }
        let mut command = Command::new(program);
        // The caller may change the working directory.
        let files = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let absolute = std::env::split_paths(&files).filter_map(|file| std::path::absolute(file).ok());
        if let Ok(files) = std::env::join_paths(absolute) {
            command.env("KUBECONFIG", files);
        }
        command
    }
}

pub struct Cluster {
    pub access: Access,
    pub repository: String,
    pub tag: String,
    /// Has bash and `etcdctl`.
    pub shell: String,
    /// Has `weed`.
    pub seaweed: Option<String>,
}

impl Cluster {
    pub fn new(access: Access, image: &str, shell: Option<&str>, seaweed: Option<&str>) -> Result<Self> {
        let parts = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (repository, tag) = parts.ok_or("--image needs a tag: REPOSITORY:TAG")?;
        let shell = shell.map_or_else(|| format!("{image}-shell"), str::to_owned);
        Ok(Self { access, repository: repository.into(), tag: tag.into(), shell, seaweed: seaweed.map(str::to_owned) })
    }

    /// Creates a cluster of one node in a lab, with all images.
    pub fn create(product: &Product) -> Result<Self> {
        let lab = create_lab("chart", product)?;
        lab.terminal("m1").run(IMPORT_SEAWEED)?;
        Self::new(Access::Lab(Rc::new(lab)), &product.image()?, None, Some(SEAWEED))
    }
}

/// Creates a cluster on `m1` as the guide says. So Kubernetes itself runs on Dolmen, too.
pub fn create_lab(name: &str, product: &Product) -> Result<Lab> {
    let lab = Lab::new(name)?;
    lab.run("up m1")?;
    lab.install("m1", product)?;
    let node = kubeadm::prepare(&lab, "m1")?;
    // "Add your settings".
    node.run("sed -n '/^etcd:/,$p' deploy/kubeadm/kubeadm.yaml | cat /opt/lab/kubeadm.yaml - >merged.yaml")?;
    node.run("mv merged.yaml deploy/kubeadm/kubeadm.yaml")?;
    node.paste(&Section::read(GUIDE, "Create a cluster")?.blocks::<1>()?[0])?;
    node.run("/opt/lab/cluster.sh addons")?;
    node.run("ctr -n k8s.io images import dolmen-*-image-shell.tar")?;
    Ok(lab)
}
