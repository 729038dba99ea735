//! The tarball and the Debian package, with the binary, its manual pages and completions, and a systemd unit; a
//! tarball in etcd's layout, for installers; and the packaged Helm chart.

use std::path::Path;
use std::process::Command;

use super::tree::{self, Content, put};
use super::{MACHINE, VERSION, notices};
use crate::manual::man;
use crate::run::{self, Result, Scratch};

/// Writes the tarball, the Debian package and the chart to `out`, and returns their names. `site`: the built manual.
pub fn write(binary: &Path, notices: &Path, site: &Path, out: &Path) -> Result<Vec<String>> {
    let scratch = Scratch::new("dist-tree")?;
    let name = format!("dolmen-{VERSION}-{}-linux", MACHINE.0);
    let tarball = format!("{name}.tar.gz");
    let package = format!("dolmen_{VERSION}_{}.deb", MACHINE.1);

    let tree = scratch.dir.join(&name);
    let texts = texts(binary)?;
    put(&tree, "dolmen", Content::Program(binary))?;
    for (folder, file, text) in &texts {
        put(&tree, format!("{folder}/{file}"), Content::Text(text))?;
    }
    let root = run::root();
    let manual = ["docs", "deploy"].map(|folder| crate::tidy::files(&root.join(folder)));
    let manual = manual.iter().flatten().filter_map(|path| path.strip_prefix(&root).ok()?.to_str());
    for file in DOCUMENTS.into_iter().chain(manual) {
        put(&tree, file, Content::Copy(&root.join(file)))?;
    }
    put(&tree, "systemd/dolmen.service", Content::Copy(&root.join(UNIT)))?;
    put(&tree, "systemd/dolmen-shadow.service", Content::Copy(&root.join(SHADOW_UNIT)))?;
    put(&tree, "systemd/dolmen.sysusers", Content::Copy(&root.join(USER)))?;
    for file in notices::FILES {
        put(&tree, file, Content::Copy(&notices.join(file)))?;
    }
    for file in crate::tidy::files(site) {
        let at = file.strip_prefix(site).map_err(|error| error.to_string())?;
        put(&tree.join("manual"), at, Content::Copy(&file))?;
    }
    pack(&scratch.dir, &name, &out.join(&tarball))?;

    let data = scratch.dir.join("data");
    put(&data, "usr/bin/dolmen", Content::Program(binary))?;
    for (folder, file, text) in &texts {
        let at = match *folder {
            "man" => "usr/share/man/man1",
            "bash" => "usr/share/bash-completion/completions",
            "zsh" => "usr/share/zsh/vendor-completions",
            _ => "usr/share/fish/vendor_completions.d",
        };
        let file = file.strip_suffix(".bash").unwrap_or(file);
        put(&data, format!("{at}/{file}"), Content::Text(text))?;
    }
    put(&data, "usr/lib/systemd/system/dolmen.service", Content::Copy(&root.join(UNIT)))?;
    put(&data, "usr/lib/systemd/system/dolmen-shadow.service", Content::Copy(&root.join(SHADOW_UNIT)))?;
    put(&data, "usr/lib/sysusers.d/dolmen.conf", Content::Copy(&root.join(USER)))?;
    put(&data, "etc/default/dolmen", Content::Copy(&root.join("deploy/systemd/dolmen.default")))?;
    let copyright = concat!(include_str!("../../../NOTICE"), "\n", include_str!("../../../LICENSE"));
    put(&data, "usr/share/doc/dolmen/copyright", Content::Text(copyright))?;
    put(&data, "usr/share/doc/dolmen/CHANGELOG.md", Content::Copy(&root.join("CHANGELOG.md")))?;
    for file in notices::FILES {
        put(&data, format!("usr/share/doc/dolmen/{file}"), Content::Copy(&notices.join(file)))?;
    }
    debian(&scratch, &data, &out.join(&package))?;

    Ok(vec![tarball, package, chart(&scratch.dir.join("chart"), out)?])
}

