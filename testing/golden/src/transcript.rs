//! The text for people that one test has collected, compared with a golden file.

use std::cell::RefCell;
use std::path::PathBuf;

use crate::{UPDATE, mask};

/// Leaves out the comparison. `cargo xtask previous` sets it: the wording of a release is no promise.
const SKIP: &str = "SKIP_GOLDEN";

/// Sections of text, each below a title. Dropping it compares them with the file, so that a difference in wording hides
/// no assertion of the test.
pub struct Transcript {
    path: PathBuf,
    mode: Mode,
    text: RefCell<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Compare,
    Update,
    Skip,
}

impl Transcript {
    /// An empty transcript for the golden file at `path`.
    pub fn new(path: PathBuf) -> Self {
        let is_set = |variable| std::env::var_os(variable).is_some();
        let mode = match (is_set(SKIP), is_set(UPDATE)) {
            (true, _) => Mode::Skip,
            (false, true) => Mode::Update,
            (false, false) => Mode::Compare,
        };
        Self { path, mode, text: RefCell::default() }
    }

    /// Adds a section, with placeholders for what [varies between runs](mask).
    pub fn add(&self, title: &str, text: &str) {
        self.text.borrow_mut().push_str(&section(title, text));
    }

    /// Whether adding this section would cause no difference. For a text that is expected to settle.
    pub fn accepts(&self, title: &str, text: &str) -> bool {
        self.mode != Mode::Compare || self.stored().contains(&section(title, text))
    }

    fn stored(&self) -> String {
        std::fs::read_to_string(&self.path).unwrap_or_default()
    }
}

/// Every line is indented, so that no text can be taken for a title or for the end of its section.
fn section(title: &str, text: &str) -> String {
    let lines: String = mask(text).lines().map(|line| format!("  | {line}").trim_end().to_owned() + "\n").collect();
    format!("> {}\n{lines}.\n", mask(title))
}

impl Drop for Transcript {
    fn drop(&mut self) {
        let text = self.text.take();
        if std::thread::panicking() || self.mode == Mode::Skip {
            return;
        }
        if self.mode == Mode::Update {
            std::fs::create_dir_all(self.path.parent().expect("in a folder")).expect("a folder can be created");
            return std::fs::write(&self.path, text).expect("a golden file can be written");
        }
        let stored = self.stored();
        let same = stored.lines().zip(text.lines()).take_while(|(old, new)| old == new).count();
        let from_there = |text: &str| text.lines().skip(same).take(8).collect::<Vec<_>>().join("\n");
        assert!(
            stored == text,
            "{}:{} differs. If that is intended, run the test with {UPDATE}=1.\nstored:\n{}\nnow:\n{}",
            self.path.display(),
            same + 1,
            from_there(&stored),
            from_there(&text),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn only_an_update_writes_the_file_and_only_a_comparison_fails() {
        let folder = std::env::temp_dir().join(format!("dolmen-golden-{}", std::process::id()));
        let open = |mode| Transcript { path: folder.join("a.txt"), mode, text: RefCell::default() };
        let passes = |mode, text: &str| catch_unwind(|| open(mode).add("title", text)).is_ok();
        assert!(!passes(Mode::Compare, "old"), "the file is missing");
        assert!(passes(Mode::Update, "old\nat 127.0.0.1:1"));
        assert!(passes(Mode::Skip, "new"));
        assert!(passes(Mode::Compare, "old\nat 127.0.0.1:22"));
        assert!(!passes(Mode::Compare, "new\nat 127.0.0.1:22"));
        assert!(!passes(Mode::Compare, "old"));

        let transcript = open(Mode::Compare);
        assert!(transcript.accepts("title", "old\nat 127.0.0.1:3") && !transcript.accepts("title", "old"));
        transcript.add("title", "old\nat 127.0.0.1:3");
        drop(transcript);
        std::fs::remove_dir_all(&folder).expect("removed");
    }
}
