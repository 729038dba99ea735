//! `cargo xtask bench kubernetes`: a real API server and controller manager, on members whose disks are all slow.

use std::time::Duration;

use dolmen_harness::control_plane::ControlPlane;
use dolmen_harness::ports;

use crate::go::GoBinary;
use crate::member::Cluster;
use crate::results::{Figures, figures_of};
use crate::run::Result;
use crate::slow_disk::{Delay, SlowDisks};
use crate::{Bench, ROUNDS};

/// How slow all disks are.
pub struct Disks {
    pub name: &'static str,
    pub delay: Delay,
}

/// One control plane goes through these in turn, so the hardest comes last.
pub const DISKS: [Disks; 4] = [
    Disks { name: "2ms", delay: Delay::parallel(2) },
    Disks { name: "stalls", delay: Delay::parallel(2).with_stalls() },
    Disks { name: "50ms", delay: Delay::parallel(50) },
    Disks { name: "200ms", delay: Delay::parallel(200) },
];

/// The length of each. It is not scaled: the controller manager gives up its lease only after ten seconds.
pub const SECONDS: u64 = 20;
/// Creates a second, and as many gets.
pub const RATE: u32 = 20;
/// Time without a delay, for what is left of a start or of the previous disks.
const PAUSE: Duration = Duration::from_secs(2);

/// The key of a part in [`Results`](crate::results::Results).
pub fn key(members: usize) -> String {
    format!("kubernetes/{members}")
}

/// # Errors
/// A server does not start, or no call succeeds.
pub fn run(bench: &mut Bench) -> Result {
    GoBinary::Configmaps.build()?;
    for members in bench.request.members.clone() {
        bench.rounds(&key(members), ROUNDS, |bench, side| measure(bench, side, members))?;
    }
    Ok(())
}

fn measure(bench: &Bench, side: usize, members: usize) -> Result<Figures> {
    let dir = bench.data();
    let mut disks = SlowDisks::mount(&dir, members)?;
    let mut store = Cluster::prepare(&bench.servers[side], &ports::free_ports(3 * members)?, &dir, &[], None)?;
    for member in 0..members {
        store.set_flag(member, "--data-dir", &disks.path(member).join("data").display().to_string());
    }
    store.restart()?;
    let mut plane = ControlPlane::start_on(store, &bench.tool, &dir.join("plane"), &[])?;

    let (mut figures, mut needs_controllers) = (Figures::new(), true);
    for Disks { name, delay } in DISKS.iter().filter(|disks| bench.request.wanted(disks.name)) {
        if needs_controllers {
            plane.start_controllers(&[])?;
            plane.wait_for_leader_lease()?;
        }
        std::thread::sleep(PAUSE);
        disks.set_delay(*delay)?;
        let mut client = plane.command(GoBinary::Configmaps.path());
        let mut measured = figures_of(client.arg(format!("-rate={RATE}")).arg(format!("-duration={SECONDS}s")))?;
        disks.set_delay(Delay::NONE)?;
        needs_controllers = has_lost_lease(&mut plane)?;
        measured.insert("lost_leases".into(), f64::from(needs_controllers));
        figures.extend(measured.into_iter().map(|(figure, value)| (format!("{name}_{figure}"), value)));
    }
    Ok(figures)
}

fn has_lost_lease(plane: &mut ControlPlane) -> Result<bool> {
    match plane.take_exited_controllers() {
        None => Ok(false),
        Some(log) if log.contains("leaderelection lost") => Ok(true),
        Some(log) => Err(format!("the controller manager has exited: {}", log.lines().last().unwrap_or_default())),
    }
}
