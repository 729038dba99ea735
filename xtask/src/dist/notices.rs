//! What every package and image says about the code in the binary: licences, and a software bill of materials (SBOM).
//!
//! Cargo lists the crates, and syft writes the SBOM. The licence texts are the crates' own files, including those of
//! the C libraries that they bundle, which their manifests do not name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::tree::{Content, put};
use super::{VERSION, binary};
use crate::run::{self, Result};
use crate::tidy;

const THIRD_PARTY: &str = "THIRD-PARTY-NOTICES";
const RUST: &str = "RUST-COPYRIGHT.html";
const SBOM: &str = "sbom.cdx.json";
/// The files that [`write()`] creates.
pub const FILES: [&str; 4] = ["NOTICE", THIRD_PARTY, RUST, SBOM];

const MUSL_COPYRIGHT: &str = "/usr/share/doc/musl/copyright";
/// How the names of licence files begin, in upper case.
const LICENCE_FILES: [&str; 6] = ["COPYING", "COPYRIGHT", "LICENCE", "LICENSE", "NOTICE", "UNLICENSE"];

/// A jq filter from `cargo metadata` to the fields of [`Crate`]. Old manifests write `/` for `OR`.
const CRATE_FIELDS: &str = r#".packages[] | [.name, .version, (.license // "" | gsub(" */ *"; " OR ")),
    (.authors | join(", ") | sub("^$"; "its authors")), .manifest_path, .source // ""] | join("\t")"#;
/// A jq filter that removes from an SBOM what differs between runs, and adds what a lock file lacks: the licences, and
/// the C libraries.
const FINISH_SBOM: &str = r#"del(.serialNumber, .metadata.timestamp)
    | .components[] |= (.licenses = [{expression: $ARGS.named[.name + " " + .version]}])
    | .components += [$ARGS.positional[] | split("\t") as [$name, $version, $licence, $product]
        | {type: "library", name: $name, version: $version, purl: "pkg:generic/\($name)@\($version)",
           "bom-ref": $name, cpe: "cpe:2.3:a:\($product):\($version):*:*:*:*:*:*:*", licenses: [{expression: $licence}]}]
    | .metadata.component.type = "application""#;

struct Crate {
    name: String,
    version: String,
    /// An SPDX expression.
    licence: String,
    authors: String,
    folder: PathBuf,
    is_third_party: bool,
}

/// Checks that the notices can be written; the error says what to install.
pub fn check_tools() -> Result {
    let installed = |name: &str| run::text(Command::new(name).arg("--version")).is_ok();
    if installed("syft") && installed("jq") && Path::new(MUSL_COPYRIGHT).is_file() {
        return Ok(());
    }
    Err(format!("the notices need syft (conda-forge has it), jq, and musl's licence at {MUSL_COPYRIGHT}"))
}

/// Writes [`FILES`], and temporary files, to `folder`.
pub fn write(folder: &Path) -> Result {
    let crates = crates(folder)?;
    let rust = binary::sysroot()?.join("share/doc/rust");
    put(folder, "NOTICE", Content::Copy(&run::root().join("NOTICE")))?;
    put(folder, RUST, Content::Copy(&rust.join("COPYRIGHT-library.html")))?;
    put(folder, THIRD_PARTY, Content::Text(&third_party(&crates, &rust.join("licenses"))?))?;
    put(folder, SBOM, Content::Text(&sbom(&crates, folder)?))
}