/// Writes a tarball with the name, folder and programs of etcd's own, and returns its name. `release`: the version that
/// installers are given.
pub fn write_as_etcd(binary: &Path, release: &str, notices: &Path, out: &Path) -> Result<String> {
    let scratch = Scratch::new("dist-etcd")?;
    let name = format!("etcd-v{release}-linux-{}", MACHINE.1);
    let tree = scratch.dir.join(&name);
    // Installers extract or copy single programs, which does not work with links.
    for program in ["dolmen", "etcd", "etcdctl", "etcdutl"] {
        put(&tree, program, Content::Program(binary))?;
    }
    for file in ["LICENSE", "NOTICE", "README.md"] {
        put(&tree, file, Content::Copy(&run::root().join(file)))?;
    }
    for file in notices::FILES {
        put(&tree, file, Content::Copy(&notices.join(file)))?;
    }
    let tarball = format!("{name}.tar.gz");
    pack(&scratch.dir, &name, &out.join(&tarball)).map(|()| tarball)
}

/// Writes what `helm package` would, but with the same bytes each time. Links become copies.
fn chart(scratch: &Path, out: &Path) -> Result<String> {
    let (source, name) = (run::root().join(crate::chart::CHART), format!("dolmen-{VERSION}.tgz"));
    for file in crate::tidy::files(&source) {
        let at = file.strip_prefix(&source).map_err(|error| error.to_string())?;
        put(&scratch.join("dolmen"), at, Content::Copy(&file))?;
    }
    pack(scratch, "dolmen", &out.join(&name)).map(|()| name)
}

const UNIT: &str = "deploy/systemd/dolmen.service";
const SHADOW_UNIT: &str = "deploy/systemd/dolmen-shadow.service";
const USER: &str = "deploy/systemd/dolmen.sysusers";
/// Files of the repository that the tarball has at the same paths, beside the folders `docs` and `deploy`.
const DOCUMENTS: [&str; 6] =
    ["LICENSE", "README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md"];

/// Manual pages and completions, generated by the binary: folder, file, text.
fn texts(binary: &Path) -> Result<Vec<(&'static str, String, String)>> {
    let mut texts = Vec::new();
    for (file, page) in man::pages(binary)? {
        texts.push(("man", file, page));
    }
    for (shell, file) in [("bash", "dolmen.bash"), ("zsh", "_dolmen"), ("fish", "dolmen.fish")] {
        let script = run::text(Command::new(binary).args(["completion", shell]))?;
        texts.push((shell, file.to_owned(), script));
    }
    Ok(texts)
}

/// Writes `name` in `folder` as a compressed tarball.
fn pack(folder: &Path, name: &str, to: &Path) -> Result {
    let plain = to.with_extension("unfinished");
    tree::tar(folder, &[name], &plain)?;
    let zipped = run::output(Command::new("gzip").args(["-9", "-n", "-c"]).arg(&plain))?;
    if !zipped.status.success() {
        return Err(format!("gzip failed: {}", String::from_utf8_lossy(&zipped.stderr)));
    }
    let written = std::fs::write(to, zipped.stdout).and_then(|()| std::fs::remove_file(&plain));
    written.map_err(|error| format!("{}: {error}", to.display()))
}

