//! Findings, in the shape of `doctor -w json`.

use dolmen_cli::escape;
use dolmen_cli::redact::strip_user_info;
use serde::Serialize;

/// Limits for text that members control.
const MAX_EVIDENCE_LINES: usize = 20;
const MAX_LINE_CHARS: usize = 1000;

/// The outcome of a check, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// Something is broken now.
    Fail,
    /// Something works, but is at risk or slow.
    Warn,
    /// There is not enough information to decide.
    Unknown,
    Pass,
}

impl Status {
    /// As in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Warn => "warn",
            Self::Unknown => "unknown",
            Self::Pass => "pass",
        }
    }
}

/// The result of one check. Its texts are single lines without control characters.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// `area.name`
    pub check: &'static str,
    pub area: &'static str,
    pub status: Status,
    pub summary: String,
    pub evidence: Vec<String>,
    /// May be empty.
    pub fix: String,
    /// A command for bash that fixes the problem or shows more of it; may be empty.
    pub command: String,
}

/// One step of a migration.
#[derive(Clone, Debug, Serialize)]
pub struct Step {
    pub text: String,
    /// May be empty.
    pub command: String,
}

/// The results of all checks that apply.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The worst of the findings.
    pub status: Status,
    /// By status, the worst first; within one status, causes before symptoms.
    pub findings: Vec<Finding>,
    /// Whether a member has denied calls, so that the report may lack problems.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub denied: bool,
    /// The names of the members that were not examined, or not verified. The findings say why.
    #[serde(skip)]
    pub unseen: Vec<String>,
    /// Whether no member list was obtained, so that `unseen` may lack members.
    #[serde(skip)]
    pub lacks_member_list: bool,
    /// The steps of the migration, if it can begin.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
    /// The migration checks whose result is unknown. The first steps resolve them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<&'static str>,
}

impl Report {
    /// `findings`: causes before symptoms.
    pub(super) fn new(mut findings: Vec<Finding>) -> Report {
        findings.sort_by_key(|finding| finding.status);
        let status = findings.first().map_or(Status::Fail, |worst| worst.status);
        Report {
            status,
            findings,
            denied: false,
            unseen: Vec::new(),
            lacks_member_list: false,
            steps: Vec::new(),
            conditions: Vec::new(),
        }
    }
}

/// What a check says about the cluster or a part of it.
#[derive(Clone, Debug)]
pub(super) struct Verdict {
    pub status: Status,
    pub summary: String,
    pub evidence: Vec<String>,
    fix: String,
    pub command: String,
}

impl Verdict {
    pub fn new(status: Status, summary: impl Into<String>) -> Verdict {
        Verdict { status, summary: summary.into(), evidence: Vec::new(), fix: String::new(), command: String::new() }
    }

    pub fn pass(summary: impl Into<String>) -> Verdict {
        Self::new(Status::Pass, summary)
    }

    pub fn unknown(summary: impl Into<String>) -> Verdict {
        Self::new(Status::Unknown, summary)
    }

    pub fn warn(summary: impl Into<String>) -> Verdict {
        Self::new(Status::Warn, summary)
    }

    pub fn fail(summary: impl Into<String>) -> Verdict {
        Self::new(Status::Fail, summary)
    }

    /// The same problem, for a member that still works.
    pub fn into_warning(self) -> Verdict {
        Verdict { status: Status::Warn, ..self }
    }

    pub fn evidence(mut self, lines: impl IntoIterator<Item = impl Into<String>>) -> Verdict {
        self.evidence.extend(lines.into_iter().map(Into::into));
        self
    }

    pub fn fix(self, fix: impl Into<String>) -> Verdict {
        Verdict { fix: fix.into(), ..self }
    }

    /// Puts a sentence before the fix.
    pub fn caution(self, sentence: &str) -> Verdict {
        Verdict { fix: format!("{sentence} {}", self.fix), ..self }
    }

    pub fn command(self, command: impl ToString) -> Verdict {
        Verdict { command: command.to_string(), ..self }
    }

    /// As [`Verdict::command`], unless the command must run on the machine of the named member. Then it is shown as
    /// evidence, so that it is not pasted here.
    pub fn command_on(self, machine: Option<String>, command: impl ToString) -> Verdict {
        match machine {
            Some(name) => self.evidence([format!("to be run on the machine of {name}: {}", command.to_string())]),
            None => self.command(command),
        }
    }

    /// The first of the worst verdicts, with the other problems as evidence. If all pass, the summary is
    /// `pass_summary`, and their summaries become the evidence. `None` without verdicts.
    pub fn worst(verdicts: impl IntoIterator<Item = Verdict>, pass_summary: &str) -> Option<Verdict> {
        let mut verdicts: Vec<Verdict> = verdicts.into_iter().collect();
        verdicts.sort_by_key(|verdict| verdict.status);
        let mut verdicts = verdicts.into_iter();
        let mut worst = verdicts.next()?;
        if worst.status == Status::Pass {
            return Some(
                Verdict::pass(pass_summary).evidence([worst].into_iter().chain(verdicts).map(|one| one.summary)),
            );
        }
        for other in verdicts.filter(|other| other.status != Status::Pass) {
            let summary = (other.summary != worst.summary).then_some(other.summary);
            for line in summary.into_iter().chain(other.evidence) {
                if !worst.evidence.contains(&line) {
                    worst.evidence.push(line);
                }
            }
        }
        Some(worst)
    }

    pub fn finding(self, check: &'static str) -> Finding {
        let mut evidence: Vec<String> =
            self.evidence.iter().filter(|text| !text.is_empty()).map(|text| line(text)).collect();
        if evidence.len() > MAX_EVIDENCE_LINES {
            let more = evidence.drain(MAX_EVIDENCE_LINES..).count();
            evidence.push(format!("and {more} more"));
        }
        Finding {
            check,
            area: check.split_once('.').map_or(check, |(area, _)| area),
            status: self.status,
            summary: line(&self.summary),
            evidence,
            fix: whole_line(&self.fix),
            command: self.command,
        }
    }
}

/// Turns a text into one escaped line without credentials. This is for steps, of which a part may do harm.
pub(super) fn whole_line(text: &str) -> String {
    escape::line(strip_user_info(text))
}

/// As [`whole_line`], with a limited length. A command in backquotes is kept whole, or left out.
pub(super) fn line(text: &str) -> String {
    let text = strip_user_info(text);
    match text.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => {
            let kept = &text[..end];
            let open_command = kept.rfind('`').filter(|_| kept.matches('`').count() % 2 == 1);
            escape::line(&kept[..open_command.unwrap_or(end)]) + "..."
        }
        None => escape::line(text),
    }
}