/// The crates of the binary, with procedural macros. `cargo metadata` alone would add what only tests turn on.
fn crates(scratch: &Path) -> Result<Vec<Crate>> {
    let (triple, metadata) = (binary::triple(), scratch.join("metadata.json"));
    let tree = ["tree", "--locked", "--package=dolmen", "--edges=normal", "--prefix=none", "--target", &triple];
    let tree = run::text(&mut run::cargo(tree))?;
    let used = tree.lines().filter_map(|line| line.split_once(" v"));
    let used: BTreeSet<_> = used.filter_map(|(name, rest)| Some((name, rest.split(' ').next()?))).collect();
    let describe = ["metadata", "--locked", "--format-version=1", "--filter-platform", &triple];
    run::write(&metadata, &run::text(&mut run::cargo(describe))?)?;
    let rows = run::text(Command::new("jq").args(["-r", CRATE_FIELDS]).arg(&metadata))?;
    let find = |(name, version): (&str, &str)| {
        let row = rows.lines().find(|row| row.split('\t').take(2).eq([name, version]));
        row.and_then(Crate::parse).ok_or_else(|| format!("`cargo metadata` does not describe {name} {version}"))
    };
    used.into_iter().map(find).collect()
}

impl Crate {
    fn parse(row: &str) -> Option<Self> {
        let fields: Vec<String> = row.split('\t').map(str::to_owned).collect();
        let [name, version, licence, authors, manifest, source] = fields.try_into().ok()?;
        let folder = Path::new(&manifest).parent()?.to_owned();
        Some(Self { name, version, licence, authors, folder, is_third_party: !source.is_empty() })
    }

    /// Its licence files, each with a title. A crate without one of its own gets the text from the folder `standard`.
    fn licence_files(&self, standard: &Path) -> Result<Vec<(String, PathBuf)>> {
        let Self { name, version, licence, authors, folder, .. } = self;
        let mut found = Vec::new();
        for path in tidy::files(folder) {
            let file = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
            if LICENCE_FILES.iter().any(|start| file.starts_with(start)) {
                let relative = path.strip_prefix(folder).unwrap_or(&path).display();
                found.push((format!("{name} {version} ({licence}): {relative}"), path));
            }
        }
        if !found.iter().any(|(_, path)| path.parent() == Some(folder)) {
            let text = licence.split(" OR ").map(|id| standard.join(format!("{id}.txt"))).find(|path| path.is_file());
            let text =
                text.ok_or_else(|| format!("{name} {version} cannot be shipped without the text of {licence:?}"))?;
            found.push((format!("{name} {version} ({licence}), by {authors}"), text));
        }
        Ok(found)
    }
}

/// Each licence text once, below the libraries that have it.
fn third_party(crates: &[Crate], standard: &Path) -> Result<String> {
    let mut files = vec![("musl, the C library".to_owned(), PathBuf::from(MUSL_COPYRIGHT))];
    for one in crates.iter().filter(|one| one.is_third_party) {
        files.extend(one.licence_files(standard)?);
    }
    let mut titles = BTreeMap::<String, Vec<String>>::new();
    for (title, path) in files {
        titles.entry(run::read(&path)?).or_default().push(title);
    }
    let rule = "=".repeat(80);
    let section = |(text, titles): (String, Vec<String>)| format!("\n{rule}\n{}\n{rule}\n\n{text}", titles.join("\n"));
    let sections: BTreeSet<String> = titles.into_iter().map(section).collect();
    Ok(format!(
        "Dolmen {VERSION} is built from the libraries below, and from Rust's standard library ({RUST}).\n\
         Where a library offers the GPL as one of several licences, Dolmen uses it under another.\n{}",
        String::from_iter(sections)
    ))
}

/// The SBOM in CycloneDX's format, from the entries of the lock file that are in the binary.
fn sbom(crates: &[Crate], scratch: &Path) -> Result<String> {
    let lock = run::read(&run::root().join("Cargo.lock"))?;
    let heads: Vec<_> =
        crates.iter().map(|one| format!("name = {:?}\nversion = {:?}", one.name, one.version)).collect();
    let entries: Vec<_> = lock.split("\n\n").filter(|entry| heads.iter().any(|head| entry.contains(head))).collect();
    put(scratch, "source/Cargo.lock", Content::Text(&entries.join("\n\n")))?;

    let mut syft = Command::new("syft");
    syft.args(["scan", "dir:source", "--output=cyclonedx-json=syft.json", "--source-name=dolmen"]);
    syft.args(["--source-version", VERSION]).current_dir(scratch);
    run::text(syft.env("SYFT_CHECK_FOR_APP_UPDATE", "false").env("SYFT_FILE_METADATA_SELECTION", "none"))?;
    let mut jq = Command::new("jq");
    for Crate { name, version, licence, .. } in crates {
        jq.args(["--arg", &format!("{name} {version}"), licence]);
    }
    let libraries = c_libraries(crates)?.map(|fields| fields.join("\t"));
    let sbom = run::text(jq.args([FINISH_SBOM, "syft.json", "--args"]).args(libraries).current_dir(scratch))?;
    match sbom.matches("\"purl\": \"pkg:cargo/").count() {
        listed if listed == crates.len() => Ok(sbom),
        listed => Err(format!("syft lists {listed} of {} crates", crates.len())),
    }
}

