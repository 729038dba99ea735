//! etcd 3.7's feature gates: `--feature-gates NAME=true,...`.

use std::collections::BTreeMap;

use dolmen_api::ExtraMetrics;
use dolmen_api::prometheus::Type;
use dolmen_cli::golang;

/// The maturity of a feature; `AllAlpha` and `AllBeta` set all gates of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Alpha,
    Beta,
}

impl Stage {
    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

/// The definition of a feature gate.
#[derive(Clone, Copy, Debug)]
pub struct Gate {
    pub name: &'static str,
    pub stage: Stage,
    pub default: bool,
    /// The reason why it has no effect here; `None` if it has one.
    pub no_effect: Option<&'static str>,
}

const fn gate(name: &'static str, stage: Stage, default: bool) -> Gate {
    Gate { name, stage, default, no_effect: None }
}

const fn no_effect(name: &'static str, stage: Stage, default: bool, why: &'static str) -> Gate {
    Gate { name, stage, default, no_effect: Some(why) }
}

/// All feature gates of etcd 3.7.
pub const GATES: &[Gate] = &[
    gate("CompactHashCheck", Stage::Alpha, false),
    no_effect("FastLeaseKeepAlive", Stage::Beta, true, "lease renewals never wait for entries to be applied"),
    gate("InitialCorruptCheck", Stage::Alpha, false),
    gate("LeaseCheckpoint", Stage::Alpha, false),
    no_effect("LeaseCheckpointPersist", Stage::Alpha, false, "lease checkpoints are always persisted"),
    gate("PriorityRequest", Stage::Alpha, false),
    gate("SetMemberLocalAddr", Stage::Alpha, false),
    no_effect("StopGRPCServiceOnDefrag", Stage::Alpha, false, "requests are served while space is reclaimed"),
    no_effect("TxnModeWriteWithSharedBuffer", Stage::Beta, true, "transactions do not use a shared buffer"),
];

/// The value of each gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gates(BTreeMap<&'static str, bool>);

impl Gates {
    /// Parses `NAME=true,NAME=false`; if a gate is repeated, the last value counts.
    ///
    /// # Errors
    /// etcd's message.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut given: BTreeMap<&str, bool> = BTreeMap::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').ok_or_else(|| format!("missing bool value for {part}"))?;
            let (name, value) = (name.trim(), value.trim());
            if !matches!(name, "AllAlpha" | "AllBeta") && !GATES.iter().any(|gate| gate.name == name) {
                return Err(format!("unrecognized feature gate: {name}"));
            }
            let value =
                golang::parse_bool(value).map_err(|error| format!("invalid value of {name}={value}, err: {error}"))?;
            given.insert(name, value);
        }
        let of_stage = |stage| match stage {
            Stage::Alpha => given.get("AllAlpha").copied(),
            Stage::Beta => given.get("AllBeta").copied(),
        };
        let set = |gate: &Gate| given.get(gate.name).copied().or(of_stage(gate.stage)).unwrap_or(gate.default);
        let mut gates = Self(GATES.iter().map(|gate| (gate.name, set(gate))).collect());
        for (name, stage) in [("AllAlpha", Stage::Alpha), ("AllBeta", Stage::Beta)] {
            gates.0.insert(name, of_stage(stage).unwrap_or(false));
        }
        if gates.on("LeaseCheckpointPersist") && !gates.on("LeaseCheckpoint") {
            return Err(
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint".into()
            );
        }
        for gate in GATES.iter().filter(|gate| gates.on(gate.name) != gate.default) {
            if let Some(why) = gate.no_effect {
                tracing::info!(gate = gate.name, why, "feature gate has no effect");
            }
        }
        Ok(gates)
    }

    /// The metrics of the feature gates.
    pub fn family(&self) -> ExtraMetrics {
        let name = "etcd_server_feature_enabled";
        let gates = self.clone();
        Box::new(move |page| {
            page.family(name, Type::Gauge, "Whether or not a feature is enabled. 1 is enabled, 0 is not.");
            let of_stages = [("AllAlpha", Stage::Alpha), ("AllBeta", Stage::Beta)];
            for (gate, stage) in of_stages.into_iter().chain(GATES.iter().map(|gate| (gate.name, gate.stage))) {
                let on = f64::from(u8::from(gates.on(gate)));
                page.sample(name, &[("name", gate), ("stage", stage.name())], on);
            }
        })
    }

    /// Whether a gate is on.
    pub fn on(&self, name: &str) -> bool {
        self.0.get(name).copied().unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_have_defaults_and_stages() {
        let gates = Gates::parse("").expect("fine");
        assert!(gates.on("FastLeaseKeepAlive") && !gates.on("LeaseCheckpoint"));
        let gates = Gates::parse("AllAlpha=true,PriorityRequest=false").expect("fine");
        assert!(gates.on("LeaseCheckpoint") && !gates.on("PriorityRequest"));
        let gates = Gates::parse("InitialCorruptCheck=true,InitialCorruptCheck=false").expect("the last word counts");
        assert!(!gates.on("InitialCorruptCheck"));
    }

    #[test]
    fn wrong_gates_are_refused_as_etcd_refuses_them() {
        for (text, wanted) in [
            ("Nope=true", "unrecognized feature gate: Nope"),
            ("LeaseCheckpoint", "missing bool value for LeaseCheckpoint"),
            (
                "LeaseCheckpoint=maybe",
                "invalid value of LeaseCheckpoint=maybe, err: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (
                "LeaseCheckpointPersist=true",
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
            ),
        ] {
            assert_eq!(Gates::parse(text).expect_err("refused"), wanted);
        }
    }
}
