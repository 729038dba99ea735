//! A learner shadow that is promoted, or cut off from etcd.

use rustix::process::Signal;

use super::{Shadow, TIMEOUT, World, contains, ensure, has_members, refused, run_ctl};
use crate::run::{self, Result};
use crate::wait;

fn own_id(shadow: &Shadow) -> Result<String> {
    let status = shadow.world.json(&format!("ctl --endpoints={} endpoint status", shadow.client))?;
    Ok(format!("{:x}", status[0]["Status"]["header"]["member_id"].as_u64().ok_or("no member ID")?))
}

/// Beside a single member, the removal of a promoted shadow needs its vote.
pub fn leaves_before_it_stops(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &["--strict-reconfig-check=false"])?;
    let (endpoint, shadow) = (etcd.endpoints(), Shadow::learner(world, &etcd, ""));
    run_ctl(world, &endpoint, "put rke2/apiaddresses []")?;
    for (signal, is_etcd_down) in [(Signal::TERM, false), (Signal::INT, true)] {
        refused(world.text(&shadow.line.replace(" -- ", " --dry-run -- ")), "--allow-promotion")?;
        let line = shadow.line.replace(" -- ", " --allow-promotion -- ");
        let allowed = Shadow { world, line, client: shadow.client.clone(), peer: shadow.peer.clone() };
        allowed.start()?.stop(TIMEOUT)?;
        has_members(world, &etcd, 2)?;

        let mut process = shadow.start()?;
        process.wait_for_log(TIMEOUT, r#""status":"SERVING""#)?;
        wait::until(TIMEOUT, || run_ctl(world, &endpoint, &format!("member promote {}", own_id(&shadow)?)))?;
        if is_etcd_down {
            process.wait_for_log(TIMEOUT, "the shadow was promoted")?;
            etcd.kill();
        }
        run::signal(process.id(), signal);
        if is_etcd_down {
            process.wait_for_log(TIMEOUT, "keeps voting")?;
            etcd.restart()?;
        }
        process.wait_for_exit(TIMEOUT)?;
        run_ctl(world, &endpoint, "put after 1")?;
        refused(world.text(&allowed.line), "was removed")?;
        has_members(world, &etcd, 1)?;
        run::remove(&world.dir().join("dolmen-shadow"))?;
    }
    Ok(())
}

/// The report names the side that does not answer.
pub fn names_the_failed_side(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, shadow) = (etcd.endpoints(), Shadow::learner(world, &etcd, ""));
    let _process = shadow.start()?;
    shadow.report_when(|report| report["rounds"].as_i64() > Some(0))?;
    let only_problem = |text: &str| {
        wait::until(TIMEOUT, || {
            let problems = &shadow.report_when(|_| true)?["problems"];
            ensure(problems[1].is_null(), problems).and_then(|()| contains(&problems.to_string(), text))
        })
    };
    // From now on, neither side reaches the other's peer port.
    let [unused, moved] = dolmen_harness::ports::free();
    run_ctl(world, &endpoint, &format!("member update {} --peer-urls=http://{unused}", own_id(&shadow)?))?;
    etcd.kill();
    only_problem(&format!("etcd at {endpoint} did not answer"))?;
    etcd.set_flag(0, "--listen-peer-urls", &format!("http://{moved}"));
    etcd.restart()?;
    only_problem("The shadow has a problem: etcd answers")
}