/// Writes a Debian package: an `ar` archive of the format version, the metadata, and the files to install.
fn debian(scratch: &Scratch, data: &Path, to: &Path) -> Result {
    let control = scratch.dir.join("control");
    let address = tree::committer_address();
    let text = format!(
        "Package: dolmen\nVersion: {VERSION}\nArchitecture: {}\nSection: database\nPriority: optional\n\
         Maintainer: The Dolmen authors <{address}>\nSuggests: etcd-client\nDescription: etcd v3 in one binary\n \
         A replicated key-value store that etcd's clients, tools and members take\n for one of their own, with its client and tools.\n",
        MACHINE.1
    );
    put(&control, "control", Content::Text(&text))?;
    put(&control, "conffiles", Content::Text("/etc/default/dolmen\n"))?;
    put(&control, "triggers", Content::Copy(&run::root().join("deploy/systemd/triggers")))?;
    for script in ["postinst", "prerm"] {
        put(&control, script, Content::Program(&run::root().join("deploy/systemd").join(script)))?;
    }
    let (about, installed) = (scratch.dir.join("control.tar.gz"), scratch.dir.join("data.tar.gz"));
    pack(&control, ".", &about)?;
    pack(data, ".", &installed)?;
    let mut archive = b"!<arch>\n".to_vec();
    let read = |path: &Path| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
    for (name, bytes) in
        [("debian-binary", b"2.0\n".to_vec()), ("control.tar.gz", read(&about)?), ("data.tar.gz", read(&installed)?)]
    {
        archive.extend_from_slice(
            format!("{name:<16}{:<12}{:<6}{:<6}{:<8}{:<10}`\n", 0, 0, 0, 100_644, bytes.len()).as_bytes(),
        );
        let odd = bytes.len() % 2 == 1;
        archive.extend(bytes);
        if odd {
            archive.push(b'\n');
        }
    }
    std::fs::write(to, archive).map_err(|error| format!("{}: {error}", to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_packages_have_the_unit_its_user_and_the_notices() {
        let scratch = Scratch::new("dist-packages").expect("a folder");
        for file in notices::FILES {
            put(&scratch.tmp(), file, Content::Text(file)).expect("a file");
        }
        let site = scratch.dir.join("site");
        put(&site, "index.html", Content::Text("")).expect("a page");
        let names = write(Path::new("/bin/echo"), &scratch.tmp(), &site, &scratch.dir).expect("the packages");
        let tool = |words: &[&str]| run::text(Command::new(words[0]).args(&words[1..]).current_dir(&scratch.dir));
        tool(&["ar", "x", &names[1]]).expect("an archive");
        for (archive, files) in [
            (names[0].as_str(), ["/systemd/dolmen.service", "/systemd/dolmen.sysusers"]),
            ("data.tar.gz", ["/usr/lib/systemd/system/dolmen.service", "/usr/lib/sysusers.d/dolmen.conf"]),
            (names[0].as_str(), ["/THIRD-PARTY-NOTICES", "/sbom.cdx.json"]),
            ("data.tar.gz", ["/doc/dolmen/THIRD-PARTY-NOTICES", "/doc/dolmen/sbom.cdx.json"]),
            ("data.tar.gz", ["/doc/dolmen/CHANGELOG.md", "/doc/dolmen/copyright"]),
            (names[0].as_str(), ["/manual/index.html", "/man/dolmen.1"]),
            ("control.tar.gz", ["/prerm", "/postinst"]),
            (names[2].as_str(), ["dolmen/Chart.yaml", "dolmen/files/rules.yaml"]),
        ] {
            let listed = tool(&["tar", "-tzf", archive]).expect("a tarball");
            assert!(files.iter().all(|file| listed.lines().any(|line| line.ends_with(file))), "{listed}");
        }
    }

    #[test]
    fn an_installer_finds_etcds_programs_in_the_folder_that_is_named_like_the_tarball() {
        let scratch = Scratch::new("dist-as-etcd").expect("a folder");
        for file in notices::FILES {
            put(&scratch.tmp(), file, Content::Text(file)).expect("a file");
        }
        let tarball =
            write_as_etcd(Path::new("/bin/echo"), "3.7.3-a", &scratch.tmp(), &scratch.dir).expect("a tarball");
        let folder = format!("etcd-v3.7.3-a-linux-{}", MACHINE.1);
        assert_eq!(tarball, format!("{folder}.tar.gz"));
        for program in ["etcd", "etcdctl", "etcdutl", "dolmen"] {
            let name = format!("{folder}/{program}");
            let extracted = run::text(Command::new("tar").args(["-xzf", &tarball, &name]).current_dir(&scratch.dir));
            extracted.expect("a program can be extracted alone");
            let path = scratch.dir.join(name);
            assert!(!path.is_symlink(), "{program}");
            assert_eq!(run::text(Command::new(path).arg(program)), Ok(format!("{program}\n")));
        }
    }
}
