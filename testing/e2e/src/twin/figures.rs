//! Reduces the client's record of its calls to the figures that are compared.

use serde_json::Value;

use super::cell::{ABANDONED_TTLS, CALL_TIMEOUT, END, EVENT_AT, FAULT_AT, FAULTY, Fault};
use crate::run::Result;

/// When a member must have noticed its fault: the default request timeout of 7 s, and some slack.
const NOTICED_AT: f64 = FAULT_AT + 9.0;

/// Times are in seconds, and shares in percent.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The longest time without an acknowledged write, before and after the event began.
    pub pauses: [f64; 2],
    /// The share of steady puts and gets that failed.
    pub failed_calls: f64,
    pub failed_in_burst: Option<f64>,
    /// The lifetimes of the abandoned leases; [`END`] if no read showed their end.
    pub lifetimes: [f64; 2],
    /// Renewed leases that the client had to give up.
    pub lost_leases: usize,
    /// The share of health checks that failed, of the members that the fault does not disable.
    pub failed_probes: f64,
    /// Whether a disabled member passed a health check shortly before the event.
    pub falsely_healthy: bool,
    /// `None`: the event was not completed.
    pub event_seconds: Option<f64>,
    pub panicked: bool,
}

struct Call {
    kind: String,
    /// The member of a probe, or the TTL of an expired lease.
    subject: usize,
    begin: f64,
    end: f64,
    ok: bool,
}

impl Call {
    fn parse(line: &str) -> Option<Self> {
        let call: Value = serde_json::from_str(line).ok()?;
        Some(Self {
            kind: call["kind"].as_str()?.to_owned(),
            subject: call["subject"].as_u64()? as usize,
            begin: call["begin"].as_f64()?,
            end: call["end"].as_f64()?,
            ok: call["error"].is_null(),
        })
    }
}

/// Fails if the client could not start its puts on time. Pauses of the machine would hide those of a server.
pub fn check_pace(log: &str) -> Result {
    let puts = log.lines().filter_map(Call::parse).filter(|call| call.kind == "put");
    match longest_pause(&puts.map(|put| put.begin).collect::<Vec<_>>(), FAULT_AT, END - CALL_TIMEOUT) {
        ..1.0 => Ok(()),
        seconds => Err(format!("the machine held up the client for {seconds:.1} s; use fewer --jobs")),
    }
}

impl Figures {
    pub fn read(log: &str, fault: Fault) -> Result<Self> {
        let calls = log.lines().map(|line| Call::parse(line).ok_or_else(|| format!("the client printed {line:?}")));
        let calls = calls.collect::<Result<Vec<Call>>>()?;
        let of = |kind: &'static str| calls.iter().filter(move |call| call.kind == kind);
        let disabled = |probe: &&Call| fault.disables() && probe.subject == FAULTY;
        let writes: Vec<f64> = of("put").chain(of("burst")).filter(|call| call.ok).map(|call| call.end).collect();
        let lifetime = |ttl| of("expired").find(|call| call.subject == ttl as usize).map_or(END, |call| call.end);
        if !writes.iter().any(|end| *end < FAULT_AT) {
            return Err("no write succeeded before the fault".to_owned());
        }
        Ok(Self {
            pauses: [longest_pause(&writes, FAULT_AT, EVENT_AT), longest_pause(&writes, EVENT_AT, END)],
            failed_calls: failed(of("put").chain(of("get"))).ok_or("the client made no call")?,
            failed_in_burst: failed(of("burst")),
            lifetimes: ABANDONED_TTLS.map(lifetime),
            lost_leases: of("lost").count(),
            failed_probes: failed(of("probe").filter(|probe| !disabled(probe))).ok_or("no health was checked")?,
            falsely_healthy: of("probe").filter(disabled).any(|it| it.ok && (NOTICED_AT..EVENT_AT).contains(&it.end)),
            ..Self::default()
        })
    }
}

fn longest_pause(writes: &[f64], from: f64, to: f64) -> f64 {
    let mut times: Vec<f64> = writes.iter().map(|time| time.clamp(from, to)).chain([from, to]).collect();
    times.sort_by(f64::total_cmp);
    times.windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}

/// The last calls do not count, because those that hang have not ended.
fn failed<'a>(calls: impl Iterator<Item = &'a Call>) -> Option<f64> {
    let calls: Vec<&Call> = calls.filter(|call| (FAULT_AT..END - CALL_TIMEOUT).contains(&call.begin)).collect();
    (!calls.is_empty()).then(|| 100.0 * calls.iter().filter(|call| !call.ok).count() as f64 / calls.len() as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_counts_until_the_end_of_the_run() {
        let log = r#"{"kind":"put","subject":0,"begin":1,"end":1}
            {"kind":"put","subject":0,"begin":4,"end":5}
            {"kind":"put","subject":0,"begin":20,"end":25,"error":"timeout"}
            {"kind":"expired","subject":6,"begin":7,"end":7}
            {"kind":"probe","subject":0,"begin":14,"end":14}
            {"kind":"probe","subject":1,"begin":20,"end":22,"error":"timeout"}"#;
        let figures = Figures::read(log, Fault::HungDisk).expect("a valid log");
        assert_eq!(figures.pauses, [EVENT_AT - 5.0, END - EVENT_AT]);
        assert!(check_pace(log).is_err());
        assert_eq!(figures.lifetimes, [7.0, END]);
        assert_eq!((figures.failed_calls, figures.failed_probes, figures.falsely_healthy), (50.0, 100.0, true));
    }
}