/// The name, version, licence and CPE name of each C library in the binary. Scanners match these by the last.
fn c_libraries(crates: &[Crate]) -> Result<[[String; 4]; 4]> {
    let find = |name: &str| crates.iter().find(|one| one.name == name).ok_or_else(|| format!("no crate {name}"));
    // These crates end their version with the library's, as in `2.2.0+zstd.1.6.0`.
    let suffix = |name: &str| {
        let (_, suffix) = find(name)?.version.split_once('+').ok_or_else(|| format!("{name} names no version"))?;
        Ok::<_, String>(suffix.trim_start_matches(|c: char| !c.is_ascii_digit()).to_owned())
    };
    let header = run::read(&find("libmimalloc-sys")?.folder.join("mimalloc/include/mimalloc.h"))?;
    let number = header.split_whitespace().skip_while(|word| *word != "MI_MALLOC_VERSION").nth(1);
    let number: u32 = number.and_then(|digits| digits.parse().ok()).ok_or("mimalloc.h names no version")?;
    let mimalloc = format!("{}.{}.{}", number / 10_000, number / 100 % 100, number % 100);
    // The linker takes musl from Rust's toolchain, not from the system.
    let libc = binary::sysroot()?.join("lib/rustlib").join(binary::triple()).join("lib/self-contained/libc.a");
    let object = run::output(Command::new("ar").arg("p").arg(libc).arg("version.lo"))?.stdout;
    let object = String::from_utf8_lossy(&object);
    let musl = object.split('\0').find(|text| text.starts_with("1.")).ok_or("libc.a names no version")?;
    let libraries = [
        ("mimalloc", mimalloc, "MIT", "microsoft:mimalloc"),
        ("musl", musl.to_owned(), "MIT", "musl-libc:musl"),
        ("nghttp2", suffix("libnghttp2-sys")?, "MIT", "nghttp2:nghttp2"),
        ("zstd", suffix("zstd-sys")?, "BSD-3-Clause OR GPL-2.0-only", "facebook:zstandard"),
    ];
    Ok(libraries.map(|(name, version, licence, product)| [name.into(), version, licence.into(), product.into()]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Scratch;

    #[test]
    fn a_crate_needs_a_licence_text_besides_those_of_bundled_libraries() {
        let scratch = Scratch::new("dist-licences").expect("a folder");
        let add = |file: &str| put(&scratch.dir, file, Content::Text("")).expect("a file");
        let row = format!("z\t1.0.0\tISC OR MIT\tAda\t{}/z/Cargo.toml\tregistry", scratch.dir.display());
        let one = Crate::parse(&row).expect("six fields");
        let titles = || one.licence_files(&scratch.dir).map(|all| all.into_iter().map(|it| it.0).collect::<Vec<_>>());
        let bundled = "z 1.0.0 (ISC OR MIT): c/COPYING";
        add("z/c/COPYING");
        assert!(titles().is_err());
        add("MIT.txt");
        assert_eq!(titles().expect("a standard text"), [bundled, "z 1.0.0 (ISC OR MIT), by Ada"]);
        add("z/license.md");
        assert_eq!(titles().expect("its own text"), [bundled, "z 1.0.0 (ISC OR MIT): license.md"]);
    }
}
