//! A lab of `testing/labs/kubeadm.sh`, and the files that its nodes get.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::parse;
use crate::pages::Terminal;
use crate::run::{self, Result};

/// What is tested.
#[derive(Clone)]
pub struct Product {
    pub server: PathBuf,
    /// The folder with the server's images.
    pub dist: PathBuf,
}

impl Product {
    fn archives(&self) -> [PathBuf; 2] {
        let release = format!("dolmen-{}-{}", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
        ["image", "image-shell"].map(|variant| self.dist.join(format!("{release}-{variant}.tar")))
    }

    /// The name of the image without a shell.
    pub fn image(&self) -> Result<String> {
        let manifest = run::text(Command::new("tar").arg("-xOf").arg(&self.archives()[0]).arg("manifest.json"))?;
        parse(&manifest)?[0]["RepoTags"][0].as_str().map(str::to_owned).ok_or_else(|| format!("no name in {manifest}"))
    }
}

/// Dropping it destroys the lab. With `XTASK_KEEP`, it keeps running.
pub struct Lab {
    folder: PathBuf,
    /// Destroys the lab when its input ends, and so also if this process is killed.
    cleaner: Option<Child>,
}

impl Lab {
    /// A lab without machines.
    pub fn new(name: &str) -> Result<Self> {
        let folder = run::target().join("labs").join(format!("{name}-{}", std::process::id()));
        let mut cleaner = Command::new("setsid");
        cleaner.args(["sh", "-c", r#"cat; exec "$0" "$1" destroy"#]).args([&script(), &folder]).stdin(Stdio::piped());
        let cleaner = std::env::var_os("XTASK_KEEP").is_none().then(|| run::spawn(&mut cleaner)).transpose()?;
        Ok(Self { folder, cleaner })
    }

    /// A call of the lab's script, with `words` as its first arguments.
    pub fn command(&self, words: &str) -> Command {
        let mut command = Command::new(script());
        command.arg(&self.folder).args(words.split_whitespace());
        command
    }

    pub fn run(&self, words: &str) -> Result {
        println!("lab: {words}");
        run::text(&mut self.command(words)).map(drop)
    }

    /// Installs the binary, and puts the images' files and `deploy` into the home folder, where the manual expects them.
    pub fn install(&self, machine: &str, product: &Product) -> Result {
        let mut copy = self.command(&format!("copy {machine}"));
        run::text(copy.args(product.archives()).arg(run::root().join("deploy")).arg("/root"))?;
        run::text(self.command(&format!("copy {machine}")).arg(&product.server).arg("binary"))?;
        self.terminal(machine).run("mv binary/* /usr/local/bin/dolmen").map(drop)
    }

    /// Writes a file in a machine's home folder.
    pub fn write(&self, machine: &str, file: &str, text: &str) -> Result {
        run::write(&self.folder.join(machine).join("root/root").join(file), text)
    }

    /// A new shell, without variables. The manual's node `cp1` stands for this machine.
    pub fn terminal(&self, machine: &str) -> Terminal {
        let mut terminal = Terminal::new([&script(), &self.folder, Path::new("run"), Path::new(machine)]);
        terminal.substitute("x86_64", std::env::consts::ARCH);
        terminal.substitute("--name cp1", &format!("--name {machine}"));
        terminal
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Waiting closes the input.
        if !self.cleaner.as_mut().is_some_and(|cleaner| cleaner.wait().is_ok_and(|status| status.success())) {
            println!("kept, until you run: {} {} destroy", script().display(), self.folder.display());
        }
    }
}

fn script() -> PathBuf {
    run::root().join("testing/labs/kubeadm.sh")
}
