//! From etcd to Dolmen, and back.

use super::{ControlPlane, GUIDE, REPLACE, Server, await_stop};
use crate::kube::{expect, items, parse, poll};
use crate::pages::Section;
use crate::run::Result;

pub fn to_dolmen(plane: &mut ControlPlane) -> Result {
    let section = Section::read(GUIDE, REPLACE)?;
    let [save, ..] = section.blocks::<4>()?;
    plane.first().paste(save)?;
    plane.add_object()?;
    plane.reconfigure("", None)?;
    plane.server = Server::Dolmen;
    plane.check_data()?;
    let clean = format!("rm -r {} {}", section.span("/var/lib/etcd/member")?, section.span("/etc/kubernetes/tmp")?);
    plane.nodes.iter().try_for_each(|node| node.run(&clean).map(drop))
}

pub fn to_etcd(plane: &mut ControlPlane) -> Result {
    lower_the_version(plane)?;
    let section = Section::read(GUIDE, "Go back to etcd under kubeadm")?;
    let [save, stop, export, start] = section.blocks()?;
    let [start, health] = start.steps()?;
    plane.first().paste(save)?;
    plane.edit_configuration(&section, "    dataDir: /var/lib/etcd\n")?;
    plane.add_object()?;
    let (manifest, image) = (section.span("/etc/kubernetes/etcd.yaml")?, section.span("registry.k8s.io/")?);
    for node in &plane.nodes {
        node.paste(stop)?;
        await_stop(node, section.span("pgrep")?)?;
        node.paste(export)?;
        node.run(&format!("sed -i 's|image: .*|image: {image}|; /--backup-repo/d; /--history-keep/d' {manifest}"))?;
        node.follow(&start)?;
        poll(|| node.run(&health.command))?;
        node.run(&format!("rm -r /var/lib/etcd/{}", section.span("member.dolmen")?))?;
    }
    plane.server = Server::Etcd;
    Ok(())
}

fn lower_the_version(plane: &ControlPlane) -> Result {
    let section = Section::read("docs/guide/return-to-etcd.md", "Lower the cluster version")?;
    plane.first().paste(&section.blocks::<1>()?[0])?;
    poll(|| {
        let members = parse(&plane.first().run("dolmen ctl endpoint status --cluster -w json")?)?;
        let versions = items(&members).iter().map(|member| member["Status"]["storageVersion"].as_str());
        expect("the storage versions", versions.collect(), vec![Some("3.6.0"); plane.nodes.len()])
    })
}
