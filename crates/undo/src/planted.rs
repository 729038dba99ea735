//! Bugs that the model test switches on, to show that it notices when a guarantee is broken.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    IgnoresProgress,
    RestoresSurplus,
    RestoresWholeScope,
    CountsReplacedAsBack,
    HidesOutsideScope,
    IgnoresHelmStatus,
    IgnoresMissingClaim,
}

impl Bug {
    #[cfg(not(test))]
    pub fn is_planted(self) -> bool {
        false
    }

    #[cfg(test)]
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}

#[cfg(test)]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}
