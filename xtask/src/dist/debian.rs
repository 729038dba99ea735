//! Copies files of the build machine's Debian packages into an image, with their licences and versions.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::tree::{Content, put};
use crate::run::{self, Result};

/// The top folders that are links into `/usr`.
const MERGED: [&str; 3] = ["bin", "lib", "lib64"];
/// What an image records of a package, in dpkg's format. Scanners for vulnerabilities read it.
const STATUS: &str = "Package: ${Package}\\nStatus: install ok installed\\nArchitecture: ${Architecture}\\n\
                      Source: ${source:Package} (${source:Version})\\nVersion: ${Version}\\n";

fn query(arguments: &[&str]) -> Result<String> {
    run::text(Command::new("dpkg-query").args(arguments).env("LC_ALL", "C"))
}

/// The files and links of an installed package below any of `folders`, sorted.
pub fn files(package: &str, folders: &[&str]) -> Result<Vec<PathBuf>> {
    let listed = query(&["--listfiles", package])?;
    let wanted = |path: &PathBuf| {
        folders.iter().any(|folder| path.starts_with(folder) && path != Path::new(folder))
            && (path.is_symlink() || !path.is_dir())
    };
    let found: BTreeSet<PathBuf> = listed.lines().map(PathBuf::from).filter(wanted).collect();
    if found.is_empty() {
        return Err(format!("the package {package} has no files in {}", folders.join(" or ")));
    }
    Ok(found.into_iter().collect())
}

/// A folder that is being filled, and the packages that its files come from.
pub struct Layer {
    pub root: PathBuf,
    packages: BTreeSet<String>,
    libraries: BTreeSet<PathBuf>,
}

impl Layer {
    pub fn new(root: PathBuf) -> Result<Self> {
        if root.exists() {
            return Err(format!("{} exists: remove it, or choose another --out", root.display()));
        }
        put(&root, "", Content::Folder(0o755))?;
        Ok(Self { root, packages: BTreeSet::new(), libraries: BTreeSet::new() })
    }

    /// Puts an entry at an absolute path of the image.
    pub fn put(&self, at: impl AsRef<Path>, content: Content<'_>) -> Result {
        let at = at.as_ref().strip_prefix("/").unwrap_or(at.as_ref());
        match MERGED.iter().find(|top| at.starts_with(top)) {
            Some(top) => {
                put(&self.root, top, Content::Link(&Path::new("usr").join(top)))?;
                put(&self.root, Path::new("usr").join(at), content)
            }
            None => put(&self.root, at, content),
        }
    }

    /// Records that the layer has files of this package.
    pub fn credit(&mut self, package: &str) {
        self.packages.insert(package.to_owned());
    }

    /// Copies a data file or a link to the same path.
    pub fn copy(&self, path: &Path) -> Result {
        match std::fs::read_link(path) {
            Ok(to) => self.put(path, Content::Link(&to)),
            Err(_) => self.put(path, Content::Copy(path)),
        }
    }

    /// Copies the programs of a package, with their libraries.
    pub fn programs_of(&mut self, package: &str) -> Result {
        self.credit(package);
        for path in files(package, &["/bin", "/usr/bin"])? {
            if path.is_symlink() { self.copy(&path)? } else { self.program(&path, &path)? }
        }
        Ok(())
    }

    /// Copies a program to `at`, and the shared libraries that it needs to their own paths.
    pub fn program(&mut self, program: &Path, at: &Path) -> Result {
        self.put(at, Content::Program(program))?;
        // `ldd` fails for scripts and for some static programs. Cargo sets the variable for its own programs.
        let listed = run::output(Command::new("ldd").arg(program).env_remove("LD_LIBRARY_PATH").env("LC_ALL", "C"))?;
        let needed = libraries(&String::from_utf8_lossy(&listed.stdout));
        for library in needed.map_err(|why| format!("{}: {why}", program.display()))? {
            if self.libraries.insert(library.clone()) {
                self.put(&library, Content::Program(&library))?;
                self.credit(&owner(&library)?);
            }
        }
        Ok(())
    }

    /// Adds each package's copyright file and version, and the licences that those files refer to. Returns the folder.
    pub fn finish(self) -> Result<PathBuf> {
        for package in &self.packages {
            let name = package.split(':').next().unwrap_or(package);
            let copyright = PathBuf::from(format!("/usr/share/doc/{name}/copyright"));
            let text = std::fs::read(&copyright)
                .map_err(|error| format!("{name} cannot be shipped without {}: {error}", copyright.display()))?;
            self.put(&copyright, Content::Copy(&copyright))?;
            let text = String::from_utf8_lossy(&text);
            for licence in crate::tidy::files(Path::new("/usr/share/common-licenses")) {
                if text.contains(&*licence.to_string_lossy()) {
                    self.put(&licence, Content::Copy(&licence))?;
                }
            }
            let status = query(&["--show", "--showformat", STATUS, package])?;
            self.put(format!("/var/lib/dpkg/status.d/{name}"), Content::Text(&status))?;
        }
        Ok(self.root)
    }
}

/// The paths in the output of `ldd`.
fn libraries(listed: &str) -> Result<Vec<PathBuf>> {
    if let Some(line) = listed.lines().find(|line| line.ends_with("not found")) {
        return Err(line.trim().to_owned());
    }
    Ok(listed.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect())
}

/// The package of a library. dpkg knows a file by only one of its paths, with or without `/usr`.
fn owner(library: &Path) -> Result<String> {
    let real = library.canonicalize().map_err(|error| format!("{}: {error}", library.display()))?;
    let real = real.to_string_lossy();
    let found = query(&["--search", &real]).or_else(|_| query(&["--search", real.trim_start_matches("/usr")]));
    let package = |found: String| Some(found.lines().last()?.split_once(": ")?.0.to_owned());
    found.ok().and_then(package).ok_or_else(|| format!("{real} is of no Debian package, so its licence is unknown"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_and_the_loader_are_found_and_a_missing_one_is_an_error() {
        let listed = "\tlinux-vdso.so.1 (0x1)\n\tlibc.so.6 => /lib/libc.so.6 (0x2)\n\t/lib64/ld.so.2 (0x3)\n";
        assert_eq!(libraries(listed), Ok(vec!["/lib/libc.so.6".into(), "/lib64/ld.so.2".into()]));
        assert_eq!(libraries("\tstatically linked\n"), Ok(vec![]));
        assert_eq!(libraries("\tlibx.so.1 => not found\n"), Err("libx.so.1 => not found".into()));
    }
}
